"""The sockets that connect one simulated process to its peers.

``huton.core.peers`` does no I/O itself, but returns effects that describe the I/O. This module executes those effects,
as ``huton._runtime.node.transport.connections`` does in production.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from huton.core.peers import Close, Detach, Dial, Flush, PeerConnection, PeerReport, Peers, SaveAddresses
from huton.core.raft.types import NodeId
from huton.core.wire.forwarding import PeerMessage
from huton.sim.tcp.streams import CallLater, SimSocket, SimTcp
from huton.sim.violation import Violation


def run_immediately(action: Callable[[], object], source: str) -> None:
    """Call *action* now.

    ``PeerDriver`` takes a ``when_awake`` callback, which delays actions while a process is paused. This function serves
    as that callback for a process that is never paused.
    """
    action()


class PeerDriver:
    """Performs the I/O of ``huton.core.peers`` (the peer connection logic) for one process, on simulated TCP.

    Args:
        streams: the simulated network.
        host: the host on which the process runs. Each host runs one process.
        address: the address to listen on.
        peers: the peer connection logic, which makes all decisions.
        clock: returns the current time.
        schedule: calls a function after a delay in nanoseconds.
        save: persists the known addresses of the peers.
        report: receives log messages.
        when_awake: calls a function now. If the process is paused, the calls run in order once it resumes.

    Attributes:
        crashed: whether the process has crashed.
        sender_socket: the remote socket of the accepted connection that is currently being read, if any.
    """

    def __init__(
        self,
        streams: SimTcp,
        host: str,
        address: str,
        peers: Peers,
        *,
        clock: Callable[[], int],
        schedule: CallLater,
        save: Callable[[bytes], object],
        report: Callable[[str], object],
        when_awake: Callable[[Callable[[], object], str], object] = run_immediately,
    ) -> None:
        self.peers: Final = peers
        self.crashed = False
        self.sender_socket: SimSocket | None = None
        self._streams = streams
        self._host = host
        self._clock = clock
        self._schedule = schedule
        self._save = save
        self._report = report
        self._when_awake = when_awake
        # The value is None while the connection is being established.
        self._sockets: dict[PeerConnection, SimSocket | None] = {}
        self._timer_at: int | None = None
        streams.listen(host, address, self._accept)

    @property
    def sockets(self) -> Collection[PeerConnection]:
        """The connections that are open or being established on this host."""
        return self._sockets.keys()

    def send(self, to: NodeId, message: PeerMessage) -> None:
        """Try to deliver *message*."""
        self.peers.send(to, message)
        self.execute_effects()

    def crash(self, *, noticed: bool) -> None:
        """Crash the process. If *noticed* is true, its host resets the connections, so the peers notice at once."""
        self.crashed = True
        self._streams.crash_host(self._host, noticed=noticed)

    def execute_effects(self) -> None:
        """Perform the I/O that the ``peers`` object has requested. Call this after every call to that object."""
        if self.crashed:
            return
        needs_timer = False
        for effect in self.peers.pop_effects():
            if isinstance(effect, Flush):
                sock = self._sockets.get(effect.connection)
                if sock is not None:
                    self._streams.write(sock, effect.connection.drain())
                continue
            needs_timer = True
            if isinstance(effect, Dial):
                self._dial(effect.connection)
            elif isinstance(effect, Close | Detach):
                self._close(effect.connection)
            elif isinstance(effect, SaveAddresses):
                self._save(effect.record)
            else:
                assert isinstance(effect, PeerReport)
                self._report(effect.text)
        if needs_timer:
            self._set_timer()

    # ------------------------------------------------------------------ connections

    def _dial(self, connection: PeerConnection) -> None:
        self._sockets[connection] = None

        def on_connected(sock: SimSocket) -> None:
            if self.crashed or connection not in self._sockets:
                self._streams.close(sock)
                return
            self._attach(connection, sock)
            self.peers.on_connected(self._clock(), connection)
            self.execute_effects()

        self._streams.connect(
            self._host, connection.address, on_connected, lambda reason: self._on_closed(connection, reason)
        )

    def _accept(self, sock: SimSocket) -> None:
        self._attach(self.peers.accept(self._clock()), sock)
        self._set_timer()

    def _attach(self, connection: PeerConnection, sock: SimSocket) -> None:
        self._sockets[connection] = sock

        def received(data: bytes) -> None:
            if not self.crashed:
                self.sender_socket = None if connection.address else sock.peer
                self.peers.on_data(self._clock(), connection, data)
                self.sender_socket = None
                self.execute_effects()

        sock.on_data = lambda data: self._when_awake(lambda: received(data), sock.name)
        sock.on_closed = lambda reason: self._when_awake(lambda: self._on_closed(connection, reason), sock.name)

    def _on_closed(self, connection: PeerConnection, reason: str) -> None:
        if not self.crashed:
            self._sockets.pop(connection, None)
            self.peers.on_closed(self._clock(), connection, reason)
            self.execute_effects()
            self._set_timer()

    def _close(self, connection: PeerConnection) -> None:
        sock = self._sockets.pop(connection, None)
        if sock is not None:
            data = connection.drain()
            if data:
                self._streams.write(sock, data)
            self._streams.close(sock)

    # ------------------------------------------------------------------ time

    def _set_timer(self) -> None:
        """Set a timer for the next deadline of ``peers``. If the timer fires too early, it only sets a new timer."""
        deadline = self.peers.deadline()
        timers = [link.next_dial_at for link in self.peers._links.values()]
        for timer in (*timers, *[connection.deadline for connection in self.peers.connections.open]):
            if timer is not None and (deadline is None or timer < deadline):
                raise Violation("pacing", f"{self._host} does not wake up for the first timer of its connections")
        if deadline is not None and (self._timer_at is None or deadline < self._timer_at):
            self._timer_at = deadline
            self._schedule(max(0, deadline - self._clock()), lambda: self._on_timer(deadline))

    def _on_timer(self, timer_at: int) -> None:
        if self.crashed or self._timer_at != timer_at:
            return
        self._timer_at = None
        deadline = self.peers.deadline()
        if deadline is not None and deadline <= self._clock():
            links, now = self.peers._links.values(), self._clock()
            waiting = [link for link in links if (link.next_dial_at or 0) > now]
            # A probe of an old process that times out admits its successor, which is dialed at once.
            may_admit = any(self.peers.connections.overdue(now))
            self.peers.on_timeout(now)
            if not may_admit and any(link.connection is not None for link in waiting):
                raise Violation("pacing", f"{self._host} dials a peer before its backoff has ended")
            self.execute_effects()
        self._set_timer()
