"""The runtime's only access to the outside world: clock, randomness, network, storage and threads.

The node and its Redis and HTTP servers get all of these from one frozen ``Env`` that is passed down.
``huton._runtime.node.system.system_env`` builds the production ``Env``. The simulator builds its own ``Env``, and runs
the same server code on virtual time.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from pathlib import Path
from random import Random  # noqa: TID251  # only used as the type of Env.random
from typing import TYPE_CHECKING, Final, Protocol

import attrs
import trio

if TYPE_CHECKING:
    from huton.core.storage.interface import Storage


PAUSE_NS: Final = 5_000_000
"""How often a listener that has stopped accepting connections checks whether it may accept them again."""


class Clock(Protocol):
    """A monotonic clock in nanoseconds that keeps running while the machine is suspended (CLOCK_BOOTTIME)."""

    def now(self) -> int: ...

    def utc(self) -> int:
        """Return the wall-clock time in nanoseconds since the Unix epoch.

        It may jump in either direction, so no safety property may depend on it.
        """
        ...

    async def sleep_until(self, deadline_ns: int) -> None:
        """Return once ``now() >= deadline_ns``. Always yields to trio's scheduler."""
        ...


class PolledSocket(Protocol):
    """Non-blocking reads and writes directly on a connection's socket.

    This is a fast path. Errors and unusual cases are left to the trio stream that wraps the same socket.
    """

    def listen(self, on_readable: Callable[[], None] | None) -> None:
        """Set the callback that ``Poller.poll`` calls when the socket is readable; None removes it."""
        ...

    def receive(self, bytes_max: int) -> bytes | None:
        """Return the available data: b"" if the peer closed the connection, None if there is no data yet."""
        ...

    def send(self, data: bytes) -> int:
        """Send *data* without blocking; return the number of bytes sent, which is 0 if the connection broke."""
        ...

    def close(self) -> None:
        """Stop polling the socket. Call this before closing its stream."""
        ...


class Poller(Protocol):
    """Waits for many connections in one task."""

    def watch(self, stream: trio.abc.Stream) -> PolledSocket | None:
        """Return a ``PolledSocket`` for *stream*, or None if the stream cannot be polled and must be read by a task."""
        ...

    async def wait(self) -> None:
        """Wait until a watched socket may be readable."""
        ...

    def poll(self, wait_s: float = 0.0) -> bool:
        """Call the callback of each readable socket. If many sockets are readable, some are left for the next call.

        Args:
            wait_s: how long to block the event loop while no socket is readable.

        Returns:
            Whether any socket was readable.
        """
        ...

    def close(self) -> None:
        """Stop polling all sockets."""
        ...


class Network(Protocol):
    """A TCP network, real or simulated."""

    def poller(self) -> Poller:
        """Return a new poller for the connections of one node."""
        ...

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        """Return listeners that are bound to *host* and *port*. Port 0 picks a free port.

        Raises:
            OSError: the address can't be bound.
        """
        ...

    def bound_port(self, listener: trio.abc.Listener[trio.abc.Stream]) -> int:
        """Return the port that *listener*, which came from ``listen``, is bound to."""
        ...

    def peer_host(self, stream: trio.abc.Stream) -> str:
        """Return the remote host of an accepted *stream*, which may be wrapped in TLS.

        The result has no port, and is meant for log messages.
        """
        ...

    def addresses(self, stream: trio.abc.Stream) -> tuple[str, str]:
        """Return the remote and the local ``host:port`` of a plain or TLS *stream*; empty if it is disconnected."""
        ...

    def disconnect(self, stream: trio.abc.Stream) -> None:
        """End the connection of a plain or TLS *stream*. To the tasks that use it, the other side has closed it."""
        ...

    def set_send_timeout(self, stream: trio.abc.Stream, seconds: float) -> None:
        """Set the send timeout of the outgoing *stream*, which may be a plain or a TLS stream.

        The connection is dropped if the peer reads nothing for that long. The default timeout is short, because a
        member that does not read its messages is of no use.
        """
        ...

    async def resolve(self, host: str) -> list[str]:
        """Return the IP addresses of *host* in sorted order, or [] if the lookup fails."""
        ...

    def source_host(self, host: str) -> str | None:
        """Return the local IP address from which this machine reaches the IP address *host*; None without a route."""
        ...

    async def connect(self, host: str, port: int) -> trio.abc.Stream:
        """Open a connection to *host* and *port*.

        Raises:
            OSError: the connection failed.
        """
        ...


class Offload(Protocol):
    """Runs blocking calls outside the event loop."""

    @property
    def may_run_inline(self) -> bool:
        """Whether the event loop may run short blocking calls itself, to save the round trip to a thread.

        Two conditions must hold. The node must have the event loop to itself, so that blocking delays no other code.
        And recent blocking calls, as measured by ``run_timed``, must have been fast.
        """
        ...

    def run_timed[T](self, function: Callable[[], T]) -> T:
        """Call *function* in the current thread, and record its duration."""
        ...

    async def run_sync[T](self, function: Callable[[], T]) -> T:
        """Run *function* in one of the node's worker threads. Not cancellable."""
        ...

    def start[T](self, function: Callable[[], T], on_done: Callable[[T], object]) -> None:
        """Start *function* in a worker thread, and pass its result to *on_done* in the event loop. Neither may raise.

        This saves two turns of the event loop. The caller limits the number of such calls, and waits for their end.

        Raises:
            RuntimeError: no thread can be started.
        """
        ...


@attrs.frozen(kw_only=True)
class Env:
    """The external dependencies of one node.

    Attributes:
        clock: the monotonic and wall-clock time.
        random: the random number generator; seeded by the system in production.
        network: listeners and connections.
        open_storage: opens or creates a data directory. Its arguments are the path, the node's name, and the
            incarnation: an id that is stored in the directory if it is new, and identifies it from then on. Raises
            ``StorageError``.
        offload: worker threads.
        boot_id: equal in two processes only if their monotonic clocks are the same clock. Empty if unknown.
    """

    clock: Clock
    random: Random
    network: Network
    open_storage: Callable[[Path, str, bytes], Storage]
    offload: Offload
    boot_id: bytes = b""


@attrs.frozen
class PausingListener(trio.abc.Listener[trio.abc.Stream]):
    """Wraps *listener*, and leaves new connections in the kernel's backlog while ``must_wait(now)`` is true."""

    listener: trio.abc.Listener[trio.abc.Stream]
    clock: Clock
    must_wait: Callable[[int], bool]

    async def accept(self) -> trio.abc.Stream:
        stream = await self.listener.accept()
        try:
            # Let the previous connection's handler run first, so that ``must_wait`` counts that connection.
            await trio.lowlevel.checkpoint()
            while self.must_wait(self.clock.now()):
                await self.clock.sleep_until(self.clock.now() + PAUSE_NS)
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return stream

    async def aclose(self) -> None:
        await self.listener.aclose()


@attrs.frozen
class TlsListener(trio.abc.Listener[trio.abc.Stream]):
    """A listener that uses the current TLS context for each new connection, so that certificates can be renewed."""

    listener: trio.abc.Listener[trio.abc.Stream]
    current_context: Callable[[], ssl.SSLContext]

    async def accept(self) -> trio.abc.Stream:
        stream = await self.listener.accept()
        return trio.SSLStream(stream, self.current_context(), server_side=True, https_compatible=True)

    async def aclose(self) -> None:
        await self.listener.aclose()
