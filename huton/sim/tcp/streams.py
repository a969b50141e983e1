"""Simulated TCP: ordered byte streams that can be segmented, delayed, blocked by a partition, or cut at any byte.

Data written to one socket reaches the other unless the connection breaks. A connection breaks:

- immediately, if a process crashes and its host resets the connection;
- after ``USER_TIMEOUT_NS``, if sent data stays unacknowledged. A socket that only receives never times out.

If a process crashes without a reset, the data that it sent stays in flight. That data may arrive after the next process
on the same host has started.

A process can stop reading (``pause_reading``). Incoming data is then buffered, and a sender that exceeds
``WINDOW_BYTES`` must wait; see ``SimSocket.is_blocked``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import attr

from huton.sim.rng import UINT32_RANGE, KeyedRandom

USER_TIMEOUT_NS: Final = 3_000_000_000
"""A connection breaks if sent data stays unacknowledged for this long."""

CONNECT_TIMEOUT_NS: Final = 3_000_000_000
"""A connection attempt to an unreachable host fails after this long, unless all faults end first."""

LATENCY_MIN_NS: Final = 50_000
"""Minimum one-way latency."""

RETRANSMIT_NS: Final = 200_000_000
"""Delay before a lost segment is retransmitted."""

LINGER_NS: Final = 2_000_000_000
"""Maximum time for which a host keeps retransmitting the data of a crashed process."""

WINDOW_BYTES: Final = 4_096
"""Combined size of the send and receive buffers of a connection."""

CallLater = Callable[[int, Callable[[], object]], object]


@attr.s(auto_attribs=True, eq=False)
class SimSocket:
    """One end of a simulated TCP connection.

    Attributes:
        host: the host of the owning process.
        incarnation: the number of processes that crashed on that host before the owning one.
        peer: the socket at the other end.
        on_data: called with received data.
        on_closed: called with the reason when the connection ends; "" for a clean close.
        is_open: whether the owning process still has the socket open.
        next_arrival_at: the arrival time of the last segment sent. Later segments never arrive earlier.
        undelivered: sent segments that cannot be delivered yet, oldest first. None marks the end of the stream.
        retransmit_scheduled: whether a retransmission of those segments is scheduled.
        user_timeout_armed: whether the timeout for unacknowledged data is running.
        is_lingering: whether the process has crashed and its sent data awaits retransmission.
        draw: takes a batch number and returns 16 random numbers, which decide the splits and delays of four segments.
        pending_draws: the latest result of ``draw``.
        segments_sent: the number of segments sent.
        unread_bytes: the number of sent bytes that the remote process has not read yet.
        on_drained: called when ``unread_bytes`` decreases.
        is_reading: whether the process reads data as soon as it arrives.
        receive_buffer: received segments that the process has not read yet, oldest first.
        peer_closed: whether the peer has closed. The process sees the close after it has read the buffer.
    """

    host: str
    incarnation: int
    name: str
    on_data: Callable[[bytes], object]
    on_closed: Callable[[str], object]
    draw: Callable[[int], tuple[int, ...]]
    peer: SimSocket | None = None
    is_open: bool = True
    next_arrival_at: int = 0
    undelivered: deque[bytes | None] = attr.Factory(deque)
    retransmit_scheduled: bool = False
    user_timeout_armed: bool = False
    is_lingering: bool = False
    pending_draws: tuple[int, ...] = ()
    segments_sent: int = 0
    unread_bytes: int = 0
    on_drained: Callable[[], object] = lambda: None
    is_reading: bool = True
    receive_buffer: list[bytes] = attr.Factory(list)
    peer_closed: bool = False

    @property
    def is_blocked(self) -> bool:
        """Whether a writer must wait because the remote process is reading too slowly."""
        return self.unread_bytes > WINDOW_BYTES


class LinkConditions(Protocol):
    """The state of the network links between hosts."""

    @property
    def loss_threshold(self) -> int:
        """The probability that a segment is lost and retransmitted, multiplied by ``UINT32_RANGE``."""
        ...

    def allows(self, source: str, target: str) -> bool:
        """Return whether data can currently pass from host *source* to host *target*."""
        ...


class SimTcp:
    """All simulated TCP connections, and the faults that affect them.

    Args:
        rng: the random number generator.
        clock: returns the current time.
        schedule: calls a function after a delay in nanoseconds.
        delay_ns: the maximum delay of a segment that is not retransmitted.
        links: the state of the links between hosts.
        user_timeout_ns: replaces ``USER_TIMEOUT_NS``.
    """

    def __init__(
        self,
        rng: KeyedRandom,
        clock: Callable[[], int],
        schedule: CallLater,
        delay_ns: int,
        links: LinkConditions,
        *,
        user_timeout_ns: int = USER_TIMEOUT_NS,
    ) -> None:
        self._rng = rng
        self._clock = clock
        self._schedule = schedule
        self._delay_ns = delay_ns
        self._links = links
        self._user_timeout_ns = user_timeout_ns
        self._listeners: dict[str, tuple[str, Callable[[SimSocket], None]]] = {}
        self._sockets: dict[str, list[SimSocket]] = {}
        self._crash_counts: dict[str, int] = {}
        self._connections = 0
        # The connection attempts that a partition has dropped, by number: the host, and a function that tries again.
        self._unanswered: dict[int, tuple[str, Callable[[], None]]] = {}

    # ------------------------------------------------------------------ making connections

    def listen(self, host: str, address: str, accept: Callable[[SimSocket], None]) -> None:
        """Listen on *address*. Call *accept*, which sets the socket's callbacks, for each incoming connection."""
        self._listeners[address] = (host, accept)

    def connect(
        self, host: str, address: str, on_connected: Callable[[SimSocket], None], on_failed: Callable[[str], None]
    ) -> None:
        """Connect from *host* to *address*.

        On success, call *on_connected* with the local socket. On failure, call *on_failed* with the reason.
        """
        self._connections += 1
        number = self._connections
        target = self._listeners.get(address)
        latency = self._draw_latency("connect", number)
        if target is not None and not (self._links.allows(host, target[0]) and self._links.allows(target[0], host)):
            self._unanswered[number] = (host, partial(self.connect, host, address, on_connected, on_failed))

            def time_out() -> None:
                if self._unanswered.pop(number, None) is not None:
                    on_failed(f"no answer from {address}")

            self._schedule(CONNECT_TIMEOUT_NS, time_out)
            return

        def arrive() -> None:
            listener = self._listeners.get(address)
            if listener is None:
                self._schedule(latency, lambda: on_failed("connection refused"))
                return
            ours, theirs = self._new_pair(host, listener[0], number)
            listener[1](theirs)
            self._schedule(latency, lambda: on_connected(ours) if ours.is_open else on_failed("connection reset"))

        self._schedule(latency, arrive)

    def pair(self, host: str, other: str) -> tuple[SimSocket, SimSocket]:
        """Return both ends of a new connection, for a caller that simulates the handshake itself."""
        self._connections += 1
        return self._new_pair(host, other, self._connections)

    def _new_pair(self, host: str, other: str, number: int) -> tuple[SimSocket, SimSocket]:
        ours, theirs = self._new_socket(host, f"{number}>"), self._new_socket(other, f"{number}<")
        theirs.peer = ours
        ours.peer = theirs
        for sock in (ours, theirs):
            self._sockets.setdefault(sock.host, []).append(sock)
        return ours, theirs

    def _new_socket(self, host: str, name: str) -> SimSocket:
        return SimSocket(host, self._crash_counts.get(host, 0), name, _ignore, _ignore, self._rng.series("piece", name))

    def _draw_latency(self, *key: str | int) -> int:
        return self._delay(*self._rng.numbers(*key)[:2])

    def _delay(self, delay: int, late: int) -> int:
        return (
            LATENCY_MIN_NS
            + self._delay_ns * delay // UINT32_RANGE
            + (RETRANSMIT_NS if late < self._links.loss_threshold else 0)
        )

    # ------------------------------------------------------------------ bytes

    def write(self, sock: SimSocket, data: bytes) -> None:
        """Send *data* from *sock*, sometimes split into two segments."""
        sock.unread_bytes += len(data)
        delivery = self._draw_delivery(sock)
        if delivery[2] % 4 == 0 and len(data) > 1:
            at = 1 + delivery[3] % (len(data) - 1)
            self._send(sock, data[:at], delivery)
            self._send(sock, data[at:], self._draw_delivery(sock))
        else:
            self._send(sock, data, delivery)

    def close(self, sock: SimSocket) -> None:
        """Close *sock* cleanly: the peer receives all written data, and then the end of the stream."""
        if sock.is_open:
            sock.is_open = False
            self._sockets[sock.host].remove(sock)
            self._send(sock, None, self._draw_delivery(sock))

    def _draw_delivery(self, sock: SimSocket) -> tuple[int, ...]:
        """Return four random numbers that decide how the next segment is split and delayed.

        The generator yields 16 numbers at a time, which are enough for four segments.
        """
        offset = sock.segments_sent % 4 * 4
        if not offset:
            sock.pending_draws = sock.draw(sock.segments_sent // 4)
        sock.segments_sent += 1
        return sock.pending_draws[offset : offset + 4]

    def _send(self, sock: SimSocket, segment: bytes | None, delivery: tuple[int, ...]) -> None:
        now = self._clock()
        sock.next_arrival_at = max(now + self._delay(delivery[0], delivery[1]), sock.next_arrival_at + 1)
        self._schedule(sock.next_arrival_at - now, lambda: self._arrive(sock, segment))

    def _arrive(self, sock: SimSocket, segment: bytes | None) -> None:
        peer = _peer_of(sock)
        can_deliver = self._links.allows
        if sock.undelivered or sock.is_lingering or not can_deliver(sock.host, peer.host):
            sock.undelivered.append(segment)
            self._arm_user_timeout(sock)
            return
        if not can_deliver(peer.host, sock.host):
            self._arm_user_timeout(sock)  # The segment arrives, but its acknowledgement does not.
        if not peer.is_open:
            # The remote host no longer knows this connection.
            self._schedule(LATENCY_MIN_NS, lambda: self.fail(sock, "connection reset"))
        elif peer.is_reading:
            self._deliver(peer, segment)
        elif segment is None:
            peer.peer_closed = True
        else:
            peer.receive_buffer.append(segment)
            if sock.is_blocked:
                self._arm_user_timeout(sock)

    def _deliver(self, sock: SimSocket, segment: bytes | None) -> None:
        """Pass *segment* to the process that owns *sock*. If *segment* is None, close the socket instead."""
        if segment is None:
            self.fail(sock, "")
            return
        sender = _peer_of(sock)
        sender.unread_bytes -= len(segment)
        sock.on_data(segment)
        sender.on_drained()

    def pause_reading(self, sock: SimSocket) -> None:
        """Buffer the data that arrives at *sock* until ``resume_reading`` is called."""
        sock.is_reading = False

    def resume_reading(self, sock: SimSocket) -> None:
        """Deliver the buffered data of *sock* in one piece, and resume delivering new data as it arrives."""
        sock.is_reading = True
        if sock.receive_buffer and sock.is_open:
            data = b"".join(sock.receive_buffer)
            sock.receive_buffer.clear()
            self._deliver(sock, data)
        if sock.peer_closed and sock.is_reading:
            self.fail(sock, "")

    def _arm_user_timeout(self, sock: SimSocket) -> None:
        """Start the timeout that breaks the connection unless the data sent from *sock* is acknowledged in time."""
        if not sock.user_timeout_armed:
            sock.user_timeout_armed = True
            self._schedule(self._user_timeout_ns, lambda: self._on_user_timeout(sock))

    def _on_user_timeout(self, sock: SimSocket) -> None:
        sock.user_timeout_armed = False
        peer = _peer_of(sock)
        if sock.undelivered or not self._links.allows(peer.host, sock.host):
            self.fail(sock, "timed out: no acknowledgement")
        elif sock.is_blocked and not peer.is_reading and sock.is_open:
            self.fail(sock, "timed out: peer is not reading")
            self._schedule(LATENCY_MIN_NS, lambda: self.fail(peer, "connection reset"))

    def fail(self, sock: SimSocket, reason: str) -> None:
        """Close *sock*, and report *reason* to its process."""
        if sock.is_open:
            sock.is_open = False
            self._sockets[sock.host].remove(sock)
            sock.on_closed(reason)

    # ------------------------------------------------------------------ faults

    def reset_connections(self, host: str) -> list[str]:
        """Reset both ends of all connections of *host*, and return the hosts of those ends."""
        sockets = list(self._sockets.get(host, ()))
        for sock in sockets:
            self.fail(sock, "connection reset")
            self.fail(_peer_of(sock), "connection reset")
        return [end.host for sock in sockets for end in (sock, _peer_of(sock))]

    def retransmit_all(self) -> None:
        """Retransmit the undelivered segments of all connections in order, after a link has healed."""
        for sockets in list(self._sockets.values()):
            for sock in list(sockets):
                self._schedule_retransmit(sock)
                self._schedule_retransmit(_peer_of(sock))

    def retry_connects(self) -> None:
        """Repeat the unanswered connection attempts, as TCP retransmits a SYN. Call this when all faults end.

        Otherwise, links would stay down for longer than the time that a short run allows for recovery.
        """
        unanswered, self._unanswered = self._unanswered, {}
        for _, retry in unanswered.values():
            retry()

    def _schedule_retransmit(self, sock: SimSocket) -> None:
        if sock.undelivered and not sock.retransmit_scheduled:
            sock.retransmit_scheduled = True
            self._schedule(self._delay(*self._draw_delivery(sock)[:2]), lambda: self._retransmit(sock))

    def _retransmit(self, sock: SimSocket) -> None:
        """Deliver the undelivered segments of *sock*, ahead of any data that was sent later."""
        sock.retransmit_scheduled = False
        if sock.is_lingering or not self._links.allows(sock.host, _peer_of(sock).host):
            return  # Retry when a link heals.
        undelivered, sock.undelivered = sock.undelivered, deque()
        for segment in undelivered:
            self._arrive(sock, segment)

    def crash_host(self, host: str, *, noticed: bool) -> None:
        """Crash the process on *host*.

        If *noticed* is true, the host resets the process's connections. Otherwise the peers get no signal.
        """
        self._crash_counts[host] = self._crash_counts.get(host, 0) + 1
        self._listeners = {address: target for address, target in self._listeners.items() if target[0] != host}
        self._unanswered = {number: attempt for number, attempt in self._unanswered.items() if attempt[0] != host}
        for sock in self._sockets.pop(host, []):
            sock.is_open = False
            if noticed:
                self._schedule(
                    self._draw_latency("reset", sock.name), partial(self.fail, _peer_of(sock), "connection reset")
                )
            else:
                sock.is_lingering = True
                self._schedule(
                    self._rng.between(0, LINGER_NS, "lingers", sock.name), partial(self._stop_lingering, sock)
                )

    def _stop_lingering(self, sock: SimSocket) -> None:
        sock.is_lingering = False
        self._schedule_retransmit(sock)


def _peer_of(sock: SimSocket) -> SimSocket:
    assert sock.peer is not None
    return sock.peer


def _ignore(_: object) -> None:
    """Do nothing. This is the default socket callback."""
