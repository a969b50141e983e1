"""The follower's side of snapshots: when a received snapshot replaces the log."""

from __future__ import annotations

from huton.core.raft.effects import DropSnapshot, PersistSnapshot
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.types import Term
from tests.core.raft.harness import N2, NOW, entries_of, make_follower, of_type, snapshot_of

TERMS = (1, 1, 1, 1)


def test_log_that_contains_the_snapshots_last_entry_is_kept() -> None:
    """The leader may rely on the entries after it (Figure 13, receiver step 6)."""
    raft = make_follower(log_terms=TERMS)

    effects = raft.step(NOW, SnapshotReceived(N2, Term(1), snapshot_of(entries_of(TERMS), 2), source=7))

    assert of_type(effects, DropSnapshot) == [DropSnapshot(7, redundant=True)]
    assert raft.status().last_index == 4
    assert raft.status().commit_index == 2


def test_log_that_conflicts_with_the_snapshot_is_discarded() -> None:
    """The entries after the conflict also contradict the leader's log (Figure 13, receiver step 7)."""
    raft = make_follower(term=2, log_terms=TERMS)
    snapshot = snapshot_of(entries_of((1, 2)), 2)

    effects = raft.step(NOW, SnapshotReceived(N2, Term(2), snapshot, source=7))

    assert [effect.snapshot for effect in of_type(effects, PersistSnapshot)] == [snapshot]
    assert raft.status().last_index == 2
