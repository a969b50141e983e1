"""The inbox for the writes of an embedded node's other threads."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

import huton.sync
from huton._runtime.node import thread_writes
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


def test_the_node_continues_if_it_stalls_while_it_waits_for_the_next_write(tmp_path, monkeypatch):
    """With this timeout, every delay is a stall. A scan needs the node's thread."""
    monkeypatch.setattr(thread_writes, "LINGER_S", 1e-9)
    monkeypatch.setattr(thread_writes, "PAUSE_WRITES_MAX", 0)
    with huton.sync.open(tmp_path, shared=False) as node, ThreadPoolExecutor(1) as pool:
        bucket = node.bucket("b")
        for _ in range(300):
            bucket.set("key", b"")
            try:
                assert pool.submit(lambda: list(bucket.keys())).result(DEADLINE_S) == [b"key"]
            except TimeoutError:
                thread_writes.LINGER_S = 1
                bucket.set("key", b"")  # This wakes the node, so that it can close.
                raise


def test_a_write_that_arrives_after_the_close_is_refused(tmp_path):
    async def open_and_close():
        async with huton.open(tmp_path, shared=False) as node:
            return node._backend.thread_writer

    inbox, has_result = trio.run(open_and_close), threading.Event()

    inbox.put(write := thread_writes.ThreadWrite(b"", has_result.set))

    assert has_result.wait(DEADLINE_S)
    assert write.result is None
