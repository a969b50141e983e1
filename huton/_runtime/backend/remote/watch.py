"""The cursor of a watch on a node in another process."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import Final

import msgspec
import trio

from huton._runtime.backend.changes import KEEP_ALIVE_NS, Batch
from huton._runtime.backend.leases.lock_lease import TRANSIENT_ERRORS
from huton._runtime.backend.monitoring.status import NodeStatus
from huton._runtime.backend.remote.connection import RpcConnection, WatchPosition, position_after
from huton._runtime.eventloop.thread_guard import Closed
from huton.core.wire.rpc import ClientWelcome
from huton.errors import Fenced

RETRY_S: Final = 0.1

_batches_decoder: Final = msgspec.msgpack.Decoder(list[Batch[bytes]])


class RpcCursor:
    """Fetches a watch's changes from a node by long polling, and resumes on another member after a failover."""

    def __init__(
        self, connection: RpcConnection, watch_args: tuple[bytes, bytes, bool], since: int, cluster_id: str | None
    ) -> None:
        self.cluster_id = cluster_id
        self._connection = connection
        self._guard = connection.client.guard
        self._watch_args = watch_args
        self._position: WatchPosition = (since, 0)
        # The cluster that the position belongs to, and the connection on which that was last checked.
        self._position_cluster_id = cluster_id
        self._checked_welcome: ClientWelcome | None = None
        self._rollbacks = connection.client.calls.rollbacks
        self._handle = b""
        self._batches: deque[Batch[bytes]] = deque()
        self._poll_scope = trio.CancelScope()
        self._is_open = False
        self._is_retrying = self._is_fenced = False

    @property
    def has_more(self) -> bool:
        return bool(self._batches)

    @property
    def in_contact(self) -> bool:
        return self._connection.client.in_contact and not (self._is_retrying or self._is_fenced)

    async def open(self) -> None:
        self._handle = self._connection.new_handle()
        await self._fetch(0)
        self._is_open = True

    def next_batch(self) -> Batch[bytes] | None:
        if not self._batches:
            return None
        self.cluster_id = self._position_cluster_id
        return self._batches.popleft()

    async def wait(self) -> None:
        """Wait until a batch of changes may be available. The client fails over to another member if necessary."""
        with trio.CancelScope() as self._poll_scope:
            try:
                while self._is_open and not self._batches:
                    await self._poll()
            finally:
                self._is_retrying = False

    async def _poll(self) -> None:
        try:
            # After an error, poll without waiting, so that ``in_contact`` shows the recovery immediately.
            is_doubtful = self._is_retrying or self._is_fenced
            await self._fetch(0 if is_doubtful else min(self._connection.long_poll_ns, KEEP_ALIVE_NS))
            self._is_retrying = self._is_fenced = False
        except Fenced:
            self._is_fenced = True
            raise
        except TRANSIENT_ERRORS:
            self._is_retrying = True
            await trio.sleep(RETRY_S)

    async def _fetch(self, wait_ns: int) -> None:
        """Fetch the batches of changes that arrive within *wait_ns*. If this call is cancelled, no batch is lost."""
        if self._rollbacks != (rollbacks := self._connection.client.calls.rollbacks):
            self._rollbacks = rollbacks
            self._start_over()
        reply = await self._connection.call("changes", self._handle, *self._watch_args, self._position, wait_ns)
        if await self._is_other_cluster():
            self._start_over()
            return
        for batch in _batches_decoder.decode(reply):
            self._batches.append(batch)
            self._position = position_after(self._position, batch)

    def _start_over(self) -> None:
        """Restart with a reset, because the revision means something else in another cluster or after a rollback."""
        self._connection.close_handle(self._handle)
        self._handle, self._position = self._connection.new_handle(), (0, 0)
        self._batches.clear()

    async def _is_other_cluster(self) -> bool:
        """Return whether the client is now connected to a different cluster than the one this watch last read from.

        Also record the id of the connected cluster.
        """
        welcome = self._connection.client.welcome
        if welcome is self._checked_welcome:
            return False
        current = welcome.cluster_id
        if not current:
            # The node had no cluster when the client connected.
            current = msgspec.msgpack.decode(await self._connection.call("status"), type=NodeStatus).cluster_id
        before, self._position_cluster_id, self._checked_welcome = self._position_cluster_id, current, welcome
        self.cluster_id = self.cluster_id or current
        return before is not None and current != before

    def close(self) -> None:
        self._guard.check_process()  # A forked child must not close its parent's watch.
        self._is_open = False
        self._poll_scope.cancel()
        if self._handle:
            with suppress(Closed):  # A closed client has no open handles.
                self._connection.close_handle(self._handle)
            self._handle = b""
