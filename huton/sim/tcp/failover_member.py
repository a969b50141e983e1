"""The server that a simulated member runs for the clients in ``huton.sim.workloads.remote.failover``."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._runtime.eventloop.coroutines import start_coroutine
from huton._runtime.rpc.errors import error_reply
from huton._runtime.rpc.server_protocol import RpcRequestHandler
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    RPC_VERSION,
    ClientHello,
    ClientReply,
    ClientWelcome,
    NodeRequest,
    decode_client_frame,
    encode_client_frame,
)
from huton.errors import NoLeader, RequestError
from huton.sim.options import MS
from huton.sim.process_backend import ProcessBackend, ProcessDied
from huton.sim.tcp.rpc_server import RpcServerProcess

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember
    from huton.sim.tcp.streams import SimSocket, SimTcp


POLL_NS: Final = 100 * MS
"""Interval at which a member checks whether it has changes to watched keys, or a new status, to send to a client."""

BUCKET: Final = b"progress"
PROBE_KEY: Final = b"beat"


def address_of(member: str) -> str:
    """Return the address at which *member* serves the simulated clients of ``huton.sim.workloads.remote.failover``."""
    return f"{member}:6381"


def last_change(cursor: WatchCursor) -> int:
    """Read all available batches of watch changes from *cursor*.

    Return the revision of the last batch that contains changes, or 0 if no batch does.
    """
    revision = 0
    # One call searches only a part of the change history.
    while (batch := cursor.next_batch()) is not None or cursor.has_more:
        if batch is not None and batch.changes:
            revision = batch.revision
    return revision


def ignore_result(_: object) -> None:
    """Discard the result of a coroutine."""


def serve_failover(world: BaseWorld, streams: SimTcp, member: SimMember) -> None:
    """Start serving the clients of ``huton.sim.workloads.remote.failover`` in the current process of *member*.

    This is the simulator's counterpart of ``huton._runtime.rpc.server``.
    """

    def accept(sock: SimSocket) -> None:
        _ServerConnection(world, streams, member, sock)

    streams.listen(member.name, address_of(member.name), accept)


class _ServerConnection:
    """The server side of one client connection.

    A connection has at most one watch. For that watch, the server sends only the revision of the latest change, and not
    the changed keys or values.
    """

    def __init__(self, world: BaseWorld, streams: SimTcp, member: SimMember, sock: SimSocket) -> None:
        self._world = world
        self._streams = streams
        self._member = member
        self._socket = sock
        self._node = RpcServerProcess(world, member)
        self._service = RpcRequestHandler(self._node, self._send)
        self._reader = FrameReader(FRAME_BYTES_MAX)
        self._welcome: ClientWelcome | None = None
        self._cursor: WatchCursor | None = None
        self._is_opening = False
        # The revision that the watch has reached, and the client's pending request for changes with its deadline.
        self._revision = 0
        self._request: tuple[int, int] | None = None
        sock.on_data = lambda data: self._node.defer(partial(self._on_data, data), sock.name)

    def _send(self, frame: bytes) -> None:
        if self._socket.is_open:
            self._streams.write(self._socket, frame)

    def _on_data(self, data: bytes) -> None:
        self._reader.feed(data)
        while (frame := self._reader.next_frame()) is not None:
            message = decode_client_frame(frame.kind, frame.payload)
            if isinstance(message, ClientHello):
                self._poll()
            elif isinstance(message, NodeRequest) and message.what == "has_position":
                self._send(encode_client_frame(ClientReply(message.id, data=msgspec.msgpack.encode(True))))
            elif isinstance(message, NodeRequest):
                self._request = message.id, self._world.now + self._world.options.request_timeout_ns // 2
                if self._cursor is None and not self._is_opening:
                    start_coroutine(self._open_watch(int(message.arguments)), ignore_result)
            else:
                self._service.handle(message)

    def _poll(self) -> None:
        if not self._socket.is_open:
            self._close_watch()
            return
        self._send_welcome()
        self._reply_to_watch()
        self._world.call_later(POLL_NS, lambda: self._node.defer(self._poll, self._socket.name))

    def _send_welcome(self) -> None:
        name, members = self._member.name, tuple([address_of(name) for name in self._world.all_names])
        in_contact = self._node.replica.contact.is_in_contact(self._member.now())
        welcome = ClientWelcome(RPC_VERSION, 0, name, address_of(name), 0, members, "simulated", in_contact, True)
        if welcome != self._welcome:
            self._welcome = welcome
            self._send(encode_client_frame(welcome))

    async def _open_watch(self, since: int) -> None:
        cursor = WatchCursor(ProcessBackend(self._world, self._member), BUCKET, PROBE_KEY, since, stream=True)
        self._is_opening = True
        try:
            await cursor.open()
        except ProcessDied:
            self._streams.close(self._socket)
        except RequestError as error:
            self._reply(error_reply(0, error, 0))
        else:
            self._cursor, self._revision = cursor, since
            if not self._socket.is_open:
                self._close_watch()
        self._is_opening = False

    def _reply_to_watch(self) -> None:
        if self._request is None or self._cursor is None:
            return
        try:
            last = last_change(self._cursor)
        except NoLeader as error:
            self._close_watch()
            self._reply(error_reply(0, error, 0))
            return
        self._revision = max(self._revision, last)
        if last or self._world.now >= self._request[1]:
            self._reply(ClientReply(0, b"%d" % self._revision))

    def _reply(self, reply: ClientReply) -> None:
        request, self._request = self._request, None
        if request is not None:
            self._send(encode_client_frame(attrs.evolve(reply, id=request[0])))

    def _close_watch(self) -> None:
        cursor, self._cursor = self._cursor, None
        if cursor is not None:
            cursor.close()
