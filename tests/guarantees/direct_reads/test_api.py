"""Direct reads need no answer from the node's thread or process."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from threading import Event
from unittest.mock import Mock, patch

import lmdb
import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton._api.bridge.write_behind import BackgroundSets
from huton._lmdb.map import GrowingMap
from huton._runtime.backend.remote import views
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.rpc.client import RpcClient
from huton._runtime.rpc.client_protocol import PendingCalls
from huton._runtime.shared.directory import OWNER_FILE
from huton._util.declined import DECLINED
from huton.core.kv.queries import CountQuery
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@dataclass
class Row:
    """A value to index."""

    number: int


@contextmanager
def trio_thread_blocked(node: huton.sync.Node | huton.aio.Node) -> Iterator[None]:
    blocked, released = Event(), Event()
    node._loop.call_soon(lambda: blocked.set() or released.wait(DEADLINE_S))
    try:
        assert blocked.wait(DEADLINE_S)
        yield
    finally:
        released.set()


def test_get_runs_in_the_calling_thread(tmp_path: Path) -> None:
    with huton.sync.open_node(single_node_config(tmp_path)) as node:
        bucket = node.bucket("b")
        revision = bucket.set("a", b"1")
        with trio_thread_blocked(node):
            assert bucket.get("a", min_revision=revision, timeout=1) == b"1"
            assert bucket.get("missing", 5, timeout=1) == 5
            with pytest.raises(huton.InvalidRequest):
                bucket.get("a", timeout=-1)
    with pytest.raises(huton.Closed):
        bucket.get("a")


def test_get_on_asyncio_yields_once(tmp_path: Path) -> None:
    async def main() -> None:
        async with huton.aio.open_node(single_node_config(tmp_path)) as node:
            await node.bucket("b").set("a", b"1")
            with trio_thread_blocked(node):
                call = node.bucket("b").get("a")
                assert call.send(None) is None
                with pytest.raises(StopIteration, match="b'1'"):
                    call.send(None)

    asyncio.run(main())


def test_small_queries_of_an_embedded_node_run_in_the_calling_thread(tmp_path: Path) -> None:
    with huton.sync.open_node(single_node_config(tmp_path)) as node:
        bucket = node.bucket("b")
        bucket.set("a", b"1", ttl=3600)
        bucket.as_dict("dict")["field"] = b"2"

        def needs_no_loop() -> bool:
            with patch.object(node._loop, "submit", wraps=node._loop.submit) as submit:
                assert 0 < bucket.ttl("a") < 3600
                assert (len(bucket), bucket.get_many(["missing"]), bucket.as_dict("dict")["field"]) == (2, [None], b"2")
                assert asyncio.run(huton.aio.Node.from_sync(node).bucket("b").get_entry("a")).value == b"1"
            return not submit.called

        wait_until(needs_no_loop, "direct reads in a thread and on asyncio")  # The node answers during an event.
        assert [entry.key for entry in bucket.scan()] == [b"a", b"dict"]
    with pytest.raises(huton.Closed):
        len(bucket)


def test_query_of_an_embedded_node_waits_for_background_writes(tmp_path: Path) -> None:
    with huton.sync.open_node(single_node_config(tmp_path)) as node:
        bucket = node.bucket("b")
        bucket.set("a", b"1")
        with trio_thread_blocked(node):
            assert BackgroundSets(bucket).add(b"a", b"2", None, print)
            with pytest.raises(TimeoutError):
                bucket.get_entry("a", timeout=0.01)
        assert bucket.get_entry("a").value == b"2"


INTERRUPTED_READ = """
import resource, signal, sys, threading
resource.setrlimit(resource.RLIMIT_AS, (4 << 30,) * 2)
import huton.sync
from huton._lmdb.map import GrowingMap

def interrupted(*arguments, transaction_of=GrowingMap.transaction_of):
    transaction = transaction_of(*arguments)
    if threading.current_thread() is threading.main_thread():
        signal.raise_signal(signal.SIGUSR1)
    return transaction

def stop(*_):
    bucket.set("stopped", b"yes")
    node.close()

signal.signal(signal.SIGUSR1, stop)
with huton.sync.open(sys.argv[1], shared=False, request_timeout=120) as node:
    bucket = node.bucket("b")
    bucket.set("a", b"1")
    GrowingMap.transaction_of = interrupted
    try:
        while True:
            bucket.get("missing")
    except huton.Closed:
        pass
"""


@pytest.mark.slow
def test_signal_handler_may_write_and_close_during_a_read_of_a_growing_map(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", INTERRUPTED_READ, tmp_path], check=True, timeout=DEADLINE_S)

    with huton.sync.open(tmp_path, shared=False) as node:
        assert node.bucket("b").get("stopped") == b"yes"


def test_read_in_the_main_thread_postpones_growth_but_no_write(tmp_path: Path) -> None:
    environment = lmdb.open(str(tmp_path), map_size=1 << 20, sync=False)

    def write() -> int:
        with growing.begin(write=True) as transaction:
            transaction.put(b"key", b"value")
        return environment.info()["map_size"]

    with closing(GrowingMap(environment, tmp_path / "data.mdb", 2 << 20, 0)) as growing, ThreadPoolExecutor() as pool:
        with growing.begin() as reader, reader.cursor():
            assert pool.submit(write).result(DEADLINE_S) == 1 << 20
        assert pool.submit(write).result(DEADLINE_S) == 2 << 20


def test_mapped_and_socket_reads_respect_each_other() -> None:
    """Each path is asked for a state that is at least as new as anything that the other path has returned."""
    connection = Mock()
    calls = connection.client.calls = PendingCalls(1)
    calls.revision, connection.blocking_client.revision, connection.mapped_reader.revision = 5, 3, 9
    connection.query_blocking.return_value = b"\xc0"
    backend = RpcBackend(connection)

    backend.try_get(b"b", b"a", 0)
    connection.mapped_reader.try_get.assert_called_with(b"b", b"a", 5)
    connection.blocking_client.revision = 7
    backend.try_get(b"b", b"a", 0)
    connection.mapped_reader.try_get.assert_called_with(b"b", b"a", 7)
    connection.mapped_reader.try_query.return_value = DECLINED
    backend.try_query(CountQuery(b"b"), 0)
    connection.mapped_reader.try_query.assert_called_with(CountQuery(b"b"), 7)
    backend.get_local(b"b", b"a")
    assert connection.query_blocking.call_args.args[1] == 9

    calls.lag_count = 1  # A lagging node has acknowledged a write without a revision.
    assert backend.try_get(b"b", b"a", 0) is DECLINED


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_worker_and_its_child_read_while_the_node_process_is_stopped(tmp_path: Path) -> None:
    with huton.sync.open_node(single_node_config(tmp_path, shared=True)) as node:
        bucket = node.bucket("b")
        bucket.set("a", b"1")
        owner = int((tmp_path / OWNER_FILE).read_text())
        os.kill(owner, signal.SIGSTOP)
        try:
            assert (bucket.get("a"), bucket.get_local("a")) == (b"1", b"1")
            if not (child := os.fork()):
                try:
                    os._exit(bucket.get_local("a") != b"1")
                finally:
                    os._exit(2)
            assert os.waitpid(child, 0)[1] == 0
        finally:
            os.kill(owner, signal.SIGCONT)
    for read in (bucket.get, bucket.get_local):
        with pytest.raises(huton.Closed):
            read("a")


@pytest.mark.slow
def test_small_queries_run_in_the_caller_on_each_runtime(tmp_path: Path) -> None:
    async def read(node: huton.Node | huton.aio.Node) -> None:
        bucket = node.bucket("b")
        assert (await bucket.count(), await bucket.get_many(["missing"])) == (201, [None])
        assert [key async for key in bucket.keys("k")] == keys
        assert await bucket.as_dict("dict").get("field") == b"2"

    async def is_direct_on_trio() -> bool:
        async with huton.open(tmp_path) as other:
            with patch.object(RpcClient, "query", autospec=True, side_effect=RpcClient.query) as query:
                await read(other)
        return not query.called

    def needs_no_loop() -> bool:
        with patch.object(node._loop, "submit", wraps=node._loop.submit) as submit:
            assert (len(bucket), len(bucket.scan("k01")), list(bucket.keys("k"))) == (201, 10, keys)
            assert 0 < bucket.ttl("k000") < 3600
            assert (bucket.get_entry("dict").length, bucket.as_dict("dict")["field"]) == (1, b"2")
            asyncio.run(read(huton.aio.Node.from_sync(node)))
        return not submit.called

    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node:
        bucket, keys = node.bucket("b"), [b"k%03d" % number for number in range(200)]
        bucket.set_many(dict.fromkeys(keys, b"1"), ttl=3600)
        bucket.as_dict("dict")["field"] = b"2"
        assert len(bucket.scan()) == 201
        # The node answers while it finishes a checkpoint.
        wait_until(needs_no_loop, "direct reads in a thread and on asyncio")
        wait_until(lambda: trio.run(is_direct_on_trio), "direct reads on trio")
    with pytest.raises(huton.Closed):
        len(bucket)


@pytest.mark.slow
@pytest.mark.parametrize("shared", [True, False])
def test_view_reads_only_unchanged_values_directly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shared: bool
) -> None:
    """Whatever is written later, a view returns the values from its opening."""

    def contents(bucket: huton.sync.Bucket | huton.BucketView) -> list[object]:
        found: list[object] = []
        for key in keys:
            try:
                found.append(bucket.get(key))
            except huton.WrongType:
                found.append("a collection")
        return found

    def needs_no_request() -> bool:
        with node.view() as view, patch.object(huton.BucketView, "_query", return_value=None):
            return view.bucket("b").get("a") == b"1"

    monkeypatch.setattr(views, "DIRECT_NS", 1 << 60)
    random, keys = Random(1), "abcd"
    with huton.sync.open(tmp_path, shared=shared, request_timeout=DEADLINE_S, view_age_max=DEADLINE_S) as node:
        bucket, opened = node.bucket("b"), []
        writes = [
            *[lambda key: bucket.set(key, b"%d" % random.randrange(3), ttl=random.choice([None, DEADLINE_S]))] * 4,
            bucket.increment,
            bucket.delete,
            lambda key: bucket.expire(key, 0),
            lambda key: bucket.as_set(key).add(b"member"),
            lambda _: bucket.clear(),
        ]
        for _ in range(60):
            with suppress(huton.WrongType):
                random.choice(writes)(random.choice(keys))
            opened.append((node.view(), contents(bucket)))
            for view, expected in opened:
                assert contents(view.bucket("b")) == expected
            if len(opened) > 3:
                opened.pop(0)[0].close()
        bucket.set("a", b"1")
        wait_until(needs_no_request, "a direct read in a view")
        with node.view() as view:
            shown = view.bucket("b")
        with pytest.raises(huton.Closed):
            shown.get("a")


@pytest.mark.slow
@pytest.mark.parametrize("shared", [True, False])
def test_view_that_reads_directly_still_expires(tmp_path: Path, shared: bool) -> None:
    with huton.sync.open(tmp_path, shared=shared, request_timeout=DEADLINE_S, view_age_max=0.05) as node:
        node.bucket("b").set("a", b"1")
        with node.view() as view, pytest.raises(huton.ViewExpired, match=r"0\.05 seconds"):
            wait_until(lambda: view.bucket("b").get("a") != b"1", "ViewExpired")


@pytest.mark.slow
def test_short_ranges_of_a_transaction_are_direct_after_many_writes(tmp_path: Path) -> None:
    """That needs no limit, and a lookup with one does not read a further entry for each write."""

    def needs_no_request() -> bool:
        with node.transaction() as transaction:
            inner = bucket.within(transaction)
            inner.set_many({f"new{number}": Row(1000 + number) for number in range(200)})
            with patch.object(RpcConnection, "query_blocking", autospec=True, side_effect=query_blocking) as query:
                assert [entry.key for entry in inner.scan("k19")] == ["k19", *[f"k19{digit}" for digit in range(10)]]
                assert [entry.key for entry in inner.find(index, 7)] == ["k7"]
                assert [entry.key for entry in inner.find(index, start=7, limit=2)] == ["k7", "k8"]
        return not query.called

    index, query_blocking = huton.Index(Row, "number"), RpcConnection.query_blocking
    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node:
        bucket = node.bucket("b", type=Row, key_type=str)
        bucket.create_index(index)
        bucket.set_many({f"k{number}": Row(number) for number in range(200)})
        wait_until(needs_no_request, "direct reads in a transaction")
