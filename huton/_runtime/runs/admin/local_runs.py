"""``LocalRuns``: the access to runs for a server in the node's own process."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton._runtime.backend.replica_backend import LocalReplica, ReplicaBackend
from huton._runtime.backend.submit import linearizable_state
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.eventloop.slices import TaskRunner
from huton._runtime.runs.admin.changes import Runs
from huton._runtime.runs.store import RunStore
from huton._util.pacing import pace
from huton.core.kv.queries import Query, ReadContext
from huton.core.statemachine import StateReader


class LocalRuns(Runs):
    """Reads in slices, because a workflow with thousands of steps would otherwise delay the node's heartbeats."""

    def __init__(self, replica: LocalReplica, bucket: str, now: float) -> None:
        super().__init__(ReplicaBackend(replica), bucket, now)
        self._replica: Final = replica

    async def _transact_once[T](self, change: Callable[[RunStore], T]) -> T:
        def prepare(reader: StateReader) -> tuple[TransactionBuffer, T]:
            buffer = TransactionBuffer(_FixedStateBackend(self._replica, reader), None)
            buffer.is_open = True
            return buffer, self._apply(change, buffer)

        await linearizable_state(self._replica)
        buffer, result = await TaskRunner().read(self._replica.state, prepare)
        await buffer.commit()
        return result


class _FixedStateBackend(ReplicaBackend):
    """Serves all reads of a transaction from *reader*, which does not change. The commit checks them."""

    def __init__(self, replica: LocalReplica, reader: StateReader) -> None:
        super().__init__(replica)
        self._context: Final = ReadContext(reader, reader.cluster_time)

    def query_at[T](self, query: Query[T], revision: int) -> T:
        pace()
        return query.evaluate(self._context)
