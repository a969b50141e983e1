"""Read the data of a stopped member of a larger cluster, without taking part in that cluster."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, cast

import attrs
import trio

from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.driver import ReplicaDriver
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.recovery.startup import recover_replica
from huton.core.bootstrap.force_new_cluster import apply_all_entries
from huton.core.raft.types import Entry, Index, RaftConfig, RecoveredState
from huton.core.replica import ReplicaConfig
from huton.core.replica.applier import AppliedState
from huton.core.replica.revisions import revision_record
from huton.core.storage.interface import LiveState, Storage

READ_BYTES: Final = 1 << 22


class StoppedMember(LocalNode):
    """A node whose replica never runs: it sends no message, and changes neither its log nor its term.

    Reads see the whole log. The commit index is not stored, so the last entries may never have been committed.
    """

    async def run(
        self,
        listeners: list[trio.abc.Listener[trio.abc.Stream]],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        storage = self._storage
        replayed = await self.env.offload.run_sync(lambda: _ReplayedStorage(storage))
        self.driver = ReplicaDriver(
            self.env,
            self.reactor,
            storage,
            await recover_replica(self.config, self.env, self.me.id, cast("Storage", replayed)),
            direct_reads=self.direct_reads,
            send=lambda peer, message: None,
            effect_handlers={},
            reads_max=0,
            is_offline=True,
        )
        self.bootstrapped.set()
        try:
            async with ProtectedNursery() as self._nursery:
                self._nursery.start_soon(self._read_snapshots.run)
                task_status.started()
        finally:
            self.guard.close()

    async def transfer_before_shutdown(self) -> None:
        """Do nothing: a stopped member never leads."""


def replay_sole_member(storage: Storage) -> AppliedState | None:
    """Return the state at the end of the log, or None unless *storage* belongs to a sole member. Blocks."""
    log = storage.recover()
    configuration = log.configurations[-1][1] if log.configurations else log.snapshot.configuration
    is_alone = [member.id for member in configuration.members] == [storage.identity.node_id]
    return _ReplayedStorage(storage).applied if is_alone else None


class _ReplayedStorage:
    """What ``recover_replica`` would read from *storage* after a checkpoint at the end of the log."""

    def __init__(self, storage: Storage) -> None:
        self._storage, self._recovered = storage, storage.recover()
        config = ReplicaConfig(raft=RaftConfig(id=storage.identity.node_id))
        log, state = self._recovered, storage.state()
        configurations = [log.snapshot.configuration, *[each for at, each in log.configurations if at <= log.applied]]
        checkpoint = attrs.evolve(
            log.snapshot, index=log.applied, stamp=state.cluster_time, configuration=configurations[-1]
        )
        self.applied: Final = apply_all_entries(config, checkpoint, state, self._unapplied_entries())

    def recover(self) -> RecoveredState:
        return attrs.evolve(self._recovered, applied=self._recovered.last_index)

    def state(self) -> LiveState:
        return cast("LiveState", _ReplayedState(self.applied))

    def _unapplied_entries(self) -> Iterator[Entry]:
        first, last = self._recovered.applied + 1, self._recovered.last_index
        while first <= last:
            entries = self._storage.read_log(Index(first), last, READ_BYTES)
            yield from entries
            first += len(entries)


class _ReplayedState:
    """The state of *applied* with its revision counter, which otherwise only a checkpoint stores."""

    def __init__(self, applied: AppliedState) -> None:
        self._overlay = applied.overlay
        self._counter_key, self._counter = revision_record(applied.revisions.last)

    def get(self, key: bytes) -> bytes | None:
        return self._counter if key == self._counter_key else self._overlay.get(key)

    def __getattr__(self, name: str) -> Any:  # Any: the type depends on the attribute
        return getattr(self._overlay, name)
