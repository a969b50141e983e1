"""Tests for the checks that compare a member's state with its messages, its log and its disk."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft.effects import Persist
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.state import ReadRound
from huton.core.raft.types import Entry, EntryKind, HardState, Index, Snapshot, Term
from huton.core.replica import Receive
from huton.core.replica.sessions.encoding import REGISTER_SESSION, encode_command
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.sim.checks import durability
from huton.sim.checks.cluster_time import ClusterTimeCheck
from huton.sim.checks.counters import CounterAccuracy
from huton.sim.checks.sessions import ENDED, SessionConsistency, SessionModel
from huton.sim.model.clock import SimClock
from huton.sim.observation.scans import ScanRange, observe_scan
from huton.sim.workloads.kv import BUCKET
from huton.sim.world import World
from tests.sim.checks.running_world import (
    check_step,
    follower_of,
    leader_of,
    raft_state,
    raises_violation,
    world_halfway,
)

FULL_RANGE = ScanRange(None, None, None, reverse=False)


@pytest.fixture
def world() -> World:
    return world_halfway()


def truncation_from(first: int) -> Persist:
    return Persist(seq=99_999, hard_state=None, truncate_from=Index(first), first_index=Index(0), entries=())


# ------------------------------------------------------------------ entries


def test_follower_keeps_acknowledged_entries_within_the_term(world: World) -> None:
    """A follower may replace acknowledged entries only for the leader of a later term."""
    member = follower_of(world)
    last = raft_state(member).log.last_index
    check_step(world, member, truncation_from(last + 1))
    with raises_violation("ack-durable", f"removes entry {last} after acknowledging entry {last}"):
        check_step(world, member, truncation_from(last))


def test_follower_keeps_committed_entries_in_later_terms(world: World) -> None:
    """An acknowledged, committed entry stays on disk, whichever member is the leader."""
    member, last = follower_of(world), len(world.checks.run_state.committed_terms)
    raft_state(member).current_term = Term(2)
    with raises_violation("ack-durable", f"removes entry {last}, .* committed"):
        check_step(world, member, truncation_from(last))


def test_acknowledged_entries_survive_a_restart(world: World) -> None:
    """The log is persistent state. (Figure 2)"""
    member = follower_of(world)
    member.crash()
    last = member.storage.durable_last_index
    del member.storage._durable.entries[-1]
    with raises_violation("ack-durable", f"up to {last - 1}, but had acknowledged entry {last}"):
        member.start()


def test_snapshot_does_not_replace_a_log_that_contains_it(world: World) -> None:
    """If the log has the snapshot's last entry, the follower keeps the entries that follow it. (Figure 13)"""
    member = follower_of(world)
    state = raft_state(member)
    state.restoring = Snapshot(state.log.last_index, state.log.last_term, 0, state.configuration)
    event = SnapshotReceived(world.ids[leader_of(world).name], Term(1), state.restoring, 1)
    with raises_violation("snapshot-taken", "its log has that entry"):
        check_step(world, member, event=event)


def test_recovered_state_round_trips_through_the_disk_format(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulated disk stores objects, so a separate check covers the encoding that a real disk uses."""
    member = follower_of(world)
    member.crash()
    monkeypatch.setattr(durability, "decode_hard_state", lambda owner, record: HardState())
    with raises_violation("disk-known", "reads back"):
        member.start()


# ------------------------------------------------------------------ rounds


def test_round_numbers_are_not_reused(world: World) -> None:
    """An acknowledgement of the old round would otherwise confirm the new one."""
    leader = leader_of(world)
    state = raft_state(leader)
    peer = next(iter(state.progress))
    reply = AppendEntriesReply(
        term=state.current_term, round=0, success=True, index=Index(1), hint_index=Index(0), hint_term=Term(0)
    )
    state.read_rounds.appendleft(ReadRound(state.round + 1, Index(1), ()))
    check_step(world, leader, event=Receive(peer, reply))
    state.read_rounds[0] = ReadRound(state.round + 2, Index(1), ())
    with raises_violation("read-confirmed", f"completes read round {state.round + 1}"):
        check_step(world, leader, event=Receive(peer, reply))

    state.read_rounds[0] = ReadRound(state.round + 2, Index(2), ())
    with raises_violation("read-confirmed", f"reuses read round {state.round + 2} in term 1"):
        check_step(world, leader, event=Receive(peer, reply))


# ------------------------------------------------------------------ cluster time


def persist_at_time(world: World, stamp: int) -> Persist:
    leader = leader_of(world)
    entry = Entry(raft_state(leader).current_term, EntryKind.NOOP, stamp, b"")
    return Persist(seq=99_999, hard_state=None, truncate_from=None, first_index=Index(10**6), entries=(entry,))


def test_cluster_time_advances_no_faster_than_the_clock(world: World) -> None:
    """Cluster time neither decreases nor advances faster than the leader's clock."""
    leader = leader_of(world)
    stamp = raft_state(leader).log.last_cluster_time
    world.now += 1000
    with raises_violation("expiry-alike", f"cluster times {stamp - 1} "):
        check_step(world, leader, persist_at_time(world, stamp - 1))
    world.now += 1000
    with raises_violation("expiry-alike", f"cluster times {stamp + 10**12} "):
        check_step(world, leader, persist_at_time(world, stamp + 10**12))


def test_clock_jump_adds_at_most_one_election_timeout(world: World) -> None:
    """After a pause, keys and sessions may expire late, but never early."""
    leader, timeout = leader_of(world), world.options.election_timeout_ns
    check_step(world, leader, persist_at_time(world, raft_state(leader).log.last_cluster_time))
    leader.clock.jump(world.now, 10**12)
    check_step(world, leader, persist_at_time(world, raft_state(leader).log.last_cluster_time + timeout))
    leader.clock.jump(world.now, 10**12)
    with raises_violation("expiry-alike"):
        check_step(world, leader, persist_at_time(world, raft_state(leader).log.last_cluster_time + 2 * timeout + 1))


def test_restoring_a_snapshot_adopts_its_cluster_time(world: World) -> None:
    """A member that restores a snapshot and later becomes leader must resume from the snapshot's time."""
    member = follower_of(world)
    state = raft_state(member)
    snapshot = Snapshot(state.log.last_index, Term(1), 10**15, state.configuration)
    state.restoring = snapshot
    with raises_violation("expiry-alike", "keeps an earlier time"):
        event = SnapshotReceived(world.ids[leader_of(world).name], Term(1), snapshot, 1)
        world.checks.get(ClusterTimeCheck).on_event(member, state, event)


def test_clock_can_be_read_without_its_jumps() -> None:
    """The cluster time check compares against the clock's reading without jumps."""
    clock = SimClock(5)
    clock.jump(10, 1000)
    clock.set_rate(20, 2.0)

    assert (clock.read(30), clock.read_without_jumps(30), clock.jumps) == (5 + 20 + 1000 + 20, 5 + 20 + 20, 1)


# ------------------------------------------------------------------ sessions


def test_session_model_expires_and_evicts_sessions() -> None:
    """Idle sessions expire, a full table evicts the least recently used one, and active sessions stay."""
    model = SessionModel(idle_ns=100, sessions_max=2)

    def command(stamp: int, session: int, number: int, answered_below: int = 1) -> None:
        data = encode_command(session, number, answered_below, b"command")
        model.add(Entry(Term(1), EntryKind.COMMAND, stamp, data))

    def register(stamp: int) -> None:
        model.add(Entry(Term(1), EntryKind.COMMAND, stamp, REGISTER_SESSION))

    register(0)
    register(10)
    command(20, 1, 1)
    register(30)  # The table is full: session 2 is evicted.
    command(40, 1, 2, 2)
    command(50, 1, 2, 3)  # A retry.
    register(145)  # Session 4 has expired, but session 1 has not.
    command(200, 1, 3)  # Now session 1 has expired too.

    assert [model.ids_at(index) for index in range(1, 9)] == [
        (1,),
        (1, 2),
        (1, 2),
        (1, 4),
        (1, 4),
        (1, 4),
        (1, 7),
        (7,),
    ]
    records = [model.record_at(1, index) for index in (1, 3, 5, 6, 8)]
    assert records == [(0, 0, 1), (20, 1, 1), (40, 2, 2), (50, 2, 3), ENDED]


def test_sessions_are_compared_with_the_log(world: World) -> None:
    """Comparing with the log detects a bug even if all members share it."""
    member = follower_of(world)
    assert member.replica is not None
    applied, kept = raft_state(member).applied, world.checks.get(SessionConsistency)
    kept._compare_all(member, applied)
    id, session = next(iter(member.replica.sessions.member_sessions.items()))
    session.used_at += 1
    with raises_violation("expiry-alike", f"session {id} was last used"):
        kept._compare_all(member, applied)
    session.results[0] = WriteOutcome(OutcomeStatus.DONE)
    with raises_violation("expiry-alike", r"keeps results \[0\]"):
        kept._compare_all(member, applied)


# ------------------------------------------------------------------ counters


def test_wrong_uncommitted_byte_counter_is_detected(world: World) -> None:
    """A counter that drifts would eventually make its queue look full forever."""
    leader = leader_of(world)
    counters = world.checks.get(CounterAccuracy)
    counters.on_full_check([leader])
    raft_state(leader).uncommitted_bytes += 1
    with raises_violation("bounds", "uncommitted bytes"):
        counters.on_full_check([leader])


# ------------------------------------------------------------------ scans


def test_counts_and_scans_are_compared_with_the_log(world: World) -> None:
    """A scan must return exactly the keys that the log produces, in order."""
    leader = leader_of(world)
    assert leader.replica is not None
    index = raft_state(leader).applied
    view = observe_scan(leader.replica.state, BUCKET, FULL_RANGE)
    assert view.count == len(view.found) > 0
    world.checks.on_scan(leader, index, view)
    some = observe_scan(leader.replica.state, BUCKET, ScanRange(b"k1", b"k3", 1, reverse=True))
    world.checks.on_scan(leader, index, some)

    with raises_violation("witness", f"index {index}: expected {view.count}, got {view.count + 1}"):
        world.checks.on_scan(leader, index, attrs.evolve(view, count=view.count + 1))
    with raises_violation("witness", f"scans .* at index {index}"):
        world.checks.on_scan(leader, index, attrs.evolve(view, found=view.found[1:]))
    with raises_violation("witness", "scans"):
        world.checks.on_scan(leader, Index(1), view)
