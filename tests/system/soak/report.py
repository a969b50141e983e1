"""The output of a soak test: a timestamped log and the findings."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

__all__ = ["Report"]

LOGGED_PER_KIND_MAX: Final = 10
"""The number of findings of one kind that are logged. Further ones are only counted."""

FINDINGS_MAX: Final = 1_000
"""The soak test stops after this many findings."""


class Report:
    """A thread-safe log and list of findings. Each line begins with the seconds since the start.

    Attributes:
        started_at: the start time, on the ``time.monotonic`` clock.
        findings: the messages of failed checks, by kind.
    """

    def __init__(self) -> None:
        self.started_at = time.monotonic()
        self.findings: dict[str, list[str]] = {}
        self._lock = threading.Lock()

    @property
    def has_too_many_findings(self) -> bool:
        """Whether the soak test should stop early."""
        return sum(map(len, self.findings.values())) > FINDINGS_MAX

    @property
    def verdict(self) -> str:
        """A summary with the number of findings of each kind."""
        return ", ".join(f"{kind}: {len(found)}" for kind, found in self.findings.items()) or "nothing"

    @contextmanager
    def catch_errors(self, what: str) -> Iterator[None]:
        """Record any exception in the block as a finding about the operation *what*."""
        try:
            yield
        except Exception as error:
            self.add_finding("operator", f"{what}: {type(error).__name__}: {error}")

    def now_ns(self) -> int:
        """Return the nanoseconds since the start. Histories use this clock."""
        return time.monotonic_ns() - int(self.started_at * 1e9)

    def log(self, text: str) -> None:
        """Print a timestamped line."""
        with self._lock:
            print(f"{time.monotonic() - self.started_at:8.1f}  {text}", flush=True)

    def add_finding(self, kind: str, text: str) -> None:
        """Record a failed check under *kind*."""
        with self._lock:
            of_kind = self.findings.setdefault(kind, [])
            of_kind.append(text)
            count = len(of_kind)
        if count <= LOGGED_PER_KIND_MAX:
            self.log(f"WRONG: {kind}: {text}")
        elif count == LOGGED_PER_KIND_MAX + 1:
            self.log(f"WRONG: {kind}: further findings of this kind are only counted")
