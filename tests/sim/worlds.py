"""Schedule builders for tests that specify their own faults."""

from __future__ import annotations

from typing import Any

import attrs

from huton.sim.options import SECOND, NetworkOptions, Options, WorkloadOptions
from huton.sim.schedule import Schedule, read_schedule, write_schedule

__all__ = ["calm_schedule", "with_faults"]


def calm_schedule(seed: int = 1, *, nodes: int = 3, duration_ns: int = 8 * SECOND, **overrides: Any) -> Schedule:
    """Return a run without faults, on a reliable and ordered network.

    Args:
        seed: the seed for delays, timeouts and client operations.
        nodes: the number of members.
        duration_ns: the length of the run, in virtual time.
        overrides: the fields of ``Options`` to change.
    """
    options = Options(
        nodes=nodes,
        duration_ns=duration_ns,
        heal_at_ns=duration_ns // 2,
        grace_ns=duration_ns // 4,
        network=NetworkOptions(ordered=True),
        workload=WorkloadOptions(clients=3, keys=3, think_ns=60_000_000),
    )
    return Schedule(seed=seed, options=attrs.evolve(options, **overrides))


def with_faults(schedule: Schedule, *lines: str) -> Schedule:
    """Return *schedule* with its faults replaced by *lines*, which use the schedule file format."""
    head = write_schedule(attrs.evolve(schedule, faults=()))
    return read_schedule("\n".join((head, *lines)) + "\n")


BUSY = (
    '{"v": 2, "seed": 2, "nodes": 3, "duration": "3s", "heal_at": "2s", "grace": "1s", "operators": 0, '
    '"data_version": 7, "build_version": 7, "log_entries_kept": 0, "compact_entries": 1, '
    '"disk": {"overlay_bytes_max": 300}, "workload": {"clients": 1, "think": "80ms", "watchers": 2, "lockers": 1}}\n'
    '{"id": "f1", "do": "crash", "at": "700ms", "node": "n1", "for": "700ms"}\n'
)
