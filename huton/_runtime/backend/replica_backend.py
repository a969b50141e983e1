"""The ``Backend`` for a replica in this process. It evaluates queries directly, without encoding them."""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial
from typing import Final, Protocol

from huton._runtime.backend.submit import VALUES_BYTES_MAX, WatchBackend, linearizable_state
from huton._runtime.backend.waiting.message_cursor import MessageCursor
from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._runtime.eventloop.slices import DirectRunner
from huton._util.declined import DECLINED, Declined
from huton.core.kv.keyspace import get_value
from huton.core.kv.limits import check_revision
from huton.core.kv.queries import Query, ReadContext
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.changed_keys import changed_keys
from huton.core.statemachine import StateReader


class LocalReplica(WatchBackend, Protocol):
    """The access to a replica that ``ReplicaBackend`` needs."""

    @property
    def revision(self) -> int:
        """The revision of the last write applied to ``state``."""
        ...

    @property
    def change_history(self) -> ChangeHistory:
        """The changes made by recent commands."""
        ...

    def single_key_reader(self) -> StateReader:
        """Return the local state for reading one key. Unlike ``state``, this method may be called from any thread."""
        ...

    def checkpoint(self) -> Awaitable[object]:
        """Yield to other tasks and check for cancellation."""
        ...


class ReplicaBackend:
    """Implements ``huton._runtime.backend.interface.Backend`` on *replica*."""

    is_remote: Final = False

    def __init__(self, replica: LocalReplica) -> None:
        self.replica: Final = replica
        # Bound methods instead of wrappers, which would add a call to every write.
        self.submit: Final = replica.submit
        self.wait_for_cluster: Final = replica.wait_for_cluster
        self.checkpoint: Final = replica.checkpoint
        self._runner = DirectRunner()
        self._single_key_reader = replica.single_key_reader

    @property
    def value_bytes_max(self) -> int:
        return self.replica.value_bytes_max

    @property
    def data_version(self) -> int:
        return self.replica.data_version

    def request_version(self, version: int) -> Awaitable[object]:
        return self.replica.request_version(version)

    async def query[R](self, query: Query[R], min_revision: int | None = None) -> R:
        replica = self.replica
        if min_revision is not None and replica.revision >= check_revision(min_revision):
            await replica.checkpoint()
            state = replica.state()
        else:
            state = await linearizable_state(replica)
        if query.single_key:
            return self._evaluate(query, state)
        return await self._runner.read(replica.state, partial(self._evaluate, query))

    def _evaluate[R](self, query: Query[R], state: StateReader) -> R:
        replica = self.replica
        return query.evaluate(ReadContext(state, replica.cluster_time, replica.revision, None, VALUES_BYTES_MAX))

    def query_local[R](self, query: Query[R]) -> R:
        state = self._single_key_reader() if query.single_key else self.replica.state()
        return query.evaluate(ReadContext(state, self.replica.cluster_time, 0, None, VALUES_BYTES_MAX))

    def query_at[R](self, query: Query[R], revision: int) -> R:
        replica = self.replica
        state = replica.state()  # A replica's revision never decreases, so this state is recent enough.
        changes = partial(changed_keys, replica.change_history, state)
        return query.evaluate(ReadContext(state, replica.cluster_time, replica.revision, changes))

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        return DECLINED

    def get_local(self, bucket: bytes, key: bytes) -> bytes | None:
        return get_value(self._single_key_reader(), bucket, key)

    def new_message_source(self, channels: tuple[bytes, ...], patterns: tuple[bytes, ...]) -> MessageCursor:
        return MessageCursor(self.replica, channels, patterns)

    def new_cursor(
        self, bucket: bytes, prefix: bytes, since: int, *, previous: bool, cluster_id: str | None
    ) -> WatchCursor:
        return WatchCursor(self.replica, bucket, prefix, since, previous=previous, cluster_id=cluster_id)
