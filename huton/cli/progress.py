"""Show the progress of a long transfer on standard error, if that is a terminal."""

from __future__ import annotations

import io
import os
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, Self

from huton._util.cli_output import set_status_line
from huton._util.text import format_duration, format_size
from huton._util.user_files import CHUNK_BYTES, open_chunks

DELAY_S: Final = 0.5
"""A transfer that ends sooner shows nothing. The first estimate is based on this much time."""

INTERVAL_S: Final = 0.2
"""The minimum time between two updates of the line."""

BAR_WIDTH: Final = 16


class Progress:
    """One line with the amount done, the rate and the remaining time. The line is erased at the end of the block.

    Args:
        label: the name of the work, such as "import".
        unit: what the line counts besides bytes, such as "rows". If empty, the line shows bytes.
        enabled: pass False to show nothing even on a terminal.
        clock: returns the time in seconds.

    Attributes:
        enabled: whether the line is shown. If not, callers can skip the work of measuring.
        total_items, total_bytes: the expected amount, if known. Either one gives an estimate.
    """

    def __init__(
        self, label: str, unit: str = "", *, enabled: bool = True, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.enabled = enabled and sys.stderr is not None and sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self.total_items = self.total_bytes = 0
        self._label, self._unit, self._clock = label, unit, clock
        self._items = self._bytes = 0
        self._started_at = clock()
        self._next_update_at = self._started_at + DELAY_S

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        set_status_line("")

    def advance(self, items: int = 0, size: int = 0) -> None:
        """Count *items* more items and *size* more bytes as done."""
        self._items += items
        self._bytes += size
        if self.enabled and (now := self._clock()) >= self._next_update_at:
            self._next_update_at = now + INTERVAL_S
            set_status_line(self.format_line())

    def track(self, file: io.BufferedIOBase) -> io.BufferedIOBase:
        """Return a reader of *file* that counts its bytes. The size of a regular file becomes ``total_bytes``."""
        if not self.enabled:
            return file
        with suppress(OSError):
            if stat.S_ISREG((file_stat := os.fstat(file.fileno())).st_mode):
                self.total_bytes = file_stat.st_size - file.tell()

        def chunks() -> Iterator[bytes]:
            while chunk := file.read1(CHUNK_BYTES):
                yield chunk
                self.advance(size=len(chunk))

        return open_chunks(chunks())

    def format_line(self) -> str:
        """Return a line such as ``import [####------------] 25%  1,000 rows  500 rows/s  6 s left``."""
        elapsed = max(self._clock() - self._started_at, 1e-9)
        if self._unit:
            parts = [f"{self._items:,} {self._unit}", f"{self._items / elapsed:,.0f} {self._unit}/s"]
        else:
            parts = [format_size(self._bytes), f"{format_size(self._bytes / elapsed)}/s"]
        done, total = (self._items, self.total_items) if self.total_items else (self._bytes, self.total_bytes)
        if not 0 < done <= total:  # The total is unknown, or the data has grown.
            return "  ".join([self._label, *parts, f"{format_duration(elapsed)} elapsed"])
        bar = ("#" * (BAR_WIDTH * done // total)).ljust(BAR_WIDTH, "-")
        left = format_duration(elapsed * (total - done) / done)
        return "  ".join([f"{self._label} [{bar}] {100 * done // total}%", *parts, f"{left} left"])


@contextmanager
def show_file_progress(label: str, file: io.BufferedIOBase) -> Iterator[io.BufferedIOBase]:
    """Yield a reader of *file*, and show how much of the file has been read."""
    with Progress(label) as progress:
        yield progress.track(file)
