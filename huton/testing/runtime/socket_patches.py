"""Replacements that lead the standard library's name lookups, socket constructor and polling to simulated sockets.

asyncio has no socket factory, and libraries such as aiohttp and hypercorn create the sockets that they pass to a loop.
The constructor therefore returns a simulated socket in a running loop, and asyncio's own transports work unchanged.
"""

from __future__ import annotations

import asyncio
import os
import select
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

from huton._runtime.backend.simulation_hook import simulated_process
from huton.testing.runtime.cooperative_thread import NotSimulated
from huton.testing.runtime.network import ANY, LOOPBACK, is_address, is_loopback
from huton.testing.runtime.real_connections import check_descriptor
from huton.testing.runtime.sockets import FIRST_FILENO, ProcessSockets, SimulatedSocket


def own_sockets() -> ProcessSockets:
    """Return the sockets of the calling process."""
    sockets: ProcessSockets | None = getattr(simulated_process.get(), "sockets", None)
    if sockets is None:
        raise NotSimulated("a task with an empty context uses a socket: let it inherit its context")
    return sockets


def find_socket(file: Any) -> SimulatedSocket | None:
    """Return the simulated socket for a descriptor or a file object, or None if it is a real one."""
    fileno = file if isinstance(file, int) else file.fileno()
    return own_sockets().open.get(fileno) if fileno >= FIRST_FILENO else None


def _is_in_event_loop() -> bool:
    for find in (asyncio.get_running_loop, trio.lowlevel.current_task):
        with suppress(RuntimeError):
            find()
            return True
    return False


def new_socket(real: Callable[..., object], cls: type, /, *args: Any, **kwargs: Any) -> object:
    """Replace ``socket.socket.__new__``. The audit hook refuses to initialize a real socket for user code."""
    given = dict(zip(("family", "type", "proto", "fileno"), args, strict=False), **kwargs)
    if cls is not socket.socket or given.get("fileno") is not None or not _is_in_event_loop():
        return real(cls)
    return own_sockets().create(given.get("family", -1), given.get("type", -1), given.get("proto", -1))


# ------------------------------------------------------------------ names


def getaddrinfo(  # noqa: PLR0917  # the standard signature
    host: bytes | str | None,
    port: bytes | str | int | None,
    family: int = 0,
    type: int = 0,
    proto: int = 0,
    flags: int = 0,
) -> list[Any]:
    name = os.fsdecode(host or (ANY if flags & socket.AI_PASSIVE else LOOPBACK))
    if family == socket.AF_INET6 or (flags & socket.AI_NUMERICHOST and not is_address(name)):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    if isinstance(port, bytes | str):
        port = int(port) if port.isdigit() else socket.getservbyname(os.fsdecode(port))
    type = type or socket.SOCK_STREAM
    proto = socket.IPPROTO_TCP if type == socket.SOCK_STREAM else proto
    return [(socket.AF_INET, type, proto, "", (_gethostbyname(name), port or 0))]


def getnameinfo(address: Any, flags: int) -> tuple[str, str]:
    return (None if flags & socket.NI_NUMERICHOST else _name_of(address[0])) or address[0], str(address[1])


def _gethostbyname(name: str) -> str:
    return own_sockets().table.network.resolve(name)


def _host_entry(host: str) -> tuple[str, list[str], list[str]]:
    if (address := own_sockets().table.network.find_address(host)) is None:
        # ``getfqdn`` accepts any name, and catches only OSError.
        raise socket.gaierror(socket.EAI_NONAME, f"the simulation has no host {host!r}")
    return _name_of(address) or address, [], [address]


def _name_of(address: str) -> str | None:
    return "localhost" if is_loopback(address) else own_sockets().table.network.host_at(address)


# ------------------------------------------------------------------ polling, with which pools check idle connections


def _check_no_wait(timeout: float | None) -> None:
    if timeout != 0:
        raise NotSimulated(f"{own_sockets().program} blocks on a socket in select or poll: wait in the event loop")


def _select(real: Any, read: Iterable[Any], write: Iterable[Any], other: Any, timeout: float | None = None) -> Any:
    read, write = list(read), list(write)
    for file in read + write:
        check_descriptor(file)
    if not any(map(find_socket, read + write)):
        return real(read, write, other, timeout)
    _check_no_wait(timeout)
    readable = [file for file in read if (sock := find_socket(file)) and sock.is_readable()]
    return readable, [file for file in write if (sock := find_socket(file)) and sock.is_writable()], []


class _Poll:
    """Like the result of ``select.poll()``, for both real and simulated descriptors."""

    def __init__(self, real: Any) -> None:
        self._real = real()
        self._masks: dict[SimulatedSocket, int] = {}

    def register(self, file: Any, *mask: int) -> None:
        if (sock := find_socket(file)) is None:
            check_descriptor(file)
            self._real.register(file, *mask)
        else:
            self._masks[sock] = mask[0] if mask else select.POLLIN | select.POLLOUT

    modify = register

    def unregister(self, file: Any) -> None:
        if (sock := find_socket(file)) is None:
            self._real.unregister(file)
        else:
            del self._masks[sock]

    def poll(self, timeout: float | None = None) -> list[tuple[int, int]]:
        if self._masks:
            _check_no_wait(timeout)
        ready = [
            (sock.fileno(), events)
            for sock, mask in self._masks.items()
            if (events := mask & (select.POLLIN * sock.is_readable() | select.POLLOUT * sock.is_writable()))
        ]
        return [*ready, *self._real.poll(timeout)]


SOCKET_FUNCTIONS: Final[dict[Any, Callable[..., Any]]] = {
    socket.getaddrinfo: getaddrinfo,
    socket.getnameinfo: getnameinfo,
    socket.gethostbyname: _gethostbyname,
    socket.gethostbyname_ex: _host_entry,
    socket.gethostbyaddr: _host_entry,
    socket.has_dualstack_ipv6: lambda: False,
    select.select: partial(_select, select.select),
    **({select.poll: partial(_Poll, select.poll)} if hasattr(select, "poll") else {}),
}
