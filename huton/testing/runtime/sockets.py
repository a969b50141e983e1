"""Non-blocking TCP sockets for simulated programs, with the methods of ``socket.socket``.

The simulator's streams carry the bytes, and delay and split them. This module adds the rest of the kernel's work:
ports, the handshake, buffers, half-close and resets. It sends TCP's FIN as an empty segment, and RST by closing the
stream, so that neither overtakes data.
"""

from __future__ import annotations

import errno
import os
import socket
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from typing import Any, Final, Self

import attrs

from huton.sim.options import SECOND
from huton.sim.tcp.streams import SimSocket
from huton.testing.runtime.cooperative_thread import NotSimulated, current
from huton.testing.runtime.network import ANY, LOOPBACK, TEST_HOST, Network, is_loopback

Address = tuple[str, int]

WINDOW_BYTES: Final = 256 << 10
"""A sender waits once its peer has about this many bytes left to read."""

SEGMENT_BYTES_MAX: Final = 64 << 10

CONNECT_ATTEMPTS: Final = 127
"""An unanswered handshake is repeated once a second, and times out after as many seconds as on Linux."""

FIRST_FILENO: Final = 1 << 30
"""The descriptors are far above the real ones, so a system call that gets one fails."""

EPHEMERAL_PORTS: Final = range(32768, 61000)


class ConnectionObserver:
    """Sees what the programs do with both ends of one connection. Each method may let a fault start."""

    def on_connect(self, sock: SimulatedSocket) -> None:
        """*sock* is about to connect."""

    def on_connected(self, code: int, hint: str) -> None:
        """The handshake has ended with the error *code*, or 0."""

    def on_send(self, sock: SimulatedSocket, data: bytes) -> None:
        """*sock* is about to send *data*."""

    def on_receive(self, sock: SimulatedSocket, data: bytes) -> None:
        """*sock* is about to return *data*, which is empty at the end of the stream."""

    def on_end(self, sock: SimulatedSocket, error: OSError | None) -> None:
        """*sock* is about to raise *error*, or else to be closed by its program."""


@attrs.define(eq=False)
class SocketTable:
    """The bound sockets of one run, by host and port, and the clients whose data is ``delayed``."""

    network: Network
    new_observer: Callable[[], ConnectionObserver] = ConnectionObserver
    bound: dict[tuple[str, int], list[SimulatedSocket]] = attrs.Factory(dict)
    delayed: list[SimulatedSocket] = attrs.Factory(list)
    numbers: count[int] = attrs.Factory(count)

    def free_port(self, host: str) -> int:
        for _ in EPHEMERAL_PORTS:
            port = EPHEMERAL_PORTS[next(self.numbers) % len(EPHEMERAL_PORTS)]
            if not self.bound.get((host, port)):
                return port
        raise _error(errno.EADDRNOTAVAIL)


@attrs.define(eq=False)
class ProcessSockets:
    """The open sockets of one simulated process, by descriptor."""

    table: SocketTable
    host: str
    program: str
    open: dict[int, SimulatedSocket] = attrs.Factory(dict)
    is_used: bool = False

    def create(self, family: int, type: int, proto: int) -> SimulatedSocket:
        type &= ~getattr(socket, "SOCK_NONBLOCK", 0) if type > 0 else -1
        if family not in (-1, socket.AF_INET) or type not in (-1, socket.SOCK_STREAM):
            kind = "UDP" if type == socket.SOCK_DGRAM else "IPv6" if family == socket.AF_INET6 else "Unix or raw"
            raise NotSimulated(f"{self.program} uses a socket ({kind}), but only TCP over IPv4 is simulated")
        self.is_used = True
        return SimulatedSocket(self, max(proto, 0))

    def release(self) -> None:
        """End all connections, as the kernel does when a process exits."""
        for sock in list(self.open.values()):
            sock.release()


class SimulatedSocket:
    """A TCP socket. An operation that would block raises ``BlockingIOError``.

    Attributes:
        on_change: called, in any thread, when the socket may have become readable or writable.
        is_dropped: whether the network has forgotten the connection. Each end learns that only if it sends.
    """

    family: Final = socket.AF_INET
    type: Final = socket.SOCK_STREAM

    def __init__(self, owner: ProcessSockets, proto: int) -> None:
        self.owner: Final = owner
        self.proto: Final = proto
        self.host = owner.host
        self.peer_host = ""
        self.peer_address: Address = (ANY, 0)
        self.on_change: Callable[[], object] = lambda: None
        self.is_dropped = self.has_sent_eof = False
        self._table = owner.table
        self._network = owner.table.network
        self._fileno = FIRST_FILENO + next(owner.table.numbers)
        self._address: Address = (ANY, 0)
        self._options: dict[tuple[int, int], Any] = {}
        self._timeout: float | None = None
        self._observer = ConnectionObserver()
        self._backlog = 0
        self._unaccepted: deque[SimulatedSocket] = deque()
        self._stream: SimSocket | None = None
        self._peer = self
        self._received = bytearray()
        self._held: deque[bytes] | None = None
        self._window = WINDOW_BYTES
        self._freed_bytes = 0
        self._error = 0
        self._is_connecting = self._is_at_eof = self._is_broken = self._is_released = False
        owner.open[self._fileno] = self

    def __repr__(self) -> str:
        return f"<simulated socket of {self.owner.program}, laddr={self._address}, raddr={self.peer_address}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self.close()

    # ------------------------------------------------------------------ state and options

    def is_readable(self) -> bool:
        return bool(self._received or self._unaccepted or self._is_at_eof or self._is_broken)

    def is_writable(self) -> bool:
        return self._is_broken or (not self._is_connecting and self._window > 0)

    def fileno(self) -> int:
        return self._fileno

    def getsockname(self) -> Address:
        self._check_open()
        return self._address

    def getpeername(self) -> Address:
        self._check_open()
        if self._stream is None:
            raise _error(errno.ENOTCONN)
        return self.peer_address

    def setsockopt(self, level: int, option: int, value: Any, length: int | None = None) -> None:
        """Store an option. Only ``SO_REUSEPORT`` and a zero ``SO_LINGER`` have an effect."""
        self._options[level, option] = value

    def getsockopt(self, level: int, option: int, length: int | None = None) -> Any:
        if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR):
            code, self._error = self._error, 0
            return code
        fixed = {
            socket.SO_ACCEPTCONN: int(self._backlog > 0),
            socket.SO_TYPE: self.type,
            socket.SO_SNDBUF: WINDOW_BYTES,
            socket.SO_RCVBUF: WINDOW_BYTES,
        }
        return self._options.get((level, option), fixed.get(option, 0) if level == socket.SOL_SOCKET else 0)

    def setblocking(self, flag: bool) -> None:
        self._timeout = None if flag else 0.0

    def getblocking(self) -> bool:
        return self._timeout != 0

    def settimeout(self, seconds: float | None) -> None:
        self._timeout = seconds

    def gettimeout(self) -> float | None:
        return self._timeout

    def set_inheritable(self, flag: bool) -> None:
        """Do nothing: simulated programs have no child processes."""

    def get_inheritable(self) -> bool:
        return False

    def _check_open(self) -> None:
        if self._fileno < 0:
            raise _error(errno.EBADF)

    def _check_usable(self) -> None:
        self._check_open()
        if self.getblocking():
            raise NotSimulated(
                f"{self.owner.program} uses a socket in blocking mode, which the simulation does not support: "
                "use a client or server for asyncio or trio"
            )

    # ------------------------------------------------------------------ making connections

    def bind(self, address: Address) -> None:
        self._check_open()
        ip, port = self._resolve(address)
        if self._address[1]:
            raise _error(errno.EINVAL)
        if ip not in (ANY, self._network.addresses[self.host]) and not is_loopback(ip):
            raise _error(errno.EADDRNOTAVAIL)
        port = port or self._table.free_port(self.host)
        others = self._table.bound.setdefault((self.host, port), [])
        reuse = (socket.SOL_SOCKET, getattr(socket, "SO_REUSEPORT", -1))
        for other in others:
            is_shared = self.getsockopt(*reuse) and other.getsockopt(*reuse)
            if not is_shared and (ip == ANY or other._address[0] in (ip, ANY)):
                raise _error(errno.EADDRINUSE)
        others.append(self)
        self._address = ip, port

    def _resolve(self, address: Address) -> Address:
        if not 0 <= address[1] <= 65535:
            raise OverflowError("port must be 0-65535")
        return self._network.resolve(os.fsdecode(address[0]) or ANY), address[1]

    def listen(self, backlog: int = 128) -> None:
        """Start listening. While more than *backlog* connections wait for ``accept``, handshakes get no answer."""
        self._check_open()
        if self._stream is not None:
            raise _error(errno.EINVAL)
        if not self._address[1]:
            self.bind((ANY, 0))
        self._backlog = max(backlog, 0) + 1

    def accept(self) -> tuple[SimulatedSocket, Address]:
        self._check_usable()
        if not self._unaccepted:
            raise _error(errno.EAGAIN if self._backlog else errno.EINVAL)
        sock = self._unaccepted.popleft()
        return sock, sock.peer_address

    def connect(self, address: Address) -> None:
        self._check_usable()
        if self.peer_host:
            raise _error(errno.EALREADY if self._is_connecting else errno.EISCONN)
        ip, port = self._resolve(address)
        ip = LOOPBACK if ip == ANY else ip
        if (host := self.host if is_loopback(ip) else self._network.host_at(ip)) is None:
            raise self._network.unknown_host(ip)
        if not self._address[1]:
            self.bind((ANY, 0))
        self._address = LOOPBACK if is_loopback(ip) else self._network.addresses[self.host], self._address[1]
        self.peer_host, self.peer_address, self._is_connecting = host, (ip, port), True
        if not _is_unwinding():
            self._observer = self._table.new_observer()
            self._observer.on_connect(self)
            self._network.after_latency(partial(self._handshake, CONNECT_ATTEMPTS))
        raise BlockingIOError(errno.EINPROGRESS, "Operation now in progress")

    def connect_ex(self, address: Address) -> int | None:
        try:
            self.connect(address)
        except OSError as error:
            return error.errno
        return 0

    def _handshake(self, attempts: int) -> None:
        if self._is_released:
            return
        network, (ip, port) = self._network, self.peer_address
        on_port = [sock for sock in self._table.bound.get((self.peer_host, port), ()) if sock._backlog]
        # The test reaches every port, as if it were forwarded, and it does not matter where a fake listens.
        is_forwarded = self.host == TEST_HOST or self.peer_host not in network.world.members
        listeners = [sock for sock in on_port if is_forwarded or sock._address[0] in (ip, ANY)]
        free = [sock for sock in listeners if len(sock._unaccepted) < sock._backlog]
        is_reachable = network.allows(self.host, self.peer_host) and network.allows(self.peer_host, self.host)
        if is_reachable and free:
            network.world.rng.choice(free, "listener", self._fileno)._admit(self)
            network.after_latency(partial(self._end_handshake, 0))
        elif is_reachable and not listeners:
            hint = f"the server listens only on {on_port[0]._address[0]}" if on_port else ""
            network.after_latency(partial(self._end_handshake, errno.ECONNREFUSED, hint))
        elif attempts:
            network.world.call_later(SECOND, partial(self._handshake, attempts - 1))
        else:
            self._end_handshake(errno.ETIMEDOUT)

    def _admit(self, client: SimulatedSocket) -> None:
        server = SimulatedSocket(self.owner, self.proto)
        server.peer_host, server.peer_address, server._address = client.host, client._address, client.peer_address
        server._observer, server._peer, client._peer = client._observer, client, server
        for sock, stream in zip((client, server), self._network.streams.pair(client.host, self.host), strict=True):
            sock._stream, stream.on_data, stream.on_closed = stream, sock._on_segment, sock._on_stream_closed
            self._network.endpoints[sock] = None
        self._unaccepted.append(server)
        self.on_change()

    def _end_handshake(self, code: int, hint: str = "") -> None:
        if self._is_connecting:
            self._is_connecting = False
            self._observer.on_connected(code, hint)
            if code:
                self.fail(code)
            self.on_change()

    # ------------------------------------------------------------------ bytes

    def send(self, data: Any, flags: int = 0) -> int:
        if _is_unwinding():
            return memoryview(data).nbytes
        stream = self._connected_stream()
        segment = bytes(memoryview(data).cast("B")[: min(self._window, SEGMENT_BYTES_MAX)])
        if segment and not (self._is_broken or self.has_sent_eof):
            self._observer.on_send(self, segment)
        elif self._is_broken or self.has_sent_eof:
            raise self._take_error()
        elif not self._window:
            raise _error(errno.EAGAIN)
        # A fault that the observer has just started loses the segment on its way.
        if segment and not self._is_broken:
            self._window -= len(segment)
            self._network.streams.write(stream, segment)
        return len(segment)

    def sendall(self, data: Any, flags: int = 0) -> None:
        rest = memoryview(data).cast("B")
        while rest:
            rest = rest[self.send(rest, flags) :]

    def sendmsg(self, buffers: Iterable[Any]) -> int:
        data = bytearray()
        for buffer in buffers:
            data += memoryview(buffer).cast("B")[: SEGMENT_BYTES_MAX - len(data)]
        return self.send(data)

    def recv(self, size: int, flags: int = 0) -> bytes:
        if size < 0:
            raise ValueError("negative buffersize in recv")
        if _is_unwinding() or not size:
            return b""
        self._connected_stream()
        if not self.is_readable():
            raise _error(errno.EAGAIN)
        if self._error and not (self._received or self._is_at_eof):
            raise self._take_error()
        data = bytes(self._received[:size])
        if not flags & socket.MSG_PEEK:
            del self._received[:size]
            self._open_window(len(data))
            self._observer.on_receive(self, data)
        return data

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, None]:
        return self.recv(size, flags), None

    def _open_window(self, size: int) -> None:
        """Give read bytes back to the sender in whole segments, which avoids TCP's silly window syndrome."""
        segments, self._freed_bytes = divmod(self._freed_bytes + size, SEGMENT_BYTES_MAX)
        if segments and not self._peer._window:
            self._peer.on_change()
        self._peer._window += segments * SEGMENT_BYTES_MAX

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer).cast("B")
        data = self.recv(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def _connected_stream(self) -> SimSocket:
        self._check_usable()
        if self._stream is None:
            raise _error(errno.EAGAIN if self._is_connecting else errno.ENOTCONN)
        return self._stream

    def _take_error(self) -> OSError:
        error, self._error = _error(self._error or errno.EPIPE), 0
        self._observer.on_end(self, error)
        return error

    def delay(self, duration_ns: int) -> None:
        """Keep the data that this end sends from its peer, until *duration_ns* has passed or ``end_delay``."""
        if self._stream is not None and self._peer._held is None:
            held = self._peer._held = deque()
            self._table.delayed.append(self)
            self._network.world.call_later(duration_ns, lambda: self.end_delay() if self._peer._held is held else None)

    def end_delay(self) -> None:
        if self in self._table.delayed:
            self._table.delayed.remove(self)
            self._network.world.call_later(0, self._peer._take_held)

    def _take_held(self) -> None:
        """Pass on one segment at a time, so that the server can act on a request before it sees the stream end."""
        if self._held and not self._is_broken:
            self._take_segment(self._held.popleft())
            self._network.world.call_later(1, self._take_held)
        else:
            self._held = None

    def _on_segment(self, data: bytes) -> None:
        if self._held is None:
            self._take_segment(data)
        else:
            self._held.append(data)

    def _take_segment(self, data: bytes) -> None:
        if self.is_dropped:
            self._peer.fail(errno.ECONNRESET)
        elif self._is_released and data:
            self._reset_peer()
        else:
            self._received += data
            self._is_at_eof |= not data
            self.on_change()

    # ------------------------------------------------------------------ ending connections

    def shutdown(self, how: int) -> None:
        self._check_open()
        if self._stream is None:
            raise _error(errno.ENOTCONN)
        if how != socket.SHUT_RD:
            self._send_eof()
        if how != socket.SHUT_WR:
            self._is_at_eof = True
            self.on_change()

    def close(self) -> None:
        if self.owner.open.pop(self._fileno, None) is not None:
            self._fileno = -1
            if not (self._is_released or _is_unwinding()):
                self._observer.on_end(self, None)
            self.release()

    def release(self) -> None:
        """Give up the port and the connection. The descriptor stays valid while a killed program unwinds."""
        if self._is_released:
            return
        self._is_released = True
        if self in (bound := self._table.bound.get((self.host, self._address[1]), [])):
            bound.remove(self)
        while self._unaccepted:
            self._unaccepted[0]._reset_peer()
            self._unaccepted.popleft().close()
        linger = self._options.get((socket.SOL_SOCKET, socket.SO_LINGER), b"")
        if self._received or (any(linger) and not any(linger[len(linger) // 2 :])):
            self._reset_peer()
        self._send_eof()
        if self._stream is not None and self._peer._is_released:
            self.fail(errno.EBADF)
            self._peer.fail(errno.EBADF)

    def _send_eof(self) -> None:
        if self._stream is not None and self._stream.is_open and not self.has_sent_eof:
            self._network.streams.write(self._stream, b"")
        self.has_sent_eof = True

    def _reset_peer(self) -> None:
        if self._stream is not None:
            self._network.streams.close(self._stream)

    def _on_stream_closed(self, reason: str) -> None:
        self.fail(errno.ETIMEDOUT if reason.startswith("timed out") else errno.ECONNRESET)

    def fail(self, code: int) -> None:
        """Break this end with the error *code*, without telling the peer. Unsent data is lost."""
        if not self._is_broken:
            self._is_broken, self._error = True, code
            self._network.endpoints.pop(self, None)
            if self._stream is not None:
                self._stream.undelivered.clear()
                self._stream.is_lingering = True  # Segments in flight must not arrive after the gap.
                self._network.streams.fail(self._stream, "")
            self._end_handshake(code)
            self.on_change()


def _error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


def _is_unwinding() -> bool:
    """Return whether the caller is the cleanup code of a killed program, which must neither wait nor have an effect."""
    return current.thread is not None and current.thread.terminating
