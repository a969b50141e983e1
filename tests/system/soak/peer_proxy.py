"""A TCP proxy between the members that can close their connections or silently block them.

Each member advertises a proxy address, and the proxy forwards connections to its real address. The first frame
identifies the dialling member. Each direction of a connection has its own thread.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import attrs

from huton._runtime.node.system import USER_TIMEOUT_MS
from huton.config import Address
from huton.core.wire.frames import FrameReader
from huton.core.wire.handshake import Hello, decode_handshake, member_name
from huton.errors import RemoteError

__all__ = ["Links", "Pair"]

CHUNK: Final = 1 << 18
HELLO_TIMEOUT_S: Final = 10.0
"""How long a dialling member may take to send its first frame, in seconds."""

TCP_USER_TIMEOUT_S: Final = USER_TIMEOUT_MS / 1000
"""When to close a blocked connection. The kernel's timeout never fires, because the proxy acknowledges all data."""

Pair = frozenset[str]
"""Two members, by name."""


@attrs.define
class Link:
    """All connections between two members.

    Attributes:
        flows: cleared while traffic is blocked.
        broken: whether new connections are refused.
        sockets: both ends of each connection.
    """

    flows: threading.Event = attrs.field(factory=threading.Event)
    broken: bool = False
    sockets: set[socket.socket] = attrs.field(factory=set)


class Links:
    """The proxy for all traffic between members.

    Attributes:
        cut: the pairs that cannot reach each other right now.
        silenced: whether any link is blocked silently.
    """

    def __init__(self) -> None:
        self.cut: set[Pair] = set()
        self.silenced = False
        self._links: dict[Pair, Link] = {}
        self._listeners: dict[str, socket.socket] = {}
        self._lock = threading.Lock()

    # ------------------------------------------------------------------ listeners

    def open(self, name: str, proxy_address: Address, member: Address) -> None:
        """Forward connections from *proxy_address* to *member*."""
        listener = socket.create_server((proxy_address.host, proxy_address.port), backlog=64)
        self._listeners[name] = listener
        threading.Thread(target=self._accept, args=(listener, name, member), daemon=True).start()

    def close_listener(self, name: str) -> None:
        """Refuse connections to a member whose process has exited, as the kernel would."""
        if name in self._listeners:
            _shutdown(self._listeners.pop(name))

    def close(self) -> None:
        """Close all connections and listeners."""
        for name in list(self._listeners):
            self.close_listener(name)
        with self._lock:
            for link in self._links.values():
                link.broken = True
                link.flows.set()
                _shutdown(*link.sockets)

    # ------------------------------------------------------------------ faults

    @contextmanager
    def broken(self, *pairs: Pair) -> Iterator[None]:
        """Close the connections of *pairs*, and refuse new ones during the block."""
        links = [self._link(pair) for pair in pairs]
        self.cut.update(pairs)
        try:
            for link in links:
                link.broken = True
            self.interrupt(*pairs)
            yield
        finally:
            for link in links:
                link.broken = False
            self.cut.difference_update(pairs)

    @contextmanager
    def silent(self, *pairs: Pair) -> Iterator[None]:
        """Silently block the traffic between *pairs* during the block."""
        links = [self._link(pair) for pair in pairs]
        self.cut.update(pairs)
        self.silenced = True
        try:
            for link in links:
                link.flows.clear()
            yield
        finally:
            for link in links:
                link.flows.set()
            self.silenced = False
            self.cut.difference_update(pairs)

    def interrupt(self, *pairs: Pair) -> None:
        """Close the connections of *pairs*. The members may reconnect at once."""
        for pair in pairs:
            link = self._link(pair)
            with self._lock:
                _shutdown(*link.sockets)

    def _link(self, pair: Pair) -> Link:
        with self._lock:
            if pair not in self._links:
                self._links[pair] = Link()
                self._links[pair].flows.set()
            return self._links[pair]

    # ------------------------------------------------------------------ connections

    def _accept(self, listener: socket.socket, name: str, member: Address) -> None:
        while True:
            try:
                dialler, _ = listener.accept()
            except OSError:
                listener.close()
                return
            threading.Thread(target=self._serve, args=(dialler, name, member), daemon=True).start()

    def _serve(self, dialler: socket.socket, name: str, member: Address) -> None:
        """Forward one connection until it closes."""
        with dialler:
            try:
                dialler.settimeout(HELLO_TIMEOUT_S)
                sender, first = _first_frame(dialler)
                dialler.settimeout(None)
            except OSError, RemoteError:
                return
            link = self._link(frozenset((sender, name)))
            if not link.flows.wait(TCP_USER_TIMEOUT_S) or link.broken:
                return
            try:
                listener = socket.create_connection((member.host, member.port))
            except OSError:
                return
            with listener:
                for end in (dialler, listener):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with self._lock:
                    if link.broken:
                        return
                    link.sockets |= {dialler, listener}
                back = threading.Thread(target=_forward, args=(listener, dialler, link), daemon=True)
                back.start()
                _forward(dialler, listener, link, first)
                back.join()
                with self._lock:
                    link.sockets -= {dialler, listener}


def _first_frame(dialler: socket.socket) -> tuple[str, bytes]:
    """Return the name of the dialling member, and all bytes received from it so far."""
    reader, received = FrameReader(), b""
    while (frame := reader.next_frame()) is None:
        data = dialler.recv(CHUNK)
        if not data:
            raise ConnectionResetError("the connection closed before the first frame")
        received += data
        reader.feed(data)
    hello = decode_handshake(frame.payload)
    assert isinstance(hello, Hello)
    return member_name(hello.node), received


def _forward(source: socket.socket, sink: socket.socket, link: Link, data: bytes = b"") -> None:
    try:
        while data or (data := source.recv(CHUNK)):
            if not link.flows.wait(TCP_USER_TIMEOUT_S):
                raise TimeoutError
            sink.sendall(data)
            data = b""
        sink.shutdown(socket.SHUT_WR)
    except OSError:
        _shutdown(source, sink)


def _shutdown(*sockets: socket.socket) -> None:
    """Shut down *sockets* in both directions, which wakes the threads that are blocked on them."""
    for one in sockets:
        with suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)
