"""Build the labelled marks that show changes to a member's log, state and snapshots on the viewer's timeline."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from textwrap import shorten
from typing import Any, Final

from huton.core.raft.effects import Persist, PersistSnapshot, SendSnapshot
from huton.core.raft.events import DiskSpaceChanged, PeerUnreachable, PersistFailed, SnapshotReceived
from huton.core.raft.types import Role
from huton.core.replica import CheckpointPersisted
from huton.sim.explain.format_commands import format_change, format_name
from huton.sim.explain.format_messages import format_entry
from huton.sim.explain.recording import RecordedStep, Recording

ENTRY_CHARS_MAX: Final = 28

EVENT_LABELS: Final = {
    "restarted": "↻ restarts",
    "snapshot_restored": "▣ snapshot installed",
    "removed": "✗ removed",
    "member_lost": "✗ disk lost",
    "write_deferred": "⚠ write deferred",
}


def mark_rows(recording: Recording, steps: Sequence[RecordedStep], numbers: Mapping[str, int]) -> list[list[Any]]:
    """Return a row for each mark (a labelled event, such as a commit) on the viewer's timeline.

    The row holds the time, the member, the label and a flag. The flag is 1 for routine events, which the viewer hides
    when the timeline is crowded.
    """
    start_ns = steps[0].at if steps else 0
    marks = [[step.at, numbers[step.name], text, routine] for step in steps for text, routine in _step_marks(step)]
    for event in recording.events:
        if event.fault is None and event.text in EVENT_LABELS and event.at >= start_ns:
            marks.append([event.at, numbers[event.name], EVENT_LABELS[event.text], 0])
    return marks


def _step_marks(step: RecordedStep) -> Iterator[tuple[str, int]]:
    before, after, event = step.before, step.after, step.event
    if isinstance(event, CheckpointPersisted):
        yield f"▣ checkpoint {event.snapshot.index}", 1
    elif isinstance(event, DiskSpaceChanged):
        yield "disk space available" if event.has_space else "⚠ disk full", 0
    elif isinstance(event, PersistFailed):
        yield "⚠ sync failed", 0
    elif isinstance(event, PeerUnreachable):
        yield f"{format_name(event.peer)} unreachable", 1
    if step.key_changes:
        yield f"→ {format_change(step.key_changes[0])}{' …' if len(step.key_changes) > 1 else ''}", 1
    for effect in step.effects:
        if isinstance(effect, PersistSnapshot):
            yield f"installs snapshot {effect.snapshot.index}", 0
        elif isinstance(effect, Persist):
            if effect.truncate_from is not None:
                yield f"✂ truncates from {effect.truncate_from}", 0
            if effect.compact_to is not None:
                yield f"✂ compacts up to {effect.compact_to.index}", 1
            if effect.entries and after.role is Role.LEADER:
                last = effect.first_index + len(effect.entries) - 1
                which = f"entry {last}" if last == effect.first_index else f"entries {effect.first_index}-{last}"
                yield f"+ {which}: {shorten(format_entry(effect.entries[-1]), ENTRY_CHARS_MAX, placeholder=' …')}", 1
    if before is not None and after.commit > before.commit and after.role is Role.LEADER:
        yield f"✓ commits {after.commit}", 1


def transfer_rows(steps: Sequence[RecordedStep], numbers: Mapping[str, int]) -> list[list[Any]]:
    """Return a row for each snapshot transfer.

    The row holds the send time, the sender, the receiver, the arrival time and a label. The arrival time is None if the
    snapshot never arrived.
    """
    transfers: list[list[Any]] = []
    in_flight: dict[tuple[str, str], list[Any]] = {}
    for step in steps:
        for effect in step.effects:
            if isinstance(effect, SendSnapshot):
                to = format_name(effect.to)
                transfers.append([step.at, numbers[step.name], numbers[to], None, "snapshot"])
                in_flight[step.name, to] = transfers[-1]
        if isinstance(step.event, SnapshotReceived):
            transfer = in_flight.pop((format_name(step.event.sender), step.name), None)
            if transfer is not None:
                transfer[3:] = step.at, f"snapshot {step.event.snapshot.index}"
    return transfers
