"""The demo's write load: clients that write continuously and record which writes were acknowledged."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from typing import Final

import attrs

from huton.cli.client.http_client import HttpClient
from huton.errors import HutonError, OutcomeUnknown

WRITE_INTERVAL_S: Final = 0.005
"""Seconds that a client sleeps between writes. The demo needs a steady load, not peak throughput."""


@attrs.define
class _Writer:
    """One writing client and its results. Only the client's own thread modifies the results."""

    number: int
    clients: list[HttpClient]
    acknowledged: dict[bytes, bytes] = attrs.field(factory=dict)
    acknowledged_at: list[float] = attrs.field(factory=list)
    unknown_count: int = 0
    rejected_count: int = 0

    def run(self, bucket: str, prefix: str, stop: threading.Event) -> None:
        """Write keys one at a time until *stop* is set. Switch to the next node when a write fails."""
        sequence = 0
        while not stop.wait(WRITE_INTERVAL_S):
            sequence += 1
            key = f"{prefix}{self.number}/{sequence:06d}".encode()
            value = f"written by client {self.number} as its write {sequence}".encode()
            try:
                self.clients[0].set(bucket, key, value)
            except OutcomeUnknown:
                self.unknown_count += 1
            except HutonError:
                self.rejected_count += 1
            else:
                self.acknowledged[key] = value
                self.acknowledged_at.append(time.monotonic())
                continue
            self.clients.append(self.clients.pop(0))


class WriteLoad:
    """A write load with one writer thread per node, running from ``start`` until ``stop``.

    Each thread starts on a different node, and switches to the next node when a write fails.
    """

    def __init__(self, clients: Sequence[HttpClient], *, bucket: str, prefix: str) -> None:
        self._writers = [_Writer(n + 1, [*clients[n:], *clients[:n]]) for n in range(len(clients))]
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=writer.run, args=(bucket, prefix, self._stop), daemon=True)
            for writer in self._writers
        ]

    def start(self) -> None:
        """Start the writers."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop the writers and wait for their pending requests."""
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def has_written_since(self, timestamp: float) -> bool:
        """Return whether any write was acknowledged after *timestamp*, a ``time.monotonic`` value."""
        return any(writer.acknowledged_at and writer.acknowledged_at[-1] > timestamp for writer in self._writers)

    def longest_gap_s(self, start: float) -> float:
        """Return the longest gap between acknowledged writes since *start*, in seconds."""
        times = sorted(
            timestamp for writer in self._writers for timestamp in writer.acknowledged_at if timestamp > start
        )
        return max((after - before for before, after in zip([start, *times], times, strict=False)), default=0.0)

    @property
    def acknowledged(self) -> dict[bytes, bytes]:
        """The keys and values of all acknowledged writes. Read this only after ``stop``."""
        return {key: value for writer in self._writers for key, value in writer.acknowledged.items()}

    @property
    def unknown_count(self) -> int:
        """The number of writes whose outcome is unknown."""
        return sum(writer.unknown_count for writer in self._writers)
