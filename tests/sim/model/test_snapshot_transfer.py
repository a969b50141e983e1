"""Simulated snapshot transfers: chunked, atomic, and always reported to the sender."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from pathlib import Path

import attrs
import pytest

from huton.core.raft.effects import PersistSnapshot, SendSnapshot
from huton.core.raft.events import SnapshotReceived, SnapshotSent
from huton.core.raft.state import RaftState
from huton.core.raft.types import RaftStatus, Term
from huton.core.replica import Effect, Event
from huton.sim.base_check import Check
from huton.sim.checks import Violation
from huton.sim.checks.redundant_sends import SnapshotNeeded
from huton.sim.model.member import SimMember
from huton.sim.model.snapshot_transfer import CHUNK_COUNT
from huton.sim.options import SECOND, DiskOptions
from huton.sim.runner import simulate
from huton.sim.schedule import read_schedule
from huton.sim.trace import Trace
from huton.sim.world import World
from tests.sim.worlds import calm_schedule, with_faults

MS = 1_000_000

SCHEDULES = Path(__file__).parents[3] / "sim" / "schedules"

ABSENT = '{"id": "a", "do": "crash", "node": "$lags", "at": "1s", "for": "1s"}'
"""A crash that lasts long enough for the other members to compact the entries that this member lacks."""

SECOND_CHUNK = '{"id": "b", "when": {"event": "snapshot_chunk", "nth": 2}, '


class RecordingTrace(Trace):
    """Records named events and replica steps as (time, member, event)."""

    def __init__(self) -> None:
        super().__init__(None)
        self.events: list[tuple[int, str, str]] = []
        self.steps: list[tuple[int, str, Event]] = []

    def on_event(self, now: int, event: str, name: str) -> None:
        self.events.append((now, name, event))

    def on_step(self, now: int, name: str, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        self.steps.append((now, name, event))

    def times(self, event: str) -> list[int]:
        """Return the times at which *event* occurred."""
        return [now for now, _, what in self.events if what == event]

    def ends(self) -> list[tuple[int, bool]]:
        """Return (time, accepted) for each transfer result that a sender received."""
        return [(now, event.accepted) for now, _, event in self.steps if isinstance(event, SnapshotSent)]


def status_of(member: SimMember) -> RaftStatus:
    """Return the Raft status of a running member."""
    assert member.replica is not None
    return member.replica.status()


def run(*faults: str) -> tuple[World, RecordingTrace]:
    """Run for 8 s, with a follower that is down for 1 s and then needs a snapshot.

    Args:
        faults: additional fault lines. $leads stands for the leader and $lags for that follower.
    """
    plan = calm_schedule(disk=DiskOptions(overlay_bytes_max=1_000), log_entries_kept=0, compact_entries=1)
    leader = leader_name(plan.seed)
    follower = next(name for name in ("n1", "n2", "n3") if name != leader)
    named = [fault.replace("$leads", leader).replace("$lags", follower) for fault in (ABSENT, *faults)]
    trace = RecordingTrace()
    world = World(with_faults(plan, *named), trace)
    world.run()
    return world, trace


@cache
def leader_name(seed: int) -> str:
    """Return the leader of the fault-free run of *seed* at 1 s, before any fault starts."""
    world = World(calm_schedule(seed), Trace(None))
    world.call_later(1 * SECOND, halt)
    with pytest.raises(Halt):
        world.run()
    leader = world.leader()
    assert leader is not None
    return leader.name


class Halt(Exception):
    """Stops the run so that the test can inspect it."""


def halt() -> None:
    raise Halt


@pytest.mark.slow
def test_a_snapshot_travels_in_chunks_and_is_restored() -> None:
    """The lagging member catches up from the snapshot, and the sender learns that it was accepted."""
    world, trace = run()

    assert len(trace.times("snapshot_chunk")) == CHUNK_COUNT
    assert len(trace.times("snapshot_arrived")) == len(trace.times("snapshot_restored")) == 1
    assert [taken for _, taken in trace.ends()] == [True]
    assert trace.times("snapshot_restored")[0] < trace.ends()[0][0] < 3 * SECOND
    applied = {core.applied for core in raft_states(world)}
    assert len(applied) == 1 and applied.pop() > 100


def raft_states(world: World) -> list[RaftState]:
    return [member.replica.raft.state for member in world.members.values() if member.replica is not None]


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault",
    [
        '"do": "isolate", "node": "$lags", "for": "20ms"}',
        '"do": "one_way", "groups": [["$lags"], ["$leads"]], "for": "20ms"}',
        '"do": "crash", "node": "$lags", "for": "1ms"}',
    ],
)
def test_broken_transfer_is_restarted(fault: str) -> None:
    """The first snapshot never arrives. The sender detects this after an election timeout and sends another."""
    world, trace = run(SECOND_CHUNK + fault)
    chunks = trace.times("snapshot_chunk")

    assert len(chunks) == 2 + CHUNK_COUNT
    assert chunks[1] + world.options.election_timeout_ns <= trace.ends()[0][0] < chunks[2]
    assert [taken for _, taken in trace.ends()] == [False, True]
    assert len(trace.times("snapshot_arrived")) == len(trace.times("snapshot_restored")) == 1
    assert len(trace.times("snapshot_broken")) == 1


@pytest.mark.slow
def test_crashed_sender_gets_no_transfer_result() -> None:
    """The sender's next process gets no result for the old transfer, and the new leader sends a snapshot."""
    _, trace = run(SECOND_CHUNK + '"do": "crash", "node": "$leads", "for": "1ms"}')

    assert trace.times("crashed") != []
    assert [taken for _, taken in trace.ends()] == [True]
    assert len(trace.times("snapshot_restored")) == 1


@pytest.mark.slow
def test_crash_during_restore_keeps_the_old_state() -> None:
    """A restore is atomic: the unsynced snapshot is lost in the crash, and the leader sends another."""
    arrived = '{"id": "b", "when": {"event": "snapshot_arrived"}, "do": "crash", "node": "$node", "for": "1ms"}'
    _, trace = run(arrived)

    assert [taken for _, taken in trace.ends()] == [False, True]
    assert len(trace.times("snapshot_arrived")) == 2
    assert len(trace.times("snapshot_restored")) == 1
    received = [name for _, name, event in trace.steps if isinstance(event, SnapshotReceived)]
    assert len(set(received)) == 1


@pytest.mark.slow
def test_transfer_in_a_later_term_cancels_the_previous_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """A re-elected leader restarts the transfer. Two concurrent transfers in one term are a violation."""
    # Disable this check, because no member needs a snapshot here.
    monkeypatch.setattr(SnapshotNeeded, "on_snapshot_send", Check.on_snapshot_send)
    world, trace = run()
    sender = next(member for member in world.members.values() if status_of(member).leader == status_of(member).id)
    peer = next(member for member in world.members.values() if member is not sender)
    term = status_of(sender).term
    ask = SendSnapshot(status_of(peer).id, Term(term - 1))
    del trace.events[:]

    sender._send_snapshot(ask)
    with pytest.raises(Violation, match=r"^one-transfer: "):
        sender._send_snapshot(ask)
    sender._send_snapshot(attrs.evolve(ask, term=term))
    assert sender.replica is not None
    sender.replica.raft.state.snapshot_targets.add(ask.to)
    world.call_later(1 * SECOND, halt)
    world._done = False
    with pytest.raises(Halt):
        world.run()

    assert len(trace.times("snapshot_chunk")) == CHUNK_COUNT
    assert [(event.term, event.accepted) for _, _, event in trace.steps if isinstance(event, SnapshotSent)][-2:] == [
        (term - 1, False),
        (term, True),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["14-snapshot-breaks", "0-snapshot-sender-dies"])
def test_saved_schedules_still_restore_a_snapshot_after_broken_transfers(name: str) -> None:
    """These regression schedules would prove nothing if their seeds came to produce different runs."""
    schedule = read_schedule((SCHEDULES / f"{name}.jsonl").read_text())

    report = simulate(schedule)

    assert report.failure is None, report.evidence
    assert report.happened["snapshot_broken"] >= 2
    assert report.happened["snapshot_restored"] >= 1


class RestoreTrace(Trace):
    """Counts the restores that replace entries of a later term, or that happen while an apply is deferred."""

    world: World

    def __init__(self) -> None:
        super().__init__(None)
        self.later_terms = 0
        self.waited_for_space = 0

    def on_step(self, now: int, name: str, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        for effect in effects:
            if isinstance(effect, PersistSnapshot):
                # The disk still has the log from before this step.
                storage, snapshot = self.world.members[name].storage, effect.snapshot
                replaced = storage.entries[snapshot.index - storage.base.index - 1 :][:1]
                self.later_terms += any(entry.term > snapshot.term for entry in replaced)

    def on_event(self, now: int, event: str, name: str) -> None:
        member = self.world.members[name]
        if event == "before_sync" and isinstance(member.disk.queue._writing, PersistSnapshot):
            assert member.replica is not None
            self.waited_for_space += member.replica._deferred_apply is not None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "what"), [("21-snapshot-of-a-former-term", "later_terms"), ("8-snapshot-while-full", "waited_for_space")]
)
def test_saved_schedules_still_reach_rare_restore_cases(name: str, what: str) -> None:
    """One restore replaces uncommitted entries of a later term. Another happens while entries wait to be applied."""
    restore_trace = RestoreTrace()
    restore_trace.world = World(read_schedule((SCHEDULES / f"{name}.jsonl").read_text()), restore_trace)

    restore_trace.world.run()

    assert getattr(restore_trace, what) >= 1


@pytest.mark.slow
def test_cancelled_transfer_is_reported_immediately() -> None:
    """The sender cancels the transfer itself, so it does not need a timeout to detect the end."""
    begun: list[int] = []

    class Again(Check):
        name = "again"

        def on_snapshot_overlap(self, member: SimMember, peer: str, term: Term, previous_term: Term) -> None:
            begun.append(self.world.now)

    trace = RecordingTrace()
    simulate(read_schedule((SCHEDULES / "3-elected-again.jsonl").read_text()), trace=trace, checks=(Again,))

    assert begun
    assert {(at, False) for at in begun} <= {*trace.ends()}
