"""`get` and `get_local` of `huton.sync` and `huton.aio` need no answer from the node's thread or process."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import pytest

import huton
import huton.aio
import huton.sync
from huton.rpc.shared_directory import OWNER_FILE
from tests.node.cluster import DEADLINE_S, single_node_config

pytestmark = pytest.mark.real_time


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
