"""The leader's side of snapshots: when it sends one, and what it does after the transfer."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from huton.core.raft import Raft
from huton.core.raft.effects import Effect, SendSnapshot
from huton.core.raft.events import Checkpointed, PeerRestarted, PeerUnreachable, SnapshotSent, Timeout
from huton.core.raft.types import HardState, RaftConfig, Term
from tests.core.raft.harness import (
    ELECTION_NS,
    HEARTBEAT_NS,
    N1,
    N2,
    N3,
    NOW,
    acknowledgement,
    appends,
    complete_applies,
    complete_persists,
    entries_of,
    make_working_leader,
    of_type,
    propose,
    recovered_state_of,
    rejection,
    win_election,
)


def make_leader_beyond_n3() -> tuple[Raft, list[Effect]]:
    """Return a leader that has compacted entries that N3 needs, and its effects on N3's rejection."""
    raft = make_working_leader(log_entries_kept=0, compact_entries=1)
    grow(raft, 3)
    assert raft.status().first_index > 2
    return raft, reject_from_n3(raft, raft.step(NOW, PeerUnreachable(N3)))


def reject_from_n3(raft: Raft, effects: Sequence[Effect], *, held: int = 1) -> list[Effect]:
    """Deliver a rejection of the last probe in *effects* from N3, whose log ends at *held*; return the effects."""
    assert snapshot_requests(effects) == []
    question = appends(effects, N3)[-1]
    return raft.step(NOW, rejection(N3, 1, question.prev_log_index, hint=(1, held), round=question.round))


def grow(raft: Raft, entries: int) -> list[Effect]:
    """Commit and checkpoint this number of *entries* on N1 and N2, one at a time; return all effects."""
    everything: list[Effect] = []
    for _ in range(entries):
        effects = complete_persists(raft, raft.step(NOW, propose(b"x")))
        last = raft.status().last_index
        effects += complete_applies(raft, raft.step(NOW, acknowledgement(N2, 1, last)))
        everything += effects + raft.step(NOW, Checkpointed(last))
    return everything


def snapshot_requests(effects: Sequence[Effect]) -> list[SendSnapshot]:
    return of_type(effects, SendSnapshot)


def test_a_follower_behind_the_log_is_sent_a_snapshot() -> None:
    """§7: 'the leader must occasionally send snapshots to followers that lag behind.'"""
    _, effects = make_leader_beyond_n3()

    assert snapshot_requests(effects) == [SendSnapshot(N3, Term(1))]


def test_there_is_one_transfer_at_a_time() -> None:
    """If the log is compacted further during a transfer, the next snapshot waits until that transfer ends.

    Otherwise a transfer that outlasts the log's retention would restart forever.
    """
    raft, _ = make_leader_beyond_n3()

    assert snapshot_requests(grow(raft, 5)) == []
    effects = raft.step(NOW, SnapshotSent(N3, Term(1), accepted=True))
    effects += raft.step(NOW + HEARTBEAT_NS, Timeout())
    assert snapshot_requests(reject_from_n3(raft, effects)) == [SendSnapshot(N3, Term(1))]


def test_follower_that_has_not_replied_yet_is_not_sent_a_snapshot() -> None:
    """The new leader's log starts after entry 100, both logs end at 150, and the connection breaks first."""
    entries = entries_of((1,) * 150)
    config = RaftConfig(id=N1, election_timeout_ns=ELECTION_NS, heartbeat_interval_ns=HEARTBEAT_NS)
    raft = Raft(
        config, recovered_state_of(entries, HardState(Term(1)), base=100), lambda: ELECTION_NS, lambda command: False
    )
    complete_persists(raft, win_election(raft))

    effects = raft.step(NOW, PeerUnreachable(N2)) + raft.step(NOW + HEARTBEAT_NS, Timeout())

    assert snapshot_requests(effects) == []
    assert appends(effects, N2)[-1].prev_log_index == 150
    effects = raft.step(NOW + HEARTBEAT_NS, acknowledgement(N2, 2, 150))
    assert snapshot_requests(effects) == []
    assert [(message.prev_log_index, len(message.entries)) for message in appends(effects, N2)] == [(150, 1)]


def test_leader_probes_before_sending_a_snapshot_after_a_disconnect() -> None:
    """The entries in flight have been compacted since, but they may have reached the follower."""
    raft = make_working_leader(log_entries_kept=0, compact_entries=1)
    grow(raft, 3)

    effects = raft.step(NOW, PeerUnreachable(N3))
    effects += raft.step(NOW, acknowledgement(N3, 1, raft.status().last_index))
    effects += grow(raft, 1)

    assert snapshot_requests(effects) == []


def test_slow_follower_disk_does_not_trigger_a_snapshot() -> None:
    """A follower acknowledges only durable entries, but may have more in memory."""
    entries = entries_of((1,) * 150)
    config = RaftConfig(id=N1, election_timeout_ns=ELECTION_NS, heartbeat_interval_ns=HEARTBEAT_NS)
    raft = Raft(
        config, recovered_state_of(entries, HardState(Term(1)), base=100), lambda: ELECTION_NS, lambda command: False
    )
    complete_persists(raft, win_election(raft))

    assert snapshot_requests(raft.step(NOW, acknowledgement(N2, 2, 90))) == []


def test_rejections_from_before_a_snapshot_do_not_trigger_another() -> None:
    """Heartbeats continue during a transfer, and their replies may arrive after it, even twice."""
    raft, _ = make_leader_beyond_n3()
    (beat,) = appends(raft.step(NOW + HEARTBEAT_NS, Timeout()), N3)

    effects = raft.step(NOW + HEARTBEAT_NS, SnapshotSent(N3, Term(1), accepted=True))
    for beats in (1, 2, 3):
        effects += raft.step(NOW + beats * HEARTBEAT_NS, Timeout())
        effects += raft.step(NOW + beats * HEARTBEAT_NS, rejection(N3, 1, beat.prev_log_index, hint=(1, 1)))

    assert snapshot_requests(effects) == []


def test_snapshot_sent_may_arrive_after_the_followers_acknowledgement() -> None:
    """The follower acknowledges the snapshot and the log is compacted again before the transfer's end is reported."""
    raft, _ = make_leader_beyond_n3()
    restored = raft.status().last_index
    raft.step(NOW, acknowledgement(N3, 1, restored))

    effects = grow(raft, 5) + raft.step(NOW, PeerUnreachable(N3))
    effects = reject_from_n3(raft, effects, held=restored)
    assert snapshot_requests(effects) == []
    assert snapshot_requests(raft.step(NOW, SnapshotSent(N3, Term(1), accepted=True))) == []
    effects = raft.step(NOW + HEARTBEAT_NS, Timeout())
    assert snapshot_requests(reject_from_n3(raft, effects, held=restored)) == [SendSnapshot(N3, Term(1))]


@pytest.mark.parametrize("moves_on", [False, True])
def test_failed_transfer_is_retried_once_the_follower_replies(moves_on: bool) -> None:
    """The leader first probes with a heartbeat, so that it sends no snapshot to an unreachable follower."""
    raft, _ = make_leader_beyond_n3()
    if moves_on:
        grow(raft, 5)

    assert snapshot_requests(raft.step(NOW, SnapshotSent(N3, Term(1), accepted=False))) == []
    effects = raft.step(NOW + HEARTBEAT_NS, Timeout())
    assert snapshot_requests(effects) == []
    while probes := appends(effects, N3):
        # Probe back to the start of the log, where the follower still lacks earlier entries.
        effects = raft.step(NOW + HEARTBEAT_NS, rejection(N3, 1, probes[-1].prev_log_index, hint=(1, 1)))

    assert snapshot_requests(effects) == [SendSnapshot(N3, Term(1))]


def test_snapshot_sent_from_an_earlier_term_is_ignored() -> None:
    """That transfer belongs to an earlier leadership."""
    raft, _ = make_leader_beyond_n3()
    grow(raft, 5)

    assert appends(raft.step(NOW, SnapshotSent(N3, Term(0), accepted=True))) == []
    assert appends(raft.step(NOW, SnapshotSent(N3, Term(1), accepted=True)), N3)


def test_transfer_to_a_restarted_follower_ends_before_the_next_starts() -> None:
    """There is one transfer per follower at a time, and the driver reports its end even after a restart."""
    raft, _ = make_leader_beyond_n3()

    effects = raft.step(NOW, PeerRestarted(N3)) + raft.step(NOW + HEARTBEAT_NS, Timeout())
    assert snapshot_requests(reject_from_n3(raft, effects)) == []

    raft.step(NOW + HEARTBEAT_NS, SnapshotSent(N3, Term(1), accepted=False))
    effects = raft.step(NOW + 2 * HEARTBEAT_NS, Timeout())
    assert snapshot_requests(reject_from_n3(raft, effects)) == [SendSnapshot(N3, Term(1))]


def test_leader_probes_before_sending_a_snapshot_after_a_rejection() -> None:
    """Reordered messages may have delivered entries that the leader has compacted since."""
    raft = make_working_leader(log_entries_kept=0, compact_entries=1)
    raft.step(NOW, rejection(N3, 1, 1, hint=(0, 0)))
    effects = raft.step(NOW, propose(b"x"))
    raft.step(NOW, rejection(N3, 1, 2, hint=(1, 1)))
    complete_persists(raft, effects)
    complete_applies(raft, raft.step(NOW, acknowledgement(N2, 1, 2)))
    raft.step(NOW, Checkpointed(raft.status().applied))
    grow(raft, 3)

    effects = raft.step(NOW, acknowledgement(N3, 1, 1))

    assert snapshot_requests(effects) == []
    assert appends(effects, N3)[-1].prev_log_index == raft.status().first_index - 1


def test_slow_follower_disk_does_not_trigger_a_snapshot_after_a_rejection() -> None:
    """The follower's hint shows that it has entry 2, but it acknowledges only the durable entry 1."""
    raft = make_working_leader(log_entries_kept=0, compact_entries=1)
    effects = raft.step(NOW, propose(b"x", b"y"))
    raft.step(NOW, rejection(N3, 1, 3, hint=(1, 2)))
    complete_persists(raft, effects)
    complete_applies(raft, raft.step(NOW, acknowledgement(N2, 1, 2)))
    raft.step(NOW, Checkpointed(raft.status().applied))
    complete_applies(raft, raft.step(NOW, propose(b"z")))

    assert snapshot_requests(raft.step(NOW, acknowledgement(N3, 1, 1))) == []


def test_rejection_with_messages_in_flight_does_not_trigger_a_snapshot() -> None:
    """One message has overtaken another, whose entries the leader has already compacted."""
    raft = make_working_leader(log_entries_kept=0, compact_entries=1)
    grow(raft, 3)

    effects = raft.step(NOW, rejection(N3, 1, 3, hint=(1, 1)))

    assert snapshot_requests(effects) == []
    assert snapshot_requests(reject_from_n3(raft, effects)) == [SendSnapshot(N3, Term(1))]
