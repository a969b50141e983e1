"""The socket of a thread in a simulated process, for the blocking clients of ``huton._runtime.rpc``."""

from __future__ import annotations

import socket  # the class that this module replaces
from typing import Any, Final

from huton.testing.real_nodes.network import ProcessNetwork, Stream
from huton.testing.runtime.cooperative_thread import CooperativeThread, current

# Any, throughout this module: the arguments of ``socket.socket``.


class BlockingStream(Stream):
    """A stream for which a thread waits. While it *is_dropped*, it receives nothing."""

    is_dropped = False
    reader: CooperativeThread | None = None

    def deliver(self, data: bytes) -> None:
        if not self.is_dropped:
            super().deliver(data)
            if self.reader is not None:
                self.reader.wake()


class BlockingSocket(socket.socket):
    """A connection from *network* to *host*, and its ``SocketWaiter``. It has no descriptor, and sends never block."""

    family = socket.AF_INET

    def __init__(self, network: ProcessNetwork, host: str) -> None:
        self._stream: Final = network.open_stream(host, BlockingStream)
        self._timeout_s = 0.0

    def wait_readable(self, timeout_s: float) -> bool:
        thread, stream = current.thread, self._stream
        assert thread is not None
        if not stream.is_readable:
            stream.reader = thread
            thread.block(thread.now + round(timeout_s * 1e9) + 1)
            stream.reader = None
        return stream.is_readable

    def recv(self, size: int, flags: int = 0) -> bytes:
        if self._timeout_s and not self.wait_readable(self._timeout_s):
            raise TimeoutError("timed out")
        if (data := self._stream.receive(size)) is None:
            raise BlockingIOError
        return data

    def send(self, data: Any, flags: int = 0) -> int:
        if not (size := self._stream.send(data)):
            raise BrokenPipeError(32, "Broken pipe")
        return size

    def sendall(self, data: Any, flags: int = 0) -> None:
        while data:
            data = data[self.send(data) :]

    def settimeout(self, timeout_s: float | None) -> None:
        self._timeout_s = timeout_s or 0.0

    def setblocking(self, flag: bool) -> None:
        self.settimeout(0)

    def setsockopt(self, *arguments: Any) -> None:
        """Do nothing: a stream has no options."""

    def close(self) -> None:
        self._stream.end()
