"""The production ``Env``: the object through which a node uses real clocks, randomness, sockets and threads.

No other module of the node may use them directly.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any, Final

import trio

from huton._runtime.eventloop.env import Clock, Env, Network, Poller
from huton._runtime.eventloop.poller import open_poller
from huton._util.fork_safety import close_in_children, detect_fork
from huton._util.system.boot_clock import boot_clock_ns, read_boot_id
from huton._util.system.loggers import get_logger
from huton._util.system.tcp import enable_keepalive, receive_nowait, send_nowait, set_user_timeout
from huton.config import Config

if TYPE_CHECKING:
    from huton.core.storage.interface import Storage


log: Final = get_logger("huton.node")

THREADS_MAX: Final = 4
"""The maximum number of worker threads per node. When all are busy, further blocking calls wait.

One thread syncs the log, one writes checkpoints, and the others read the log or open files.
"""

CONNECT_TIMEOUT_S: Final = 3.0
"""A host that does not accept a connection within this time counts as unreachable."""

USER_TIMEOUT_MS: Final = 3_000
"""A peer connection is dropped if sent data stays unacknowledged or unread for this long.

The kernel's default is 15 minutes. This timeout is much shorter, because a member that loses only its link to the
leader makes no progress until the connection is dropped.
"""

KEEPALIVE_S: Final = 60
"""The idle time before TCP keepalive probes start on an accepted connection.

The connection is dropped after 3 failed probes, 20 s apart. An idle client can thus stay connected indefinitely, while
the connection of a client that has vanished is closed.
"""

RECEIVE_BYTES: Final = 65_536
"""The default maximum size of one read from a connection."""

ACCEPT_BATCH_MAX: Final = 4
"""The maximum number of connections accepted per event loop iteration. Under load, an iteration takes milliseconds.

The number of unauthenticated connections is limited, and a new connection can evict an older one. If a burst of clients
were accepted faster, they would evict each other before they could authenticate.
"""

ACCEPT_RETRY_S: Final = 0.1
"""The delay before ``accept_with_retry`` tries again."""

ACCEPT_LOG_INTERVAL_S: Final = 60.0
"""While ``accept_with_retry`` keeps failing, the failure is logged at this interval."""

INLINE_AVERAGE_NS_MAX: Final = 4_000_000
"""If blocking calls take longer than this on average, they run in a worker thread instead of in the event loop."""

AVERAGE_WINDOW_CALLS: Final = 8
"""The approximate number of recent blocking calls over which their average duration is computed."""

STALL_NS: Final = 100_000_000
"""A blocking call that takes longer than this counts as a disk stall."""
STALL_COOLDOWN_NS: Final = 30_000_000_000
"""After a blocking call has taken longer than ``STALL_NS``, disk writes run in worker threads for this long.

A disk that has stalled tends to stall again, and a leader cannot send heartbeats while its event loop is blocked.
"""


class _SystemClock:
    """The machine's monotonic clock and wall clock."""

    def __init__(self) -> None:
        self.now: Final[Callable[[], int]] = boot_clock_ns

    def utc(self) -> int:
        return time.time_ns()

    async def sleep_until(self, deadline_ns: int) -> None:
        # trio's clock runs at the same rate, except that it stops while the machine is suspended.
        # The extra microsecond covers float rounding.
        await trio.sleep(max(0, deadline_ns - self.now() + 1_000) / 1e9)


class _TcpStream(trio.abc.HalfCloseableStream):
    """A TCP stream that needs fewer event loop iterations per message than ``trio.SocketStream``.

    trio's stream has two costs. It tries to read before it waits for data, which is wasted work in a request-reply
    protocol, and it yields to the event loop after each send. This stream sends without yielding if the socket accepts
    all the data; receiving always yields. Errors and other unusual cases are delegated to trio's stream.

    Attributes:
        peer_host: the remote address of an accepted connection, saved because the kernel forgets it on disconnect.
    """

    def __init__(self, stream: trio.SocketStream, peer_host: str = "") -> None:
        self.peer_host = peer_host
        self._stream = stream
        self._sending = False
        close_in_children(stream.socket)

    def fileno(self) -> int:
        return self._stream.socket.fileno()

    def addresses(self) -> tuple[str, str]:
        try:
            remote, local = self._stream.socket.getpeername(), self._stream.socket.getsockname()
        except OSError:
            return "", ""
        template = "[{}]:{}" if ":" in remote[0] else "{}:{}"
        return template.format(*remote), template.format(*local)

    def shutdown(self) -> None:
        # Bypass trio, which would treat a later send as a programming error instead of a broken connection.
        if self.fileno() >= 0:
            borrowed = socket.socket(fileno=self.fileno())
            with suppress(OSError):
                borrowed.shutdown(socket.SHUT_RDWR)
            borrowed.detach()

    def set_user_timeout(self, milliseconds: int) -> None:
        """Set how long sent data may stay unacknowledged or unread before the connection is dropped."""
        set_user_timeout(self._stream, milliseconds)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self._sending:
            raise trio.BusyResourceError("another task is sending on this connection")
        sent = 0
        with suppress(OSError):
            sent = send_nowait(self._stream.socket.fileno(), data)
        if data and sent == len(data):
            return
        self._sending = True
        try:
            await self._stream.send_all(memoryview(data)[sent:])
        finally:
            self._sending = False

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        if self._stream.socket.fileno() >= 0:
            await trio.lowlevel.wait_readable(self._stream.socket)
            with suppress(OSError):
                return receive_nowait(self._stream.socket.fileno(), max_bytes or RECEIVE_BYTES)
        return await self._stream.receive_some(max_bytes)

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()


class _Listener(trio.abc.Listener[_TcpStream]):
    """A trio listener that returns ``_TcpStream`` connections."""

    def __init__(self, listener: trio.SocketListener) -> None:
        self.listener = listener
        self._batch_remaining = 0
        close_in_children(listener.socket)

    async def accept(self) -> _TcpStream:
        stream = self._accept_nowait() if self._batch_remaining else None
        if stream is None:
            stream = trio.SocketStream(await accept_with_retry(self.listener.socket))
            self._batch_remaining = ACCEPT_BATCH_MAX
        self._batch_remaining -= 1
        peer_host = "a disconnected client"
        with suppress(OSError):  # Already disconnected: the first read reports that.
            peer_host = stream.socket.getpeername()[0]
            enable_keepalive(stream, KEEPALIVE_S)
        return _TcpStream(stream, peer_host)

    def _accept_nowait(self) -> trio.SocketStream | None:
        """Accept a connection without yielding to the event loop, which trio's own ``accept`` cannot do.

        On an error, return None, so that the caller retries through trio.
        """
        with suppress(OSError, ValueError):
            borrowed = socket.socket(fileno=self.listener.socket.fileno())
            try:
                borrowed.settimeout(0)  # Otherwise the process-wide default timeout applies.
                return trio.SocketStream(trio.socket.from_stdlib_socket(borrowed.accept()[0]))
            finally:
                borrowed.detach()
        return None

    async def aclose(self) -> None:
        # Shut the socket down, because otherwise a child process forked outside Python would keep the port bound. If
        # this process is itself a forked child, skip the shutdown: its parent still uses the socket.
        if not detect_fork():
            with suppress(OSError):
                self.listener.socket.shutdown(socket.SHUT_RDWR)
        await self.listener.aclose()


async def accept_with_retry(listening: trio.socket.SocketType) -> trio.socket.SocketType:
    """Accept and return the next connection on the socket *listening*.

    Retry after every failure, such as running out of file descriptors.

    Raises:
        ClosedResourceError: this process has closed the socket.
    """
    log_at = trio.current_time()
    while True:
        try:
            return (await listening.accept())[0]
        except ConnectionAbortedError:
            pass  # The client gave up; the next one may be waiting.
        except OSError as error:
            if listening.fileno() < 0:
                raise trio.ClosedResourceError("this socket is closed") from None
            if trio.current_time() >= log_at:
                log_at = trio.current_time() + ACCEPT_LOG_INTERVAL_S
                log.warning("cannot accept a connection, retrying: %s", error)
            await trio.sleep(ACCEPT_RETRY_S)


def stream_from_socket(connection: trio.socket.SocketType) -> trio.abc.Stream:
    """Wrap the connected socket *connection* in a stream that the reactor (the node's I/O loop) can poll."""
    return _TcpStream(trio.SocketStream(connection))


@contextmanager
def _translate_lookup_errors(host: str) -> Iterator[None]:
    """Convert the errors that Python raises for an invalid host name to ``OSError``."""
    try:
        yield
    except (ValueError, OverflowError) as error:
        raise OSError(f"cannot resolve {host!r}: {error}") from None


class _TcpNetwork:
    """The real TCP network. trio disables Nagle's algorithm, which is fine because huton batches its own messages."""

    def poller(self) -> Poller:
        return open_poller()

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        with _translate_lookup_errors(host):
            return [_Listener(listener) for listener in await trio.open_tcp_listeners(port, host=host)]

    def bound_port(self, listener: trio.abc.Listener[trio.abc.Stream]) -> int:
        if not isinstance(listener, _Listener):
            raise TypeError(f"{listener!r} was not created by this network")
        port: int = listener.listener.socket.getsockname()[1]
        return port

    def peer_host(self, stream: trio.abc.Stream) -> str:
        return _unwrap_stream(stream).peer_host

    def addresses(self, stream: trio.abc.Stream) -> tuple[str, str]:
        return _unwrap_stream(stream).addresses()

    def disconnect(self, stream: trio.abc.Stream) -> None:
        _unwrap_stream(stream).shutdown()

    def set_send_timeout(self, stream: trio.abc.Stream, seconds: float) -> None:
        _unwrap_stream(stream).set_user_timeout(int(1_000 * seconds))

    async def resolve(self, host: str) -> list[str]:
        try:
            found = await trio.socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        except OSError, ValueError:
            return []
        hosts = [str(entry[4][0]) for entry in found]
        return sorted({each for each in hosts if "%" not in each})  # Other machines cannot use an IPv6 zone.

    def source_host(self, host: str) -> str | None:
        try:
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
                probe.connect((host, 1))  # This selects a route, and sends nothing.
                source = str(probe.getsockname()[0])
        except OSError:
            return None
        return source

    async def connect(self, host: str, port: int) -> trio.abc.Stream:
        with trio.move_on_after(CONNECT_TIMEOUT_S), _translate_lookup_errors(host):
            stream = await trio.open_tcp_stream(host, port)
            connection = _TcpStream(stream)
            connection.set_user_timeout(USER_TIMEOUT_MS)
            return connection
        raise TimeoutError(f"connecting to {host}:{port} timed out after {CONNECT_TIMEOUT_S:g} s")


def _unwrap_stream(stream: trio.abc.Stream) -> _TcpStream:
    """Return the TCP stream underneath *stream*, which may be a TLS stream."""
    if isinstance(stream, trio.SSLStream):
        stream = stream.transport_stream
    if not isinstance(stream, _TcpStream):
        raise TypeError(f"{stream!r} was not created by this network")
    return stream


class _ThreadOffload:
    """Runs blocking calls in trio's worker threads, at most ``THREADS_MAX`` at a time.

    Args:
        clock: measures the duration of ``run_timed`` calls.
        may_block: whether the event loop may run such calls itself while they are fast.
    """

    def __init__(self, clock: Clock, *, may_block: bool) -> None:
        self._slots = trio.Semaphore(THREADS_MAX)
        self._clock = clock
        self._may_block = may_block
        # The exponential moving average of the durations of ``run_timed`` calls.
        self._average_ns = 0
        self._stalled_at: int | None = None

    @property
    def may_run_inline(self) -> bool:
        return self._may_block and self._average_ns <= INLINE_AVERAGE_NS_MAX and self._stalled_at is None

    def run_timed[T](self, function: Callable[[], T]) -> T:
        started_at = self._clock.now()
        try:
            return function()
        finally:
            now = self._clock.now()
            self._average_ns += (now - started_at - self._average_ns) // AVERAGE_WINDOW_CALLS
            if now - started_at > STALL_NS:
                self._stalled_at = now
            elif self._stalled_at is not None and now - self._stalled_at > STALL_COOLDOWN_NS:
                self._stalled_at = None

    async def run_sync[T](self, function: Callable[[], T]) -> T:
        # ``trio.to_thread`` needs an extra event loop iteration, names the thread and supports callbacks. For each
        # log sync, that overhead costs as much as the write itself.
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._slots.value:
            self._slots.acquire_nowait()
        else:
            await self._slots.acquire()
        try:
            run_sync_soon, task = trio.lowlevel.current_trio_token().run_sync_soon, trio.lowlevel.current_task()
            trio.lowlevel.start_thread_soon(function, partial(run_sync_soon, trio.lowlevel.reschedule, task))
            result: T = await trio.lowlevel.wait_task_rescheduled(_refuse_abort)
            return result
        finally:
            self._slots.release()

    def start[T](self, function: Callable[[], T], on_done: Callable[[T], object]) -> None:
        run_sync_soon = trio.lowlevel.current_trio_token().run_sync_soon
        trio.lowlevel.start_thread_soon(function, partial(_deliver, run_sync_soon, on_done))


def _deliver[T](run_sync_soon: Callable[..., None], on_done: Callable[[T], object], outcome: Any) -> None:
    run_sync_soon(on_done, outcome.unwrap())


def _refuse_abort(_: object) -> trio.lowlevel.Abort:
    """Refuse cancellation while the worker thread is running."""
    return trio.lowlevel.Abort.FAILED


def system_clock() -> Clock:
    """Return the system clock, without a full ``Env``."""
    return _SystemClock()


def system_network() -> Network:
    """Return the TCP network, without a full ``Env``."""
    return _TcpNetwork()


def system_random() -> Random:
    """Return the operating system's random number generator."""
    return SystemRandom()


def system_env(config: Config, *, may_block: bool = False) -> Env:
    """Return the production ``Env`` for one node: system clock and randomness, TCP, LMDB and worker threads.

    Must be called inside trio's event loop.

    Args:
        may_block: whether the node has the event loop to itself. The loop then syncs the log directly, which saves a
            round trip to a thread, as long as syncs take less than ``INLINE_AVERAGE_NS_MAX``.
    """
    clock, system = _SystemClock(), SystemRandom()
    return Env(
        clock=clock,
        boot_id=read_boot_id(),
        # A fast generator seeded by the system: ids and timeouts must be unique, not secret.
        random=Random(system.getrandbits(256)),
        network=_TcpNetwork(),
        open_storage=partial(_open_storage, config, system),
        offload=_ThreadOffload(clock, may_block=may_block),
    )


def _open_storage(config: Config, random: Random, path: Path, name: str, incarnation: bytes) -> Storage:
    from huton._lmdb.storage import open_lmdb_storage  # Remote clients start faster without it.

    return open_lmdb_storage(
        path,
        name,
        incarnation,
        map_size_bytes=config.map_size_bytes,
        reserve_bytes=config.disk_reserve_bytes,
        randbytes=random.randbytes,
    )
