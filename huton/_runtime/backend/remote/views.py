"""Point-in-time reads (views) of a node that runs in another process."""

from __future__ import annotations

from contextlib import suppress
from typing import NoReturn

import msgspec
import trio

from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.node.system import system_clock
from huton._util.declined import DECLINED, Declined
from huton.core.kv.queries import Query, encode_query
from huton.errors import HutonError, NoLeader, NotShared, ViewExpired

DIRECT_NS: int = 2_000_000
"""For this long after a reply, a view may read directly. Only a request shows that it has expired or was lost."""


class RpcSnapshot:
    """The state that a ``View`` reads, held by a node in another process until the connection to that node ends."""

    is_remote = True

    def __init__(self, connection: RpcConnection) -> None:
        self.revision = 0
        self._connection = connection
        self._guard = connection.client.guard
        self._handle = connection.new_handle()
        self._is_open = False
        self._now, self._replied_at = system_clock().now, 0
        self._error: Exception | None = None

    def open(self) -> None:
        since = self._connection.client.calls.min_read_revision()
        if since is not None and (mapped_reader := self._connection.mapped_reader) is not None:
            since = max(since, mapped_reader.revision)
        self.revision = msgspec.msgpack.decode(self._connection.call_blocking("view", self._handle, since), type=int)
        self._is_open, self._replied_at = True, self._now()

    def state(self) -> NoReturn:
        raise NotShared("the raw state is available only in the node's own process: read through buckets instead")

    def query_local[R](self, query: Query[R]) -> R:
        self._guard.check_process()
        if self._error is not None:
            raise self._error.with_traceback(None)
        reply = self._connection.call_blocking("look", self._handle, encode_query(query))
        self._replied_at = self._now()
        return query.decode_result(reply)

    def try_current[R](self, query: Query[R]) -> R | Declined:
        reader = self._connection.mapped_reader
        is_usable = self._error is None and self._guard.is_open and self._now() < self._replied_at + DIRECT_NS
        return reader.try_query(query, self.revision) if is_usable and reader is not None else DECLINED

    def close(self, error: Exception | None = None) -> None:
        if self._error is None:
            self._error = Closed("this view is closed") if error is None else error
        # A forked child leaves the view open for its parent.
        if self._is_open and not self._guard.is_forked:
            # If the call fails, the connection is closed, and the node closes the view itself.
            with suppress(NoLeader, ViewExpired, Closed):
                self._connection.call_blocking("leave", self._handle)
            self._is_open = False

    def close_soon(self) -> None:
        """Ask the node to close the view.

        The request is sent from another thread, because the garbage collector may have interrupted the current thread
        in a call that is using the same connection.
        """

        def close() -> None:
            if self._guard.is_open:
                with suppress(HutonError):
                    self._connection.call_blocking("leave", self._handle)

        if self._guard.is_open:
            with suppress(RuntimeError):  # The interpreter is exiting.
                trio.lowlevel.start_thread_soon(close, lambda _: None)
