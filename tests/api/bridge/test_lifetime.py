"""A node stays open as long as it is referenced."""

from __future__ import annotations

import asyncio
import gc
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AsyncExitStack, ExitStack
from operator import methodcaller
from pathlib import Path
from typing import Any

import pytest

import huton
from huton._lmdb.state import LmdbStateReader
from tests.runtime.node.cluster import free_address
from tests.support.shared_nodes import make_config
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

USES: dict[str, tuple[Callable[[huton.sync.Node], Any], Callable[[Any], object]]] = {
    "node": (lambda node: node, lambda node: node.buckets()),
    "bucket": (lambda node: node.bucket("b"), lambda bucket: bucket.set("k", b"1")),
    "coded bucket": (lambda node: node.bucket("b", codec="json"), lambda bucket: bucket.set("k", 1)),
    "lock": (lambda node: node.lock("job"), lambda lock: (lock.acquire(), lock.release())),
    "watch": (lambda node: node.bucket("b").watch().__enter__(), lambda watch: watch.next()),
}


def is_closed(path: Path) -> bool:
    gc.collect()
    try:
        with huton.sync.open_node(make_config(path, shared=False)):
            return True
    except huton.DirectoryLocked:
        return False


@pytest.mark.parametrize("kind", USES)
def test_any_object_of_a_node_keeps_it_open(kind: str, tmp_path: Path) -> None:
    """An application factory, for example, keeps a bucket but drops the context manager."""
    get, use = USES[kind]
    kept = get(ExitStack().enter_context(huton.sync.open_node(make_config(tmp_path, shared=False))))
    gc.collect()

    use(kept)

    del kept
    wait_until(lambda: is_closed(tmp_path))


def test_a_watch_keeps_a_connection_open(tmp_path: Path) -> None:
    with huton.sync.open_node(make_config(tmp_path, shared=False)) as node:
        watch = huton.sync.connect(str(node.address)).__enter__().bucket("b").watch()
        gc.collect()

        with watch:
            assert watch.next().reset


def test_a_client_works_with_and_without_a_block(tmp_path: Path) -> None:
    async def on_asyncio(address: str) -> None:
        client = await huton.aio.connect(address)
        assert await client.bucket("b").increment("n") == 4
        await client.close()
        with pytest.raises(huton.Closed):
            await client.bucket("b").get("n")

    with huton.sync.open(tmp_path, shared=False, bind="127.0.0.1:0") as node:
        client = huton.sync.connect(node.address)
        assert client.bucket("b").increment("n") == 1
        client.close()
        for expected in (2, 3):
            with pytest.raises(huton.Closed):
                client.bucket("b").get("n")
            with client as entered:
                assert entered.bucket("b").increment("n") == expected
        asyncio.run(on_asyncio(str(node.address)))


def test_a_client_can_be_created_before_its_cluster_is_up(tmp_path: Path) -> None:
    address = free_address()
    client, unused = (huton.sync.connect(address) for _ in range(2))
    assert "not connected" in repr(client)
    unused.close()

    with huton.sync.open(tmp_path, shared=False, bind=address), ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(lambda _: client.bucket("b").increment("n"), range(4))) == [1, 2, 3, 4]
        client.close()
        with pytest.raises(huton.Closed):
            unused.bucket("b")


def test_a_trio_client_without_a_block_names_the_fix() -> None:
    with pytest.raises(AttributeError, match=r"async with huton\.connect.*huton\.sync\.connect"):
        huton.connect([]).bucket("b")


def test_an_asyncio_node_outlives_the_event_loop_that_opened_it(tmp_path: Path) -> None:
    async def create() -> huton.aio.Bucket:
        node = await AsyncExitStack().enter_async_context(huton.aio.open_node(make_config(tmp_path, shared=False)))
        return node.bucket("b")

    bucket = asyncio.run(create())
    gc.collect()

    assert asyncio.run(bucket.increment("n")) == 1

    del bucket
    wait_until(lambda: is_closed(tmp_path))


def test_last_reference_may_be_dropped_in_the_loop_thread(tmp_path: Path) -> None:
    """The garbage collector may run there, and must not wait for that thread."""
    nodes = [huton.sync.open_node(make_config(tmp_path, shared=False)).__enter__()]

    with huton.sync.open_node(make_config(tmp_path / "other", shared=False)) as other:
        other._loop.run_sync(nodes.clear)

    wait_until(lambda: is_closed(tmp_path))


@pytest.mark.parametrize("bucket_is_known", [False, True])
@pytest.mark.parametrize("read", [methodcaller("get", "missing"), methodcaller("get_many", ["missing"])], ids=repr)
def test_a_signal_handler_may_close_the_node_during_a_direct_read(read, bucket_is_known, tmp_path, monkeypatch):
    """The handler runs in the thread that reads, so ``close`` must not wait for that read."""
    get = LmdbStateReader.get

    def interrupted_get(reader, key):
        if threading.current_thread() is caller:
            node.close()
        return get(reader, key)

    def call():
        with pytest.raises(huton.Closed):
            while True:
                read(bucket)
        has_ended.set()

    caller, has_ended = threading.Thread(target=call, daemon=True), threading.Event()
    monkeypatch.setattr(LmdbStateReader, "get", interrupted_get)
    node = huton.sync.open_node(make_config(tmp_path, shared=False)).__enter__()
    bucket = node.bucket("a")
    if bucket_is_known:
        bucket.set("key", b"value")
        read(bucket)
    caller.start()

    wait_until(has_ended.is_set)
    assert is_closed(tmp_path)


@pytest.fixture
def during_read(monkeypatch: pytest.MonkeyPatch) -> Callable[..., object]:
    """Return a function that repeats *read* until it reaches LMDB, and there waits for *work* in another thread.

    The function returns the result of *work*. Like a signal handler, it must run in the main thread.
    """
    get, pending, results = LmdbStateReader.get, [], []

    def interrupted_get(reader, key):
        if threading.current_thread() is threading.main_thread() and pending:
            pool = ThreadPoolExecutor()
            future = pool.submit(pending.pop())
            pool.shutdown(wait=False)
            results.append(future.result() if wait([future], DEADLINE_S).done else "the thread hangs")
        return get(reader, key)

    def run(read, work):
        pending.append(work)
        wait_until(lambda: (read(), results)[1])
        return results.pop()

    monkeypatch.setattr(LmdbStateReader, "get", interrupted_get)
    return run


@pytest.mark.parametrize("bucket_is_known", [False, True])
@pytest.mark.parametrize("read", [methodcaller("get", "missing"), methodcaller("get_many", ["missing"])], ids=repr)
def test_a_signal_handler_may_wait_for_a_thread_during_a_direct_read(read, bucket_is_known, tmp_path, during_read):
    def work():
        read(bucket)
        bucket.set("key", b"new")
        return bucket.get("key")

    with huton.sync.open_node(make_config(tmp_path, shared=False)) as node:
        bucket = node.bucket("a")
        if bucket_is_known:
            bucket.set("key", b"value")
            read(bucket)

        assert during_read(lambda: read(bucket), work) == b"new"


def test_a_signal_handler_may_wait_for_a_thread_during_a_read_of_a_closed_directory(tmp_path, during_read):
    with huton.sync.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
        node.bucket("a").set("key", b"value")

    with huton.sync.open(tmp_path, read_only=True, request_timeout=DEADLINE_S) as node:
        bucket = node.bucket("a")

        assert during_read(lambda: bucket.get("missing"), lambda: bucket.get("key")) == b"value"


def test_a_context_manager_is_entered_once_at_a_time(tmp_path: Path) -> None:
    context = huton.sync.open_node(make_config(tmp_path, shared=False))

    with context as node:
        with pytest.raises(huton.InvalidRequest), context:
            pass
        node.wait_ready()
