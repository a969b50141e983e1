"""The network methods of the simulated asyncio loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final

from huton.testing.runtime.cooperative_thread import current
from huton.testing.runtime.futures import WatchedLoop
from huton.testing.runtime.socket_patches import getaddrinfo

is_serving: Final = ContextVar("is_serving", default=False)
"""Whether the current task or callback descends from a connection that a server has accepted."""


class NetworkLoop(WatchedLoop):
    """An event loop that resolves simulated names, and closes its transports when it is closed.

    A killed program leaves its transports open, and each would cause a ``ResourceWarning`` in some later test.
    """

    def __init__(self, *args: Any) -> None:
        self._sockets_by_transport: dict[asyncio.Transport, Any] = {}
        super().__init__(*args)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> list[Any]:
        await asyncio.sleep(0)
        return getaddrinfo(host, port, **options)

    async def create_connection(self, *args: Any, **kwargs: Any) -> Any:
        transport, protocol = await super().create_connection(*args, **kwargs)
        self._track(transport)
        return transport, protocol

    async def connect_accepted_socket(self, *args: Any, **kwargs: Any) -> Any:
        transport, protocol = await super().connect_accepted_socket(*args, **kwargs)
        self._track(transport)
        return transport, protocol

    async def create_server(self, protocol_factory: Any, *args: Any, **kwargs: Any) -> Any:
        def create_protocol() -> _Handover:
            is_serving.set(True)  # asyncio sets up each connection in a task of its own.
            return _Handover(protocol_factory(), self._track)

        return await super().create_server(create_protocol, *args, **kwargs)

    def _track(self, transport: asyncio.Transport) -> None:
        self._sockets_by_transport[transport] = transport.get_extra_info("socket")

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Do not log the failures of a killed program's connections, which a real process would not live to see."""
        is_expected = "transport" in context or isinstance(context.get("exception"), asyncio.CancelledError)
        if not (is_expected and current.thread is not None and current.thread.terminating):
            super().default_exception_handler(context)

    def close(self) -> None:
        left_open = [each for each, sock in self._sockets_by_transport.items() if sock and sock.fileno() >= 0]
        try:
            if left_open and not (self.is_running() or self.is_closed()):
                for transport in left_open:
                    with suppress(AttributeError):  # Raised by a TLS transport that was closed twice.
                        transport.abort()
                self.run_until_complete(asyncio.sleep(0))
        finally:
            super().close()


class _Handover(asyncio.Protocol):
    """Reports the transport of an accepted connection, and then hands it over to the server's own protocol."""

    def __init__(self, protocol: asyncio.BaseProtocol, report: Callable[[asyncio.Transport], None]) -> None:
        self._protocol = protocol
        self._report = report

    def connection_made(self, transport: Any) -> None:
        self._report(transport)
        transport.set_protocol(self._protocol)
        self._protocol.connection_made(transport)
