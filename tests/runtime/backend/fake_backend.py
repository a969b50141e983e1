"""An in-memory backend without a cluster. Every call completes without waiting.

For example:

    backend = FakeBackend()
    run_now(put(backend, b"users", {b"ada": b"1815"}))
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from huton.core.kv.commands import VALUE_BYTES_MAX
from huton.core.kv.machine import KeyValueMachine
from huton.core.replica import CommandSource
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import ApplyContext, ChangeRecord, StateReader
from huton.core.storage.overlay import Overlay
from tests.core.storage.dict_state import DictState

__all__ = ["FakeBackend", "run_now"]


class FakeBackend:
    """A state machine on top of a dictionary, running at *data_version*.

    Attributes:
        submitted: all commands submitted so far.
        last_changes: the change events of the last command.
    """

    def __init__(self, data_version: int = 2, recent_bytes_max: int = 1 << 20) -> None:
        self.value_bytes_max = VALUE_BYTES_MAX
        self.data_version = data_version
        self.cluster_time = 0
        self.submitted: list[bytes] = []
        self.last_changes: list[ChangeRecord] = []
        self._state = Overlay(DictState())
        self.change_history = ChangeHistory(recent_bytes_max)
        self.watchers = Watchers(self.change_history, lambda: self.revision, 5_000_000_000)

    @property
    def revision(self) -> int:
        return len(self.submitted)

    def state(self) -> StateReader:
        return self._state

    single_key_reader = state

    def advance_time(self, time: int) -> None:
        """Advance the cluster time, as a log entry without a command does."""
        self.cluster_time += time
        self._state.cluster_time = self.cluster_time

    async def checkpoint(self) -> None:
        pass

    async def request_version(self, version: int) -> None:
        """Do nothing, like a cluster whose members hold the version."""

    async def wait_for_cluster(self) -> None:
        pass

    async def confirm_read(self) -> None:
        pass

    async def submit(self, source: CommandSource) -> bytes:
        command = source if isinstance(source, bytes) else source()
        self.submitted.append(command)
        self.advance_time(0)
        history = self.change_history
        start = history.end
        context = ApplyContext(
            len(self.submitted),
            self.cluster_time,
            len(self.submitted),
            version=self.data_version,
            changes=history.newest,
        )
        transaction = self._state.begin()
        result = KeyValueMachine().apply(context, command, transaction)
        transaction.commit()
        self.last_changes = history.batch(start)[2] if history.end > start else []
        if history.newest.size > history.segment_bytes:
            history.start_segment()
        return result

    async def wait_for_wakeup(self, watcher: Watcher) -> None:
        """Return immediately; the watcher must already have pending changes."""
        assert watcher.has_more

    def replace_state(self) -> None:
        """Simulate installing a snapshot of the current state."""
        self.change_history.restore(self.revision)


def run_now[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run *coroutine* to completion and return its result. It must not suspend."""
    try:
        coroutine.send(None)
    except StopIteration as ended:
        result: T = ended.value
        return result
    raise AssertionError("the coroutine suspended")
