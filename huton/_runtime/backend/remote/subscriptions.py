"""A subscription on a node in another process. The client fetches the messages by long polling.

Each poll states the client's position. The node keeps a message until a later poll has passed it, so a poll that is
cancelled or lost can be repeated. After a failover, the next member finds the position in its history of changes.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Final

import msgspec
import trio

from huton._runtime.backend.interface import NAMES_MAX, MessagePosition
from huton._runtime.backend.leases.lock_lease import TRANSIENT_ERRORS
from huton._runtime.backend.remote.connection import WAIT_NS_MAX, RpcConnection
from huton._runtime.backend.remote.watch import RETRY_S
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.rpc.client_protocol import ROLLED_BACK_MESSAGE
from huton.core.kv.field_types import LockName, Revision
from huton.core.replica.channels import Publication
from huton.errors import MessagesLost

_Names = Annotated[tuple[LockName, ...], msgspec.Meta(max_length=NAMES_MAX)]


class MessagePoll(msgspec.Struct, frozen=True, array_like=True):
    """The arguments of the RPC method ``messages``.

    *position* is None in the poll that starts a subscription. *cluster_id* is the cluster that it belongs to.
    """

    handle: Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
    channels: _Names
    patterns: _Names
    position: tuple[Revision, Revision] | None
    cluster_id: str | None
    wait_ns: Annotated[int, msgspec.Meta(ge=0, le=WAIT_NS_MAX)]


# The fields of a ``Publication`` that are sent. Only Redis clients have shard channels.
_Fields = tuple[int, int, bytes, bytes, bytes | None]

_reply_decoder: Final = msgspec.msgpack.Decoder(tuple[list[_Fields], MessagePosition, str | None])


class RpcMessageSource:
    """Implements ``huton._runtime.backend.interface.MessageSource`` for a remote node, and resumes after a failover."""

    def __init__(self, connection: RpcConnection, channels: tuple[bytes, ...], patterns: tuple[bytes, ...]) -> None:
        self._connection = connection
        self._names = channels, patterns
        self._handle = b""
        self._position: MessagePosition | None = None
        self._cluster_id: str | None = None
        self._rollbacks = 0
        self._poll_scope = trio.CancelScope()
        self._is_retrying = False

    @property
    def in_contact(self) -> bool:
        return self._connection.client.in_contact and not self._is_retrying

    async def open(self) -> None:
        self._handle, self._position, self._cluster_id = self._connection.new_handle(), None, None
        self._rollbacks = self._connection.client.calls.rollbacks
        await self._poll(0)

    async def fetch(self) -> Sequence[Publication]:
        with trio.CancelScope() as self._poll_scope:
            try:
                # After an error, poll without waiting, so that ``in_contact`` shows the recovery immediately.
                return await self._poll(0 if self._is_retrying else self._connection.long_poll_ns)
            except TRANSIENT_ERRORS:
                self._is_retrying = True
                await trio.sleep(RETRY_S)
        return ()

    async def _poll(self, wait_ns: int) -> Sequence[Publication]:
        if self._rollbacks != self._connection.client.calls.rollbacks:
            raise MessagesLost(f"{ROLLED_BACK_MESSAGE}: subscribe again")
        poll = MessagePoll(self._handle, *self._names, self._position, self._cluster_id, wait_ns)
        reply = await self._connection.client.call_node("messages", msgspec.msgpack.encode(poll))
        if poll.handle != self._handle:
            return ()  # The subscription was closed just as the reply arrived.
        messages, self._position, self._cluster_id = _reply_decoder.decode(reply)
        self._is_retrying = False
        return [Publication(*fields) for fields in messages]

    def close(self) -> None:
        self._connection.client.guard.check_process()  # A forked child must not close its parent's subscription.
        self._poll_scope.cancel()
        if self._handle:
            with suppress(Closed):  # A closed client has no open handles.
                self._connection.close_handle(self._handle)
            self._handle = b""
