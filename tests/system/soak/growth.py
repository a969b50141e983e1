"""Check that the members' memory, disk usage and open files do not grow while the amount of data is constant.

The log grows until it reaches the size that members retain for lagging followers. In a one-hour run, that happens well
within the first third. In a shorter run, usage may keep growing at its earlier rate, plus a few MiB for large values.

Disk usage counts only used pages, because the files never shrink after a peak, such as a member's long absence.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import Final

import attrs
import lmdb

from huton.config import Config
from huton.errors import HutonError
from tests.system.soak.cluster import Cluster
from tests.system.soak.report import Report

__all__ = ["GrowthMonitor", "Sample", "Verdict", "check_growth"]

MIB: Final = 1 << 20

SAMPLES: Final = 120
"""The number of measurements per run."""

GROWTH_FACTOR_MAX: Final = 1.2
"""The maximum ratio of usage at the end to usage after a third of the run."""

SLACK_MIB: Final = 10.0
"""Additional growth allowed while the log is not yet full."""

SLACK_FILES: Final = 10
"""Additional growth allowed in open file descriptors, because faults can move all clients to one member."""

WINDOW_FRACTION: Final = 0.1
"""The length of the window over which samples are aggregated, as a fraction of the run."""

LOG_ENTRIES: Final = attrs.fields(Config).log_entries_kept.default
"""The number of entries at which the log is full at the latest."""


@attrs.frozen
class Sample:
    """One member's resource usage at one moment.

    Attributes:
        member: its name.
        at: the elapsed fraction of the run, from 0 to 1.
        entries: its commit index.
        memory, disk: usage in MiB.
        files: the number of open file descriptors, including sockets.
    """

    member: str
    at: float
    entries: int
    memory: float
    disk: float
    files: int


class GrowthMonitor(threading.Thread):
    """A thread that samples all members' resource usage until *stop* is set.

    Args:
        seconds: the planned duration of the run.
    """

    def __init__(self, cluster: Cluster, report: Report, seconds: float) -> None:
        super().__init__(name="growth", daemon=True)
        self.samples: list[Sample] = []
        self.stop = threading.Event()
        self._cluster = cluster
        self._report = report
        self._seconds = seconds

    def run(self) -> None:
        started_at = self._report.now_ns()
        while not self.stop.wait(self._seconds / SAMPLES):
            at = (self._report.now_ns() - started_at) / 1e9 / self._seconds
            for member in self._cluster.available_members():
                try:
                    entries = member.client.status()["commit_index"]
                    memory, disk = memory_mib(member.pid), used_mib(member.directory / member.name)
                    files = len(list(Path(f"/proc/{member.pid}/fd").iterdir()))
                except HutonError, OSError, ValueError, lmdb.Error:
                    continue  # The process has just exited.
                self.samples.append(Sample(member.name, at, entries, memory, disk, files))


def memory_mib(pid: int) -> float:
    """Return a process's anonymous resident memory in MiB, which excludes memory-mapped files."""
    status = Path(f"/proc/{pid}/status").read_text()
    [anonymous] = [int(line.split()[1]) for line in status.splitlines() if line.startswith("RssAnon:")]
    return anonymous * 1024 / MIB


def used_mib(directory: Path) -> float:
    """Return the used size of a member's log and state, in MiB."""
    size = 0
    for file in directory.glob("*/data.mdb"):
        with lmdb.open(str(file.parent), readonly=True, lock=False) as environment:
            found = environment.stat()
            size += found["psize"] * (found["branch_pages"] + found["leaf_pages"] + found["overflow_pages"])
    return size / MIB


@attrs.frozen
class Verdict:
    """The highest usage of one resource among the members, in MiB or file descriptors.

    Attributes:
        what: "memory", "disk" or "files".
        third: the usage after a third of the run.
        end: the usage at the end.
        allowed: the limit for *end*.
    """

    what: str
    third: float
    end: float
    allowed: float

    def __str__(self) -> str:
        third = f"{self.third:.0f} descriptors" if self.what == "files" else f"{self.third:.1f} MiB"
        return f"{third} after a third of the time, {self.end:.1f} at the end, {self.allowed:.1f} allowed"


def check_growth(samples: Sequence[Sample]) -> list[Verdict]:
    """Return the verdicts for memory, disk and files, or an empty list if there are too few *samples*."""
    start, third, end = (
        [one for one in samples if at - WINDOW_FRACTION < one.at <= at] for at in (WINDOW_FRACTION, 1 / 3, 1.0)
    )
    if not (start and third and end):
        return []
    first, then, now = (min(LOG_ENTRIES, max(one.entries for one in some)) for some in (start, third, end))
    verdicts = []
    for what in ("memory", "disk"):
        before, after = highest_median(third, what), highest_median(end, what)
        for_log = (before - highest_median(start, what)) * (now - then) / max(1, then - first)
        little = SLACK_MIB if then < LOG_ENTRIES else 0.0
        verdicts.append(Verdict(what, before, after, GROWTH_FACTOR_MAX * (before + max(0.0, for_log)) + little))
    before, after = highest_median(third, "files"), highest_median(end, "files")
    return [*verdicts, Verdict("files", before, after, GROWTH_FACTOR_MAX * before + SLACK_FILES)]


def highest_median(samples: Iterable[Sample], what: str) -> float:
    """Return the highest per-member median of *what*. The median ignores short spikes."""
    of_members: dict[str, list[float]] = {}
    for sample in samples:
        of_members.setdefault(sample.member, []).append(getattr(sample, what))
    return max(map(median, of_members.values()))
