"""A message that only carries a new commit index waits for other traffic to the same peer."""

from __future__ import annotations

import attrs

from huton.core.raft.messages import AppendEntries, PreVoteReply
from huton.core.raft.types import Entry, EntryKind, Index, NodeId, Term
from huton.core.replica.outbox.commit_updates import COMMIT_UPDATE_DELAY_NS, CommitUpdates
from huton.core.wire.forwarding import WriteAnswers

A, B = NodeId("a"), NodeId("b")
ENTRY = Entry(Term(1), EntryKind.COMMAND, 0, b"")
FIRST = AppendEntries(
    term=Term(1), prev_log_index=Index(0), prev_log_term=Term(0), leader_commit=Index(0), round=1, entries=(ENTRY,)
)
COMMIT_UPDATE = attrs.evolve(FIRST, prev_log_index=Index(1), leader_commit=Index(1), entries=())


def make() -> tuple[CommitUpdates, list[tuple[NodeId, object]]]:
    sent: list[tuple[NodeId, object]] = []
    updates = CommitUpdates(lambda to, message: sent.append((to, message)))
    updates.send(0, A, FIRST)
    updates.send(0, B, FIRST)
    sent.clear()
    return updates, sent


def test_next_entry_supersedes_the_commit_update() -> None:
    """Sequential writes then wake each follower only once per write."""
    updates, sent = make()
    updates.send(0, A, COMMIT_UPDATE)
    following = attrs.evolve(COMMIT_UPDATE, entries=(ENTRY,))

    updates.send(1, A, following)
    updates.flush_due(2 * COMMIT_UPDATE_DELAY_NS)

    assert sent == [(A, following)]


def test_each_commit_update_gets_the_full_delay() -> None:
    """Otherwise some would be sent between a commit and the next write."""
    updates, sent = make()
    updates.send(0, A, COMMIT_UPDATE)
    updates.send(1, A, attrs.evolve(COMMIT_UPDATE, entries=(ENTRY,)))

    updates.reset_timer()
    updates.send(COMMIT_UPDATE_DELAY_NS, A, attrs.evolve(COMMIT_UPDATE, leader_commit=Index(2)))
    updates.reset_timer()
    updates.flush_due(COMMIT_UPDATE_DELAY_NS)

    assert (len(sent), updates.deadline) == (1, 2 * COMMIT_UPDATE_DELAY_NS)


def test_commit_update_is_sent_after_the_delay() -> None:
    """A follower's state lags by no more than this delay."""
    updates, sent = make()
    updates.send(7, A, COMMIT_UPDATE)
    updates.send(8, B, COMMIT_UPDATE)
    assert updates.deadline == 7 + COMMIT_UPDATE_DELAY_NS

    updates.flush_due(6 + COMMIT_UPDATE_DELAY_NS)
    assert sent == []
    updates.flush_due(7 + COMMIT_UPDATE_DELAY_NS)

    assert sent == [(A, COMMIT_UPDATE), (B, COMMIT_UPDATE)]
    assert updates.deadline is None


def test_commit_update_is_sent_before_other_messages_to_the_peer() -> None:
    """The reply to a read must not arrive before the commit index that the read waits for."""
    updates, sent = make()
    updates.send(0, A, COMMIT_UPDATE)
    updates.send(0, B, COMMIT_UPDATE)
    answer = PreVoteReply(term=Term(1), granted=False)

    updates.send(0, A, answer)

    assert sent == [(A, COMMIT_UPDATE), (A, answer)]


def test_heartbeats_rounds_and_new_terms_do_not_wait() -> None:
    """The leader is waiting for the replies to these messages."""
    for message in (
        attrs.evolve(COMMIT_UPDATE, leader_commit=Index(0)),
        attrs.evolve(COMMIT_UPDATE, round=2),
        attrs.evolve(COMMIT_UPDATE, term=Term(2)),
    ):
        updates, sent = make()
        updates.send(0, A, message)
        assert sent == [(A, message)]
        assert updates.deadline is None


def answer(applied: int | None) -> WriteAnswers:
    return WriteAnswers(epoch=1, answers=(), applied=None if applied is None else (Index(applied), Term(1)))


def test_write_reply_supersedes_the_commit_update() -> None:
    """The follower is woken once, whichever of the two messages the leader produces first."""
    for messages in ((COMMIT_UPDATE, answer(1)), (answer(1), COMMIT_UPDATE)):
        updates, sent = make()
        for message in messages:
            updates.send(0, A, message)
        updates.flush_due(2 * COMMIT_UPDATE_DELAY_NS)
        assert sent == [(A, answer(1))]

        heartbeat = COMMIT_UPDATE
        updates.send(1, A, heartbeat)
        assert sent[1:] == [(A, heartbeat)]


def test_write_reply_with_a_lower_or_missing_index_supersedes_nothing() -> None:
    """Other writes may have committed since, and older versions rely on commit updates alone."""
    more = attrs.evolve(COMMIT_UPDATE, leader_commit=Index(2))
    updates, sent = make()
    updates.send(0, A, answer(1))
    updates.send(0, A, more)
    updates.flush_due(COMMIT_UPDATE_DELAY_NS)
    assert sent == [(A, answer(1)), (A, more)]

    updates, sent = make()
    updates.send(0, A, COMMIT_UPDATE)
    updates.send(0, A, answer(None))
    assert sent == [(A, COMMIT_UPDATE), (A, answer(None))]
