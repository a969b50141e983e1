"""The durability rules R1 to R10 of docs/internals/disk.md: what must wait for the disk, and what need not.

Each test leaves a write pending, checks which messages are sent meanwhile, and then completes the write.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton.core.raft import Raft
from huton.core.raft.durability import DEFERRED_SENDS_MAX
from huton.core.raft.effects import (
    Apply,
    Committed,
    FailureReason,
    Persist,
    ProposalUndecided,
    ReadLog,
    RequestRejected,
)
from huton.core.raft.events import LogRead, Persisted, PersistFailed, Timeout
from huton.core.raft.messages import AppendEntriesReply, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from huton.core.raft.types import HardState, RequestId, Role, Term
from tests.core.raft.harness import (
    BOOTED_AT,
    ELECTION_NS,
    N1,
    N2,
    N3,
    NOW,
    acknowledgement,
    append,
    appends,
    campaign,
    complete_applies,
    complete_persists,
    entries_of,
    make_candidate,
    make_follower,
    make_leader,
    make_raft,
    make_working_leader,
    of_type,
    pre_campaign,
    pre_vote,
    pre_vote_reply,
    propose,
    read,
    rejection_reply,
    request_vote,
    sent,
    success_reply,
    vote,
)

# --------------------------------------------------------------------- R1 votes


def test_r1_vote_is_sent_only_when_durable() -> None:
    """R1: term and vote are durable in one atomic record before the granted RequestVoteReply is sent."""
    raft = make_raft()

    effects = raft.step(NOW, request_vote(N2, 1))
    assert [persist.hard_state for persist in of_type(effects, Persist)] == [HardState(Term(1), N2)]
    assert sent(effects) == []

    assert sent(raft.step(NOW, Persisted(1))) == [RequestVoteReply(term=Term(1), granted=True)]


def test_r1_a_repeated_request_is_not_answered_before_the_vote_is_durable() -> None:
    """R1: a duplicate of the request must wait for the same write as the original."""
    raft = make_raft()
    raft.step(NOW, request_vote(N2, 1))

    assert sent(raft.step(NOW, request_vote(N2, 1))) == []

    granted = RequestVoteReply(term=Term(1), granted=True)
    assert sent(raft.step(NOW, Persisted(1))) == [granted, granted]


def test_r1_vote_waits_even_if_the_term_is_durable() -> None:
    """R1: the term may already be on disk, but the vote is not."""
    raft = make_raft(term=5)

    effects = raft.step(NOW, request_vote(N2, 5))

    assert sent(effects) == []
    assert [persist.hard_state for persist in of_type(effects, Persist)] == [HardState(Term(5), N2)]
    assert sent(complete_persists(raft, effects)) == [RequestVoteReply(term=Term(5), granted=True)]


def test_r1_rejection_with_a_durable_term_is_sent_immediately() -> None:
    """R1: a rejection need not wait if the term that it carries is already durable."""
    raft = make_raft(term=5, voted_for=N3)

    assert sent(raft.step(NOW, request_vote(N2, 5))) == [RequestVoteReply(term=Term(5), granted=False)]


def test_r1_a_vote_survives_a_restart() -> None:
    """R1: after a crash, the new process is bound by the vote on disk."""
    raft = make_raft(term=5, voted_for=N3)

    refused = sent(raft.step(NOW, request_vote(N2, 5, last_log=(9, 9))))
    granted = complete_persists(raft, raft.step(NOW, request_vote(N3, 5)))

    assert refused == [RequestVoteReply(term=Term(5), granted=False)]
    assert sent(granted) == [RequestVoteReply(term=Term(5), granted=True)]


# --------------------------------------------------------------- R2 candidacies


def test_r2_request_vote_is_sent_only_when_own_vote_is_durable() -> None:
    """R2: the candidate's term and its vote for itself are durable before it sends RequestVote."""
    raft = make_raft()

    effects = campaign(raft)
    assert [persist.hard_state for persist in of_type(effects, Persist)] == [HardState(Term(1), N1)]
    assert sent(effects) == []

    requests = sent(raft.step(NOW, Persisted(1)))
    assert [type(message) for message in requests] == [RequestVote, RequestVote]


def test_r2_the_own_vote_counts_only_when_it_is_durable() -> None:
    """R2: the self-vote counts once it is durable. (A peer's vote can only arrive first from an earlier process.)"""
    raft = make_raft()
    campaign(raft)

    raft.step(NOW, vote(N2, 1))
    assert raft.status().role is Role.CANDIDATE

    raft.step(NOW, Persisted(1))
    assert raft.status().role is Role.LEADER


def test_r2_a_single_voter_waits_for_its_disk() -> None:
    """R2 also applies when there are no other voters."""
    raft = make_raft(size=1)
    pre_campaign(raft)

    assert (raft.status().role, raft.status().term) == (Role.CANDIDATE, 1)
    raft.step(NOW, Persisted(1))

    assert raft.status().role is Role.LEADER


def test_r2_request_vote_waits_for_the_log_that_it_advertises() -> None:
    """R2: the log must be durable up to the advertised last index, including entries that are still being written."""
    raft = make_raft(term=1)
    raft.step(BOOTED_AT, append(N2, 1, terms=(1, 1)))
    timeout = raft.deadline()
    assert timeout is not None
    raft.step(timeout, Timeout())
    effects = raft.step(timeout, pre_vote_reply(N3, 2))
    assert raft.status().role is Role.CANDIDATE
    assert [persist.seq for persist in of_type(effects, Persist)] == [2]

    assert sent(raft.step(timeout, Persisted(1))) == []
    requests = sent(raft.step(timeout, Persisted(2)))

    assert {(m.last_log_index, m.last_log_term) for m in requests if isinstance(m, RequestVote)} == {(2, 1)}


def test_r2_candidate_that_becomes_follower_drops_its_vote_requests() -> None:
    """R2: another node won the term while the vote was being written, and replaced the advertised entries."""
    raft = make_raft(log_terms=(1, 1), term=1)
    campaign(raft)

    raft.step(NOW, append(N2, 2, prev=(1, 1), terms=(2,)))
    late = [message for seq in (1, 2) for message in sent(raft.step(NOW, Persisted(seq)))]

    assert raft.status().role is Role.FOLLOWER
    assert {type(message) for message in late} == {AppendEntriesReply}


def test_r2_pre_votes_need_no_disk() -> None:
    """R2: pre-vote messages are sent immediately, and nothing is written for them."""
    raft = make_raft()

    effects = pre_campaign(raft)

    assert of_type(effects, Persist) == []
    assert [type(message) for message in sent(effects)] == [PreVote, PreVote]


# ----------------------------------------------------------- R3 acknowledgements


def test_r3_entries_are_acknowledged_when_they_are_durable() -> None:
    """R3: entries up to the match index are durable before the follower acknowledges them."""
    raft = make_follower()

    effects = raft.step(NOW, append(N2, 1, terms=(1, 1)))
    assert sent(effects) == []

    assert sent(raft.step(NOW, Persisted(1))) == [success_reply(1, 2)]


def test_r3_duplicates_of_unsynced_entries_are_not_acknowledged_early() -> None:
    """R3: an entry in the in-memory log is not necessarily on disk."""
    raft = make_follower()
    raft.step(NOW, append(N2, 1, terms=(1, 1)))

    effects = raft.step(NOW, append(N2, 1, terms=(1, 1)))

    assert max((m.index for m in sent(effects) if isinstance(m, AppendEntriesReply)), default=0) == 0
    assert sent(raft.step(NOW, Persisted(1)))[-1] == success_reply(1, 2)


def test_r3_heartbeat_does_not_acknowledge_unsynced_entries() -> None:
    """R3: match = min(prev + n, durable)."""
    raft = make_follower()
    raft.step(NOW, append(N2, 1, terms=(1, 1)))

    effects = raft.step(NOW, append(N2, 1, prev=(1, 2)))

    assert sent(effects) in ([], [success_reply(1, 0)])


def test_r3_match_index_is_limited_to_what_the_message_matched() -> None:
    """R3: entries beyond the message may be from another leader, so the last log index must not be used."""
    raft = make_raft(log_terms=(1, 1, 1), term=1)

    assert sent(raft.step(NOW, append(N2, 1, prev=(1, 1)))) == [success_reply(1, 1)]
    assert sent(raft.step(NOW, append(N2, 1, prev=(1, 1), terms=(1,)))) == [success_reply(1, 2)]


def test_r3_each_completed_write_acknowledges_only_its_own_entries() -> None:
    """R3: a Persisted covers its own entries, not those of a later write."""
    raft = make_follower()
    raft.step(NOW, append(N2, 1, terms=(1, 1)))
    raft.step(NOW, append(N2, 1, prev=(1, 2), terms=(1,)))

    assert sent(raft.step(NOW, Persisted(1)))[-1:] == [success_reply(1, 2)]
    assert sent(raft.step(NOW, Persisted(2)))[-1:] == [success_reply(1, 3)]


def test_r3_persisted_implies_all_earlier_writes() -> None:
    """D3: ``Persisted(seq)`` follows the sync, and implies all lower sequence numbers."""
    raft = make_follower()
    raft.step(NOW, append(N2, 1, terms=(1, 1)))
    raft.step(NOW, append(N2, 1, prev=(1, 2), terms=(1,)))

    assert sent(raft.step(NOW, Persisted(2)))[-1:] == [success_reply(1, 3)]
    assert raft.step(NOW, Persisted(1)) == []
    assert raft.status().durable_index == 3


def test_r3_a_rejection_needs_no_disk() -> None:
    """R3: a rejection with a conflict hint is sent immediately if its term is durable."""
    raft = make_follower()
    raft.step(NOW, append(N2, 1, terms=(1, 1)))

    assert sent(raft.step(NOW, append(N2, 1, prev=(1, 5)))) == [rejection_reply(1, 5, hint=(1, 2))]


def test_truncation_a_late_persisted_does_not_mark_replaced_entries() -> None:
    """R3: a truncation caps the durable index and all pending writes at ``truncate_from - 1``."""
    raft = make_raft(log_terms=(1,), term=1)
    raft.step(NOW, append(N2, 1, prev=(1, 1), terms=(1, 1, 1)))  # 2..4 of term 1, seq 1
    effects = raft.step(NOW, append(N3, 2, prev=(1, 2), terms=(2, 2, 2)))  # 3..5 of term 2, seq 2
    assert [(p.seq, p.truncate_from) for p in of_type(effects, Persist)] == [(2, 3)]

    late = raft.step(NOW, Persisted(1))
    assert raft.status().durable_index == 2
    assert all(not isinstance(m, AppendEntriesReply) or m.index <= 2 for m in sent(late))

    assert sent(raft.step(NOW, Persisted(2)))[-1:] == [success_reply(2, 5)]
    assert raft.status().durable_index == 5


def test_truncation_lowers_the_durable_index() -> None:
    """R3: an acknowledgement also waits for the truncation to be durable."""
    raft = make_raft(log_terms=(1, 1, 1), term=1)

    effects = raft.step(NOW, append(N2, 2, prev=(1, 1), terms=(2,)))
    assert raft.status().durable_index == 1
    assert sent(effects) == []

    assert sent(raft.step(NOW, Persisted(1))) == [success_reply(2, 2)]
    assert raft.status().durable_index == 2


def test_truncation_caps_every_pending_write() -> None:
    """R3: all earlier writes are capped, even if they complete one by one."""
    raft = make_raft(log_terms=(1,), term=1)
    raft.step(NOW, append(N2, 1, prev=(1, 1), terms=(1,)))  # seq 1: 2
    raft.step(NOW, append(N2, 1, prev=(1, 2), terms=(1,)))  # seq 2: 3
    raft.step(NOW, append(N2, 1, prev=(1, 3), terms=(1,)))  # seq 3: 4
    raft.step(NOW, append(N3, 2, prev=(1, 1), terms=(2, 2, 2)))  # seq 4: 2..4 of term 2

    for seq in (1, 2, 3):
        raft.step(NOW, Persisted(seq))
        assert raft.status().durable_index == 1
    raft.step(NOW, Persisted(4))

    assert raft.status().durable_index == 4


def test_acknowledgement_goes_only_to_the_leader_of_its_term() -> None:
    """R3: a previous leader's entries that become durable under a new leader are not acknowledged to it."""
    raft = make_raft(term=1)
    raft.step(NOW, append(N2, 1, terms=(1, 1)))  # seq 1
    raft.step(NOW, append(N3, 2))  # a new leader without those entries; seq 2 writes the term

    released = sent(complete_persists(raft, raft.step(NOW, Persisted(2))))

    assert [m.index for m in released if isinstance(m, AppendEntriesReply)] == [0]


def test_entries_matched_with_a_previous_leader_are_not_acknowledged_to_the_next() -> None:
    """R3: only entries that *this* leader has matched count; the rest of the log may differ from its own."""
    raft = make_raft(term=1)
    raft.step(NOW, append(N2, 1, terms=(1, 1, 1)))  # seq 1
    raft.step(NOW, append(N3, 2, terms=(1, 1)))  # seq 2 writes the term; two entries are known to match

    replies = [m for m in sent(raft.step(NOW, Persisted(2))) if isinstance(m, AppendEntriesReply)]

    assert raft.status().durable_index == 3
    assert replies[-1:] == [success_reply(2, 2)]


# -------------------------------------------------------------------- R4 terms


def test_r4_new_term_is_durable_before_any_message_carries_it() -> None:
    """R4: a newly learned term is durable before an acknowledgement with that term is sent."""
    raft = make_raft()

    effects = raft.step(NOW, append(N2, 3))
    assert [persist.hard_state for persist in of_type(effects, Persist)] == [HardState(Term(3), None)]
    assert sent(effects) == []

    assert sent(raft.step(NOW, Persisted(1))) == [success_reply(3, 0)]


def test_r4_rejections_wait_for_a_new_term_too() -> None:
    """R4 also applies to rejections of votes, pre-votes and entries."""
    raft = make_raft(log_terms=(2,), term=2)

    effects = raft.step(NOW, request_vote(N2, 3, last_log=(1, 1)))
    effects += raft.step(NOW, pre_vote(N2, 3, last_log=(1, 1)))
    effects += raft.step(NOW, append(N3, 2))
    assert sent(effects) == []

    assert sent(raft.step(NOW, Persisted(1))) == [
        RequestVoteReply(term=Term(3), granted=False),
        PreVoteReply(term=Term(3), granted=False),
        rejection_reply(3, 0, hint=(0, 0)),
    ]


def test_r4_deposed_leader_sends_nothing_until_the_new_term_is_durable() -> None:
    """R4: this also applies to a term learned from a reply."""
    raft = make_leader()

    effects = raft.step(NOW, vote(N3, 7, granted=False))

    assert [persist.hard_state for persist in of_type(effects, Persist)] == [HardState(Term(7), None)]
    assert sent(effects) == []


# ------------------------------------------------- R5, R6: the leader's own disk


def test_r5_a_leader_sends_entries_before_it_has_synced_them() -> None:
    """R5: an entry need not be durable on the leader before it is replicated (thesis §10.2.1)."""
    raft = make_working_leader()

    effects = raft.step(NOW, propose(b"x"))

    assert [len(message.entries) for message in appends(effects)] == [1, 1]


def test_r6_a_leader_counts_itself_only_when_durable() -> None:
    """R6: the leader's copy counts towards a commit only once it is durable."""
    raft = make_working_leader(size=3)
    raft.step(NOW, propose(b"x"))
    seq = 3  # vote, no-op, x

    raft.step(NOW, acknowledgement(N2, 1, 2))
    assert raft.status().commit_index == 1

    effects = raft.step(NOW, Persisted(seq))
    assert raft.status().commit_index == 2
    assert [committed.id for committed in of_type(effects, Committed)] == [1]


def test_r6_followers_can_form_a_quorum_without_the_leader() -> None:
    """R6: a quorum of followers commits an entry before the leader has synced it (thesis §10.2.1)."""
    raft = make_working_leader(size=3)
    raft.step(NOW, propose(b"x"))
    raft.step(NOW, acknowledgement(N2, 1, 2))

    effects = raft.step(NOW, acknowledgement(N3, 1, 2))

    assert [committed.index for committed in of_type(effects, Committed)] == [2]


# --------------------------------------------------------------- R7, R9: apply


def test_r7_a_leader_applies_only_what_is_on_its_own_disk() -> None:
    """R7: an entry must be committed and locally durable before it is applied."""
    raft = make_working_leader(size=3)
    raft.step(NOW, propose(b"x"))
    raft.step(NOW, acknowledgement(N2, 1, 2))
    effects = raft.step(NOW, acknowledgement(N3, 1, 2))
    assert of_type(effects, Apply) == []

    [apply] = of_type(raft.step(NOW, Persisted(3)), Apply)
    assert apply.first_index == 2


def test_r7_a_follower_applies_only_what_is_on_its_own_disk() -> None:
    """R7: a follower may learn of a commit before the entry is on its own disk."""
    raft = make_follower()

    effects = raft.step(NOW, append(N2, 1, terms=(1, 1), commit=2))
    assert raft.status().commit_index == 2
    assert of_type(effects, Apply) == []

    [apply] = of_type(raft.step(NOW, Persisted(1)), Apply)
    assert (apply.first_index, len(apply.entries)) == (1, 2)


@pytest.mark.parametrize("is_reading", [False, True])
def test_r7_a_follower_applies_only_in_a_durable_term(is_reading) -> None:
    """R7: else a checkpoint could outlive the term in a crash, and an earlier leader's entries conflict with it."""
    raft = make_raft(log_terms=(1, 2), term=3)
    effects = raft.step(NOW, append(N2, 3, prev=(2, 2), commit=1)) if is_reading else []

    effects += raft.step(NOW, append(N3, 4, prev=(2, 2), commit=2))
    for _ in of_type(effects, ReadLog):
        effects += raft.step(NOW, LogRead(1, entries_of((1, 2), 1)))
    assert of_type(effects, Apply) == []

    assert of_type(raft.step(NOW, Persisted(1)), ReadLog)
    [apply] = of_type(raft.step(NOW, LogRead(1, entries_of((1, 2), 1))), Apply)
    assert len(apply.entries) == 2


def test_r7_each_entry_is_applied_once() -> None:
    """D4: entries after the recovered applied index are applied in order, exactly once."""
    raft = make_raft(term=1)
    effects = complete_persists(raft, raft.step(NOW, append(N2, 1, terms=(1, 1), commit=2)))
    effects += complete_persists(raft, raft.step(NOW, append(N2, 1, terms=(1, 1, 1), commit=3)))
    effects = complete_applies(raft, effects)
    effects += raft.step(NOW, append(N2, 1, terms=(1, 1, 1), commit=3))

    indexes = [apply.first_index + n for apply in of_type(effects, Apply) for n in range(len(apply.entries))]
    assert indexes == [1, 2, 3]


def test_r9_advancing_the_commit_index_writes_nothing() -> None:
    """R9: the commit index need not be durable."""
    raft = make_raft(log_terms=(1, 1), term=1)

    assert of_type(raft.step(NOW, append(N2, 1, prev=(1, 2), commit=2)), Persist) == []


def test_r9_after_a_restart_the_commit_index_is_what_was_applied() -> None:
    """R9: 'commitIndex: initialized to 0' (Figure 2), or to the durable applied index, which was committed."""
    assert make_raft(log_terms=(1, 1, 1), term=1).status().commit_index == 0
    assert make_raft(log_terms=(1, 1, 1), term=1, applied=2).status().commit_index == 2


# --------------------------------------------------------------- R10 restarts


def test_r10_restarted_leader_is_a_follower() -> None:
    """R10: a restarted node never resumes leadership of a term that it led."""
    raft = make_raft(log_terms=(1,), term=1, voted_for=N1)
    assert raft.status().role is Role.FOLLOWER

    raft.step(BOOTED_AT, vote(N2, 1))
    raft.step(BOOTED_AT, acknowledgement(N3, 1, 1))
    effects = raft.step(BOOTED_AT, propose(b"x"))

    assert raft.status().role is Role.FOLLOWER
    assert of_type(effects, RequestRejected) == [RequestRejected(RequestId(1), FailureReason.NOT_LEADER, None)]


# ------------------------------------------------------------- limit on held messages


def test_messages_waiting_for_the_disk_are_limited() -> None:
    """Messages beyond ``DEFERRED_SENDS_MAX`` are dropped, as the network may do."""
    raft = make_raft()
    for _ in range(DEFERRED_SENDS_MAX + 10):
        assert sent(raft.step(NOW, request_vote(N2, 1))) == []

    assert len(sent(raft.step(NOW, Persisted(1)))) == DEFERRED_SENDS_MAX
    assert len(sent(raft.step(NOW, request_vote(N2, 1)))) == 1


# ---------------------------------------------------------- D6: the disk fails


def test_d6_failed_sync_halts_the_core_and_fails_all_requests() -> None:
    """D6: any sync error is ``PersistFailed`` and ends the process, without a retry."""
    raft = make_working_leader()
    raft.step(NOW, propose(b"x", b"y"))
    raft.step(NOW, read(3, 4))
    raft.step(NOW, read(5))

    effects = raft.step(NOW, PersistFailed(3, "input/output error"))

    assert sorted(undecided.id for undecided in of_type(effects, ProposalUndecided)) == [1, 2]
    assert sorted(rejected.id for rejected in of_type(effects, RequestRejected)) == [3, 4, 5]
    assert (sent(effects), of_type(effects, Persist), of_type(effects, Committed)) == ([], [], [])
    assert raft.status().role is Role.FOLLOWER
    assert raft.deadline() is None


@pytest.mark.parametrize("make", [make_follower, make_candidate, make_leader])
def test_d6_halted_core_rejects_all_events(make: Callable[[], Raft]) -> None:
    """D6: after a failed fsync the disk's contents are unknown, so the node must make no more promises."""
    raft = make()
    raft.step(NOW, PersistFailed(1, "input/output error"))

    for event in (Persisted(1), append(N2, 9), request_vote(N2, 9), Timeout()):
        with pytest.raises(RuntimeError):
            raft.step(NOW + 10 * ELECTION_NS, event)


def test_d6_held_messages_are_dropped_after_a_failed_sync() -> None:
    """D6: a vote that waits for a failed sync is never sent."""
    raft = make_raft()
    raft.step(NOW, request_vote(N2, 1))

    assert sent(raft.step(NOW, PersistFailed(1, "input/output error"))) == []


# ------------------------------------------------------------ sequence numbers


def test_writes_are_numbered_consecutively() -> None:
    """Sequence numbers start at 1 in each process, and a step emits at most one ``Persist``."""
    raft = make_raft()
    seqs = []
    for event in (append(N2, 1, terms=(1,)), append(N2, 1), append(N2, 2, prev=(1, 1), terms=(2,)), append(N3, 3)):
        effects = raft.step(NOW, event)
        seqs.append([persist.seq for persist in of_type(effects, Persist)])

    assert seqs == [[1], [], [2], [3]]


def test_term_and_entries_of_one_message_are_one_write() -> None:
    """D2: the hard state is written atomically with its entries, or before them."""
    raft = make_raft(log_terms=(1, 1), term=1)

    [persist] = of_type(raft.step(NOW, append(N2, 2, prev=(1, 1), terms=(2,))), Persist)

    assert persist.hard_state == HardState(Term(2), None)
    assert (persist.truncate_from, persist.first_index, len(persist.entries)) == (2, 2, 1)
