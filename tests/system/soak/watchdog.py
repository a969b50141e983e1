"""Detect stalled clients and unexpected process exits during a soak test."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from typing import Final, Protocol

import attrs

from tests.system.soak.cluster import Cluster
from tests.system.soak.report import Report

__all__ = ["StallDetector", "Watchdog"]

POLL_INTERVAL_S: Final = 0.1
"""The interval between checks, in seconds."""

POLL_ELAPSED_MAX_S: Final = 0.3
"""The most that one poll adds to a client's wait. A longer gap means that the whole machine stalled."""


class ClientProgress(Protocol):
    """The attributes of a client that the stall detector reads."""

    name: str
    at: str
    answered: int


@attrs.define
class Wait:
    """The current wait of one client.

    Attributes:
        answered: its reply count when the wait began.
        seconds: the time since its last reply, or since its member was required to serve.
        reported: whether the wait was already reported.
    """

    answered: int = 0
    seconds: float = 0.0
    reported: bool = False


class StallDetector:
    """A detector of clients that get no successful reply from a member that is required to serve.

    Attributes:
        longest: the longest wait in seconds, and the client that waited.
    """

    def __init__(self, report: Report, longest_s: float) -> None:
        self.longest = (0.0, "no client")
        self._report = report
        self._allowed_s = longest_s
        self._waits: dict[str, Wait] = {}

    def check(
        self, clients: Sequence[ClientProgress], serving: set[str], elapsed_s: float, kind: str = "pause"
    ) -> None:
        """Update each client's wait after *elapsed_s* seconds, during which the members in *serving* had to serve.

        Args:
            kind: the kind of finding to report for a wait that exceeds the limit.
        """
        for client in clients:
            wait = self._waits.setdefault(client.name, Wait())
            if client.answered != wait.answered or client.at not in serving:
                if wait.reported:
                    self._report.log(f"{client.name} had waited for {wait.seconds:.1f} s")
                self._waits[client.name] = Wait(client.answered)
                continue
            wait.seconds += min(elapsed_s, POLL_ELAPSED_MAX_S)
            self.longest = max(self.longest, (wait.seconds, f"{client.name} at {client.at}"))
            if wait.seconds > self._allowed_s and not wait.reported:
                wait.reported = True
                self._report.add_finding(
                    kind,
                    f"{client.name} has stalled at {client.at} for {wait.seconds:.1f} s; serving: {serving}",
                )


class Watchdog(threading.Thread):
    """A thread that checks for stalls and unexpected exits until *stop* is set."""

    def __init__(
        self, cluster: Cluster, clients: Sequence[ClientProgress], report: Report, pauses: StallDetector
    ) -> None:
        super().__init__(name="watch", daemon=True)
        self.stop = threading.Event()
        self._cluster = cluster
        self._clients = clients
        self._report = report
        self._pauses = pauses
        self._ended: set[int] = set()

    def run(self) -> None:
        last = time.monotonic()
        while not self.stop.wait(POLL_INTERVAL_S):
            now = time.monotonic()
            silent = " beside a silent connection" if self._cluster.links.silenced else ""
            self._pauses.check(self._clients, self._cluster.serving(), now - last, f"pause{silent}")
            last = now
            self._check_exits()

    def _check_exits(self) -> None:
        for member in list(self._cluster.members.values()):
            if member.should_run and not member.running and member.pid not in self._ended:
                self._ended.add(member.pid)
                self._report.add_finding(
                    "end", f"{member.name} exited unexpectedly with code {member.exit_code}:\n{member.log_tail()}"
                )
