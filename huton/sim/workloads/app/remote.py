"""Send an app client's writes through the production RPC protocol, in any tier.

The client often gives up on a connection and retries at another member. The old connection may deliver its requests
seconds later, so retries arrive after the write has finished, and after its session has expired or was closed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from huton._runtime.eventloop.coroutines import CallbackFuture
from huton._runtime.rpc.client_protocol import PendingCalls, Result
from huton._runtime.rpc.server_protocol import RpcRequestHandler
from huton.core.access.policy import FULL_ACCESS, Permissions
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import ClientMessage, ClientReply, WriteRequest, decode_client_frame
from huton.errors import OutcomeUnknown
from huton.sim.option_types import MS, SECOND
from huton.sim.tcp.rpc_server import RpcServerProcess

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember
    from huton.sim.workloads.app.arguments import Draw


REPLY_TIMEOUTS_NS: Final = (2 * MS, 10 * MS, 40 * MS, 300 * MS, SECOND, 1_500 * MS)
"""How long the client waits for a reply before it retries at another member."""

DELAYS_NS: Final = (0, 0, 0, 0, 0, 20 * MS, 700 * MS, 2_500 * MS)
"""How long a connection takes to deliver a request, while faults are injected."""


class RemoteWriter:
    """The RPC session of one client, which has one write in progress at a time.

    Attributes:
        last_session: the session of the last write that the client has sent.
    """

    def __init__(self, world: BaseWorld, permissions: Permissions = FULL_ACCESS) -> None:
        self.last_session: int | None = None
        self._world = world
        self._permissions = permissions
        self._calls = self._new_calls()
        self._connection: _Connection | None = None

    def _new_calls(self) -> PendingCalls:
        return PendingCalls(self._world.options.request_timeout_ns, self._world.options.session_idle_ns)

    def write(self, draw: Draw, member: SimMember, command: bytes) -> CallbackFuture[bytes]:
        """Submit *command* at *member*, and retry it at other members until it finishes, times out or is cancelled."""
        world = self._world

        def start(resume: Callable[[bytes | Exception], None]) -> None:
            done = False

            def finish(result: Result) -> None:
                nonlocal done
                done = True
                world.call_later(0, lambda: resume(result))

            def retry() -> None:
                if not done:
                    calls.expire(world.now)
                if done:
                    return
                if draw.below(10) == 0:
                    calls.abort(id)
                    finish(OutcomeUnknown("the call was cancelled"))
                    return
                self._connect(draw, world.members[draw.choice(world.serving_members())])
                world.call_later(draw.choice(REPLY_TIMEOUTS_NS), retry)

            if draw.below(8) == 0:
                self._restart(clean=draw.below(2) == 0)
            if self._connection is None or not self._connection.is_alive or draw.below(2):
                self._connect(draw, member)
            calls = self._calls
            id = calls.write(world.now, command, finish)
            self._flush()
            world.call_later(draw.choice(REPLY_TIMEOUTS_NS), retry)

        return CallbackFuture(start)

    def _restart(self, *, clean: bool) -> None:
        """Start a new client process. After a *clean* exit, the old process has closed its session."""
        if clean:
            self._calls.close()
            self._flush()
        self._calls, self._connection = self._new_calls(), None

    def _connect(self, draw: Draw, member: SimMember) -> None:
        world = self._world
        self._calls.on_disconnected()
        self._connection = None
        if member.replica is not None:
            delay_ns = 0 if world.healed else draw.choice(DELAYS_NS)
            self._connection = _Connection(world, member, self._permissions, delay_ns, self._on_reply)
            self._calls.on_connected(world.now)
            self._flush()

    def _on_reply(self, connection: _Connection, reply: ClientReply) -> None:
        if connection is self._connection:
            self._calls.handle_reply(self._world.now, reply)
            self._flush()

    def _flush(self) -> None:
        if self._connection is not None:
            for request in _decode(self._calls.take_outgoing()):
                if isinstance(request, WriteRequest):
                    self.last_session = request.session
                self._connection.send(request)


class _Connection:
    """A connection to the current process of *member*. It delivers requests in order, each after *delay_ns*."""

    def __init__(
        self,
        world: BaseWorld,
        member: SimMember,
        permissions: Permissions,
        delay_ns: int,
        on_reply: Callable[[_Connection, ClientReply], None],
    ) -> None:
        self._world = world
        self._member = member
        self._delay_ns = delay_ns
        self._on_reply = on_reply
        self._server = RpcServerProcess(world, member)
        self._handler = RpcRequestHandler(self._server, self._receive, permissions=permissions)
        self._requests: list[ClientMessage] = []

    @property
    def is_alive(self) -> bool:
        """Whether the process at the other end is still running."""
        return self._member.replica is self._server.replica

    def send(self, request: ClientMessage) -> None:
        """Send *request* to the member."""
        self._requests.append(request)
        self._world.call_later(self._delay_ns, lambda: self._server.defer(self._deliver, "programs"))

    def _deliver(self) -> None:
        self._handler.handle(self._requests.pop(0))

    def _receive(self, data: bytes) -> None:
        [reply] = _decode(data)
        assert isinstance(reply, ClientReply)
        self._on_reply(self, reply)


def _decode(data: bytes) -> list[ClientMessage]:
    reader = FrameReader(FRAME_BYTES_MAX)
    reader.feed(data)
    return [decode_client_frame(frame.kind, frame.payload) for frame in iter(reader.next_frame, None)]
