"""Summarize a finished run for people: its faults, the work done and the checks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from huton.sim.options import SECOND, format_duration
from huton.sim.runner import RunReport
from huton.sim.workload_table import WORKLOADS
from huton.sim.world import World

LINE_WIDTH: Final = 80

FAULT_NOUNS: Final = {
    "crash": ("crash",),
    "process pause": ("pause",),
    "network partition": ("isolate", "partition", "one_way", "ring"),
    "connection reset": ("break_links",),
    "latency spike": ("delay",),
    "packet loss burst": ("flaky",),
    "message corruption burst": ("corrupt",),
    "message replay": ("echo",),
    "snapshot interruption": ("cut_transfers",),
    "failed fsync": ("sync_error",),
    "disk slowdown": ("slow_disk",),
    "disk stall": ("stall_disk",),
    "full disk": ("fill_disk",),
    "corrupt log record": ("rot", "misdirect"),
    "planted difference": ("diverge",),
    "state verification": ("verify",),
    "lost disk": ("wipe",),
    "disk rollback": ("revert", "old_copy"),
    "clock jump": ("clock_jump",),
    "clock rate change": ("clock_drift",),
    "address change": ("move",),
    "cloned node": ("copy",),
    "node upgrade": ("upgrade",),
    "data version request": ("raise_version",),
    "leadership transfer request": ("hand_over",),
    "membership change request": ("reconfigure",),
    "disaster recovery test": ("recover", "restore"),
    "bootstrap test": ("bootstrap", "discover"),
}
"""Maps a common term to the kinds of fault that it covers. ``heal`` has none, because it ends the other faults."""

EVENT_NOUNS: Final = {
    "linearizable read": ("read_served",),
    "leader election": ("became_leader",),
    "restart": ("restarted",),
    "log compaction": ("compacted",),
    "snapshot transfer": ("snapshot_restored",),
    "voter change": ("voters_changed",),
}

GENERAL_GUARANTEES: Final = ("Raft safety", "durability", "exactly-once writes", "identical replicas")


def format_summary(world: World, report: RunReport, *, names_skipped: bool = False) -> str:
    """Describe the run of *world*, which ended with *report*. It counts or *names_skipped* faults."""
    options = world.options
    workloads = [workload for workload in WORKLOADS if workload.count(options)]
    sections = {
        "clients": [format_count(workload.count(options), workload.label) for workload in workloads],
        "network": [*_network_conditions(world)],
        "faults": _format_counts(FAULT_NOUNS, report.happened),
        **({"skipped": skipped} if (skipped := _format_skipped(world, names_skipped)) else {}),
        "work": [
            f"{report.simulated_ns / SECOND:.1f}s simulated",
            format_count(len(world.checks.run_state.commands), "committed write"),
            *_format_counts(EVENT_NOUNS, report.happened),
        ],
        "checks": [
            *GENERAL_GUARANTEES,
            *dict.fromkeys(workload.guarantee for workload in workloads),
            "but not liveness: the quorum was lost" if world.quorum_lost else "liveness after the faults end",
        ],
    }
    return "\n".join(_format_section(name, items) for name, items in sections.items())


def _format_skipped(world: World, has_names: bool) -> list[str]:
    """Return the scheduled faults that had no effect, grouped by the reason."""
    groups: dict[str, list[str]] = {}
    for fault in world.schedule.faults:
        reason = world.fault_scheduler.skipped.get(fault.id)
        if reason and not (fault.do == "revert" and world.event_counts["revert"]):  # It takes effect at its end.
            groups.setdefault(reason, []).append(fault.id)
    lists = {reason: ids if has_names else [format_count(len(ids), "fault")] for reason, ids in groups.items()}
    return [item for reason, items in lists.items() for item in (*items[:-1], f"{items[-1]}: {reason}")]


def _format_section(name: str, items: list[str]) -> str:
    """Return *items* after the heading *name*, with line breaks only between items."""
    lines = [f"  {name:<9}"]
    for item in items or ["none"]:
        if len(f"{lines[-1]} {item},") > LINE_WIDTH:
            lines.append(" " * 11)
        lines[-1] += f" {item},"
    return "\n".join(lines).removesuffix(",")


def _network_conditions(world: World) -> Iterator[str]:
    network = world.options.network
    yield f"latency up to {format_duration(network.delay_ns)}"
    late = f"delayed by up to {format_duration(network.late_ns)}"
    for share, fate in ((network.loss, "lost"), (network.double, "duplicated"), (network.straggle, late)):
        if share:
            yield f"{100 * share:.3g}% of packets {fate}"
    if world.options.apart:
        yield f"no link between {' and '.join(world.options.apart)}"


def _format_counts(nouns: Mapping[str, tuple[str, ...]], happened: Mapping[str, int]) -> list[str]:
    counts = {noun: sum(happened[name] for name in names) for noun, names in nouns.items()}
    return [format_count(count, noun) for noun, count in counts.items() if count]


def format_count(count: int, noun: str) -> str:
    """Return *count* and *noun*, which must have a regular plural."""
    return f"{count:,} {noun}{'' if count == 1 else 'es' if noun.endswith('sh') else 's'}"
