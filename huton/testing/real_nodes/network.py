"""The ``Network`` of a real node in a simulation: byte streams that are delayed, split and broken."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, cast

import trio

from huton._runtime.eventloop.wakeup import Wakeup
from huton.sim.options import MS
from huton.testing.real_nodes.scheduler import Process
from huton.testing.runtime.cooperative_thread import CooperativeThread

PORT: Final = 7420


class ProcessNetwork(trio.abc.Listener[trio.abc.Stream]):
    """The network, listener and poller of one *process*, whose event loop runs in *thread*.

    Args:
        listening: the listener at each IP address, shared by all processes.

    Attributes:
        isolated_until: no data is delivered to or from this process before this time.
    """

    def __init__(
        self, process: Process, thread: CooperativeThread, host: str, listening: dict[str, ProcessNetwork]
    ) -> None:
        self.process: Final = process
        self.thread: Final = thread
        self.streams: Final[list[Stream]] = []
        self.readable: Final = Wakeup()
        self.isolated_until = 0
        self._host = host
        self._listening = listening
        self._backlog: list[Stream] = []
        self._connected = Wakeup()

    def break_links(self) -> None:
        for stream in self.streams:
            self.disconnect(stream)

    # ------------------------------------------------------------------ Network

    def poller(self) -> ProcessNetwork:
        return self

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        self._listening[host] = self
        return [self]

    def bound_port(self, listener: object) -> int:
        return PORT

    def peer_host(self, stream: trio.abc.Stream) -> str:
        return cast("Stream", stream).peer.network._host

    def addresses(self, stream: trio.abc.Stream) -> tuple[str, str]:
        return f"{self.peer_host(stream)}:0", f"{self._host}:0"

    def disconnect(self, stream: trio.abc.Stream) -> None:
        assert isinstance(stream, Stream)
        stream.deliver(b"")
        stream.transmit(b"")

    def set_send_timeout(self, stream: trio.abc.Stream, seconds: float) -> None:
        """Do nothing: sends never block."""

    async def resolve(self, host: str) -> list[str]:
        return [host]

    def source_host(self, host: str) -> str:
        return self._host

    async def connect(self, host: str, port: int) -> trio.abc.Stream:
        await trio.sleep(0.001)
        return self.open_stream(host, Stream)

    def open_stream[S: Stream](self, host: str, kind: type[S]) -> S:
        """Connect to *host* at once."""
        server = self._listening.get(host)
        if server is None or server.process.is_dead or self.process.is_dead:
            raise ConnectionRefusedError(f"nothing listens on {host}")
        near, far = kind(self), Stream(server)
        near.peer, far.peer = far, near
        server._backlog.append(far)
        server.thread.send(server._connected.set)
        return near

    # ------------------------------------------------------------------ Listener

    async def accept(self) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        while not self._backlog:
            await self._connected.wait()
        return self._backlog.pop(0)

    async def aclose(self) -> None:
        self._listening.pop(self._host, None)

    # ------------------------------------------------------------------ Poller

    def watch(self, stream: trio.abc.Stream) -> Stream:
        return cast("Stream", stream)

    async def wait(self) -> None:
        if any(stream.on_readable and stream.is_readable for stream in self.streams):
            await trio.lowlevel.checkpoint()
        else:
            await self.readable.wait()

    def poll(self, wait_s: float = 0.0) -> bool:
        found = False
        for stream in tuple(self.streams):
            if stream.on_readable is not None and stream.is_readable:
                found = True
                stream.on_readable()
        return found

    def close(self) -> None:
        """Do nothing: the poller holds no resources."""


class Stream(trio.abc.Stream):
    """One end of a connection, and its ``PolledSocket``. Empty data stands for the end of the stream."""

    def __init__(self, network: ProcessNetwork) -> None:
        self.network: Final = network
        self.peer: Stream
        self.on_readable: Callable[[], None] | None = None
        self._received = b""
        self._has_ended = self._is_closed = False
        self._arrived = Wakeup()
        self._last_delivery_at = 0
        network.streams.append(self)

    @property
    def is_readable(self) -> bool:
        return bool(self._received) or self._has_ended

    def transmit(self, data: bytes) -> None:
        scheduler = self.network.process.scheduler
        sent_at = max(scheduler.now, self.network.isolated_until, self.peer.network.isolated_until)
        self._last_delivery_at = max(self._last_delivery_at, sent_at + scheduler.draw_duration(MS, MS, 10 * MS))
        scheduler.call_at(self._last_delivery_at, partial(self.peer.deliver, data))

    def deliver(self, data: bytes) -> None:
        if not self._has_ended:
            self._received += data
            self._has_ended = not data
            self.network.thread.send(self._notify)

    def _notify(self) -> None:
        self._arrived.set()
        if self.on_readable is not None and self.is_readable:
            self.network.readable.set()

    def listen(self, on_readable: Callable[[], None] | None) -> None:
        self.on_readable = on_readable
        self._notify()

    def receive(self, bytes_max: int) -> bytes | None:
        data, self._received = self._received[:bytes_max], self._received[bytes_max:]
        return data if data or self._has_ended else None

    def send(self, data: bytes) -> int:
        if self._has_ended or self.network.process.is_dead or not data:
            return 0
        random = self.network.process.scheduler.random
        size = random.randint(1, len(data)) if random.random() < 0.03 else len(data)
        self.transmit(bytes(data[:size]))
        return size

    def close(self) -> None:
        self.on_readable = None

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self.wait_send_all_might_not_block()
        if self._has_ended or self.network.process.is_dead:
            raise trio.BrokenResourceError("the connection is broken")
        if data:
            self.transmit(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
        if self._is_closed:
            raise trio.ClosedResourceError

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        while (data := self.receive(max_bytes or 65_536)) is None:
            await self._arrived.wait()
        if self._is_closed:
            raise trio.ClosedResourceError
        return data

    async def aclose(self) -> None:
        self.end()
        await trio.lowlevel.checkpoint()

    def end(self) -> None:
        """Close the connection."""
        if not self._is_closed:
            self._is_closed = True
            self.network.streams.remove(self)
            self.network.disconnect(self)
