"""The wrappers that let other threads read a node's state, and that guard each write to its storage."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from huton._runtime.eventloop.thread_guard import Closed, DirectoryGone, ThreadGuard
from huton._runtime.node.cross_thread import CrossThreadReader, GuardedStorage
from huton.core.storage.memory import MemoryState
from huton.errors import WrongThread
from tests.runtime.node.read_locks import ContendedLock


def test_a_reader_looks_up_keys_but_does_not_scan():
    reader = CrossThreadReader(ThreadGuard(), lambda: MemoryState({b"a": b"1"}, cluster_time=5))

    assert (reader.get(b"a"), reader.get_cached(b"b"), reader.cluster_time) == (b"1", None, 5)
    with pytest.raises(WrongThread):
        reader.scan(b"", None)


def test_a_closed_node_is_not_read():
    """The first check spares a forked child the lock, which a thread of its parent may have held."""
    guard = ThreadGuard()
    guard.main_read_lock = lock = ContendedLock(guard.close)
    reader = CrossThreadReader(guard, MemoryState)
    with pytest.raises(Closed):
        reader.get(b"a")

    lock.meanwhile = lambda: pytest.fail("the reader waits for the lock")
    with pytest.raises(Closed):
        reader.get(b"a")


@pytest.mark.parametrize(
    ("method", "arguments", "before"),
    [
        ("persist", ["batch"], [call.check(), call.save_clock(), call.save_mark()]),
        ("append", [1, "entry"], [call.check()]),
        ("free_space", [], [call.check()]),
    ],
)
def test_nothing_is_written_to_a_lost_directory(method, arguments, before):
    node = Mock()
    write = getattr(GuardedStorage(node.storage, ThreadGuard(), node.check, [node.save_clock, node.save_mark]), method)

    write(*arguments)
    node.check.side_effect = DirectoryGone
    with pytest.raises(DirectoryGone):
        write(*arguments)

    assert node.mock_calls == [*before, getattr(call.storage, method)(*arguments), call.check()]


@pytest.mark.parametrize("lock", ["main_read_lock", "others_read_lock"])
def test_a_replaced_database_is_released_after_the_reads_of_other_threads(lock):
    guard, events = ThreadGuard(), []
    setattr(guard, lock, ContendedLock(lambda: events.append("read ends")))
    storage = SimpleNamespace(release_replaced=lambda: events.append("released") or True)

    assert GuardedStorage(storage, guard, print, []).release_replaced()
    assert events == ["read ends", "released"]
