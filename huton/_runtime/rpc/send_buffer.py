"""A send buffer that lets callers write to a stream without waiting."""

from __future__ import annotations

from contextlib import suppress

import trio

from huton._runtime.eventloop.wakeup import Wakeup
from huton._util.system.tcp import send_nowait


class SendBuffer:
    """Queues bytes to send on *stream*. A background task must call ``run`` to send them."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        # A stream with a descriptor is written to directly, which saves a task switch.
        fileno = getattr(stream, "fileno", None)
        self._fileno: int | None = None if fileno is None else fileno()
        self._unsent: list[bytes] = []
        self._sending = self._is_held = False
        self._wakeup = Wakeup()

    def hold(self) -> None:
        """Leave the next data to ``run``, so that it leaves together with that of the other tasks that are ready."""
        self._is_held = True

    def send(self, data: bytes) -> None:
        """Send *data* immediately if the socket can accept it, and otherwise queue it for ``run``."""
        if self._fileno is not None and not (self._sending or self._is_held or self._unsent):
            sent = 0
            with suppress(OSError):
                sent = send_nowait(self._fileno, data)
            data = data[sent:]
            if not data:
                return
        self._unsent.append(data)
        self._wakeup.set()

    async def run(self) -> None:
        """Send the queued bytes until the stream breaks. The task that reads from the stream reports the failure."""
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while True:
                await self._wakeup.wait()
                self._sending, self._is_held = True, False
                while self._unsent:
                    data = b"".join(self._unsent)
                    self._unsent.clear()
                    await self._stream.send_all(data)
                self._sending = False

    async def close(self, final_data: bytes) -> None:
        """Send the queued bytes and *final_data*, then close the stream.

        If ``run`` was cancelled with a frame only partly sent, close the stream without sending anything more.
        """
        self._fileno = None
        try:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                if not self._sending:
                    await self._stream.send_all(b"".join([*self._unsent, final_data]))
        finally:
            await self._stream.aclose()
