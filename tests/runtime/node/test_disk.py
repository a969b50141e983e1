"""Log writes that the reactor hands to a thread, as on a node in the application's own event loop."""

from __future__ import annotations

import threading

import pytest
import trio
import trio.testing

import huton
from huton._lmdb.storage import LmdbStorage
from huton._runtime.node import system
from huton._runtime.node.disk import DiskDriver
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.real_time, pytest.mark.anyio]


def open_node(path):
    return huton.open(path, shared=False, request_timeout=DEADLINE_S)


async def test_a_write_does_not_wake_the_writer_task(tmp_path, monkeypatch):
    async with open_node(tmp_path) as node:
        await node.bucket("b").set("k", b"1")
        monkeypatch.delattr(DiskDriver, "_write_in_thread")

        assert await node.bucket("b").increment("k") == 2


async def test_the_writer_task_takes_over_if_no_thread_starts(tmp_path, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(system._ThreadOffload, "start", refuse)
    async with open_node(tmp_path) as node:
        assert [await node.bucket("b").increment("k") for _ in range(3)] == [1, 2, 3]


async def test_an_error_after_the_sync_stops_the_node_and_not_trio(tmp_path, monkeypatch):
    async def write():
        async with open_node(tmp_path) as node:
            await node.bucket("b").set("k", b"1")
            monkeypatch.setattr(DiskDriver, "_on_written", lambda *_: 1 / 0)
            with pytest.raises(huton.OutcomeUnknown):
                await node.bucket("b").set("k", b"2")
            await trio.sleep_forever()

    with pytest.raises(ZeroDivisionError):
        await write()


async def test_a_cancelled_node_waits_for_its_write(tmp_path, monkeypatch):
    began, may_end, persist = threading.Event(), threading.Event(), LmdbStorage.persist

    def persist_slowly(*arguments):
        began.set()
        may_end.wait()
        persist(*arguments)

    async def write(scope, task_status):
        with scope:
            async with open_node(tmp_path) as node:
                await node.bucket("b").set("k", b"1")
                monkeypatch.setattr(LmdbStorage, "persist", persist_slowly)
                task_status.started(node._backend.core.driver.disk)
                await node.bucket("b").set("k", b"2")

    async with trio.open_nursery() as nursery:
        try:
            disk = await nursery.start(write, scope := trio.CancelScope())
            await until(began.is_set)
            scope.cancel()
            await until(lambda: not disk._is_writer_running)
            await trio.testing.wait_all_tasks_blocked()
            assert not disk._stopped
        finally:
            may_end.set()
