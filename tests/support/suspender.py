"""The process that suspends the processes of one pytest worker, for ``pytest --stalls``."""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

STALL_S: Final = (0.5, 3.0)

FIRST_STALL_S: Final = (0.003, 0.3)
GROWTH: Final = (2.0, 8.0)
"""A test runs this many times as long before each further stall, so that short and long tests both get a few."""

OWNER_VARIABLE: Final = "STALLS_OWNER"
"""Holds the worker's process id. It marks the daemons that a test starts, which are no descendants of the worker."""


def serve(worker: int, log: Path) -> None:
    """Read a seed from standard input, and stall the processes of *worker* until the next line. Repeat."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    print(flush=True)
    with open(0, "rb", buffering=0) as lines:
        while seed := lines.readline():
            _stall_one_test(Random(seed), worker, log)
            lines.readline()
            print(flush=True)


def _stall_one_test(random: Random, worker: int, log: Path) -> None:
    def has_ended(within_s: float) -> bool:
        return bool(select.select([0], [], [], within_s)[0])

    started, (low, high) = time.monotonic(), FIRST_STALL_S
    gap = low * (high / low) ** random.random()
    while not has_ended(gap):
        seconds, choice = random.uniform(*STALL_S), Random(random.random())
        processes = sorted(_processes(worker))
        if len(processes) > 1 and choice.random() < 0.5:
            processes = choice.sample(processes, choice.randint(1, len(processes) - 1))
        # The worker goes first, so that the test cannot suspend one of the others in between.
        stopped = [pid for pid in sorted(processes, key=lambda pid: pid != worker) if _suspend(pid)]
        try:
            names = ", ".join("pytest" if pid == worker else str(pid) for pid in stopped)
            with log.open("a") as file:
                print(f"at {time.monotonic() - started:.3f} s, for {seconds:.1f} s: {names}", file=file)
            has_ended(seconds)
        finally:
            for pid in reversed(stopped):
                _resume(pid)
        gap *= random.uniform(*GROWTH)


def _processes(worker: int) -> set[int]:
    parents, found = {}, {worker}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208  # Paths are much slower.
        with suppress(OSError):
            parents[pid] = int(_status(pid)["PPid"])
            if f"{OWNER_VARIABLE}={worker}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                found.add(pid)
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
    return found - {os.getpid()}


def _status(pid: int) -> dict[str, str]:
    lines = Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def _is_stop_pending(status: dict[str, str]) -> bool:
    return bool(int(status["ShdPnd"], 16) >> (signal.SIGSTOP - 1) & 1)


def _suspend(pid: int) -> bool:
    """Suspend *pid*, unless the test has done so or traces it. Return whether it was suspended."""
    with suppress(OSError):
        status = _status(pid)
        if status["State"][0] not in "TZ" and status["TracerPid"] == "0" and not _is_stop_pending(status):
            os.kill(pid, signal.SIGSTOP)
            return True
    return False


def _resume(pid: int) -> None:
    """Resume *pid*, unless the test has suspended it too: a second SIGSTOP stays pending in a stopped process."""
    with suppress(OSError):
        status = _status(pid)
        if not (status["State"][0] == "T" and _is_stop_pending(status)):
            os.kill(pid, signal.SIGCONT)


if __name__ == "__main__":
    serve(int(sys.argv[1]), Path(sys.argv[2]))
