"""Run the production RPC server on a simulated member, over simulated TCP."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from huton._runtime.rpc.server_protocol import RpcRequestHandler
from huton.core.replica import Answer, LocalReadReady, Replica, WriteSource
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import decode_client_frame
from huton.errors import RequestError
from huton.sim.tcp.addresses import rpc_address

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import RequestOutcome, SimMember
    from huton.sim.tcp.streams import SimSocket, SimTcp


Result = bytes | RequestError


def serve_rpc(world: BaseWorld, streams: SimTcp, member: SimMember) -> None:
    """Serve remote clients from the current process of *member*, as ``huton._runtime.rpc.server`` does."""
    node = RpcServerProcess(world, member)

    def accept(sock: SimSocket) -> None:
        reader = FrameReader(FRAME_BYTES_MAX)
        service = RpcRequestHandler(node, lambda frame: streams.write(sock, frame) if sock.is_open else None)

        def on_data(data: bytes) -> None:
            reader.feed(data)
            while (frame := reader.next_frame()) is not None:
                service.handle(decode_client_frame(frame.kind, frame.payload))

        sock.on_data = lambda data: node.defer(partial(on_data, data), sock.name)

    streams.listen(member.name, rpc_address(member.name), accept)


class RpcServerProcess:
    """Executes the requests of an ``RpcRequestHandler`` on one process of a simulated member."""

    def __init__(self, world: BaseWorld, member: SimMember) -> None:
        assert member.replica is not None, "a member that serves clients is running"
        self.replica: Final[Replica] = member.replica
        self._world = world
        self._member = member

    def defer(self, action: Callable[[], object], source: str) -> None:
        """Schedule *action* as a separate simulator event. Skip it if this process has ended by then."""
        member = self._member

        def act() -> None:
            if member.replica is self.replica:
                action()

        self._world.call_later(0, lambda: member.when_awake(act, source) if member.replica is self.replica else None)

    def start_write(self, command: WriteSource, callback: Callable[[Result], object]) -> None:
        self._member.submit(command, partial(self._on_outcome, callback))

    def start_read(self, callback: Callable[[Result], object]) -> None:
        self._member.read(partial(self._on_outcome, callback))

    def _on_outcome(self, caller: Callable[[Result], object], outcome: RequestOutcome) -> None:
        if isinstance(outcome, Answer):
            self.defer(partial(caller, outcome.result), "programs")
        elif isinstance(outcome, LocalReadReady):
            self.defer(partial(caller, b""), "programs")
