"""Simulated sockets and name lookups for trio, through its hooks for a virtual network."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any, Self

import trio

from huton.testing.runtime.asyncio_sockets import is_serving
from huton.testing.runtime.cooperative_thread import CooperativeThread
from huton.testing.runtime.socket_patches import getaddrinfo, getnameinfo, own_sockets
from huton.testing.runtime.sockets import Address, SimulatedSocket


def use_simulated_network(thread: CooperativeThread) -> None:
    """Install the hooks in the trio run of *thread*, which is the calling thread."""
    hooks = _Hooks(thread)
    trio.socket.set_custom_socket_factory(hooks)
    trio.socket.set_custom_hostname_resolver(hooks)


def from_stdlib_socket(real: Callable[[Any], object], thread: CooperativeThread, sock: object) -> object:
    """Replace trio's function of this name, which does not use the socket factory."""
    return _TrioSocket(sock, thread) if isinstance(sock, SimulatedSocket) else real(sock)


class _Hooks(trio.abc.SocketFactory, trio.abc.HostnameResolver):
    def __init__(self, thread: CooperativeThread) -> None:
        self._thread = thread

    def socket(self, family: int = -1, type: int = -1, proto: int = 0) -> _TrioSocket:
        return _TrioSocket(own_sockets().create(family, type, proto), self._thread)

    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> list[Any]:
        await trio.lowlevel.checkpoint()
        return getaddrinfo(*args, **kwargs)

    async def getnameinfo(self, sockaddr: Any, flags: int) -> tuple[str, str]:
        await trio.lowlevel.checkpoint()
        return getnameinfo(sockaddr, flags)


def _delegate(name: str) -> Any:
    return property(attrgetter(f"_inner.{name}"))


class _TrioSocket(trio.socket.SocketType):
    family = _delegate("family")
    type = _delegate("type")
    proto = _delegate("proto")
    fileno = _delegate("fileno")
    getsockname = _delegate("getsockname")
    getpeername = _delegate("getpeername")
    getsockopt = _delegate("getsockopt")
    setsockopt = _delegate("setsockopt")
    listen = _delegate("listen")
    shutdown = _delegate("shutdown")
    is_readable = _delegate("is_readable")
    did_shutdown_SHUT_WR = _delegate("has_sent_eof")  # noqa: N815  # trio's name

    def __init__(self, inner: SimulatedSocket, thread: CooperativeThread) -> None:
        self._inner = inner
        self._thread = thread
        self._waiters: dict[Callable[[], bool], trio.Event] = {}
        inner.setblocking(False)
        inner.on_change = partial(thread.send, self._wake)

    def __repr__(self) -> str:
        return repr(self._inner)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self.close()

    def close(self) -> None:
        self._inner.close()
        self._wake()

    async def bind(self, address: Address) -> None:
        await trio.lowlevel.checkpoint()
        self._inner.bind(address)

    async def accept(self) -> tuple[_TrioSocket, Address]:
        inner, address = await self._retry(self._inner.is_readable, self._inner.accept)
        is_serving.set(True)  # The task that handles the connection inherits this.
        return _TrioSocket(inner, self._thread), address

    async def connect(self, address: Address) -> None:
        try:
            await trio.lowlevel.checkpoint()
            with suppress(BlockingIOError):
                self._inner.connect(address)
            await self.wait_writable()
        except trio.Cancelled:
            self.close()  # Like trio, because a handshake cannot be cancelled in any other way.
            raise
        if code := self._inner.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, f"Error connecting to {address!r}: {os.strerror(code)}")

    async def send(self, data: Any, flags: int = 0, /) -> int:
        return await self._retry(self._inner.is_writable, self._inner.send, data, flags)

    async def recv(self, size: int, flags: int = 0, /) -> bytes:
        return await self._retry(self._inner.is_readable, self._inner.recv, size, flags)

    async def recvfrom(self, size: int, flags: int = 0, /) -> tuple[bytes, None]:
        return await self.recv(size, flags), None

    async def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return await self._retry(self._inner.is_readable, self._inner.recv_into, buffer, nbytes, flags)

    async def wait_writable(self) -> None:
        await trio.lowlevel.checkpoint()
        await self._wait(self._inner.is_writable)

    async def _retry[T](self, is_ready: Callable[[], bool], operation: Callable[..., T], *args: object) -> T:
        await trio.lowlevel.checkpoint()
        while True:
            with suppress(BlockingIOError):
                return operation(*args)
            await self._wait(is_ready)

    async def _wait(self, is_ready: Callable[[], bool]) -> None:
        if is_ready in self._waiters:
            raise trio.BusyResourceError("another task is already waiting for this socket")
        while self.fileno() >= 0:
            if is_ready():
                return
            self._waiters[is_ready] = event = trio.Event()
            try:
                await event.wait()
            finally:
                del self._waiters[is_ready]
        raise trio.ClosedResourceError("another task closed this socket")

    def _wake(self) -> None:
        for event in self._waiters.values():
            event.set()
