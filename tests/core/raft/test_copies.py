"""Members that run on a copy of their disk, and members that hold the only copy of a committed entry."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft import Raft
from huton.core.raft.events import Receive
from huton.core.raft.messages import AppendEntries, PreVoteReply, RequestVoteReply
from huton.core.raft.types import HardState, RaftConfig, Role
from huton.errors import SafetyViolation
from tests.core.raft.harness import (
    ELECTION_NS,
    N1,
    N2,
    N3,
    N4,
    NOW,
    append,
    complete_applies,
    complete_persists,
    entries_of,
    entry_of,
    make_candidate,
    make_raft,
    pre_campaign,
    pre_vote,
    recovered_state_of,
    request_vote,
    sent,
    vote,
    win_election,
)


def restart(log_terms, *, size=3, **recovered):
    state = attrs.evolve(recovered_state_of(entries_of(log_terms), HardState(log_terms[-1]), size=size), **recovered)
    return Raft(RaftConfig(id=N1), state, lambda: ELECTION_NS, lambda _: False)


def test_a_copy_marks_its_votes() -> None:
    raft = restart([1], is_copy=True)

    effects = raft.step(NOW, pre_vote(N2, 2, last_log=(1, 1))) + raft.step(NOW, request_vote(N2, 2, last_log=(1, 1)))

    assert [(reply.granted, reply.unconfirmed) for reply in sent(complete_persists(raft, effects))] == [
        (True, True)
    ] * 2


def test_a_pre_vote_with_a_copy_raises_no_term() -> None:
    raft = make_raft()
    pre_campaign(raft)

    raft.step(NOW, Receive(N2, PreVoteReply(term=1, granted=True, unconfirmed=True)))

    assert (raft.role, raft.current_term, raft.unconfirmed_voters) == (Role.PRE_CANDIDATE, 0, (N2,))


@pytest.mark.parametrize(("size", "others"), [(2, []), (3, [N3]), (5, [N3, N4])])
def test_an_election_needs_a_confirmed_majority_or_all_voters(size, others) -> None:
    raft = make_candidate(size=size)

    for event in [
        Receive(N2, RequestVoteReply(term=1, granted=True, unconfirmed=True)),
        *(vote(id, 1) for id in others),
    ]:
        assert raft.role is Role.CANDIDATE
        raft.step(NOW, event)

    assert raft.role is Role.LEADER


def test_a_copy_that_wins_an_election_is_confirmed() -> None:
    raft = restart([1], is_copy=True)

    win_election(raft)

    assert not raft.is_unconfirmed


@pytest.mark.parametrize(("terms", "first_commit"), [([1, 2, 2], 3), ([1, 1, 2], 2)])
def test_a_copy_is_confirmed_once_it_has_all_committed_entries(terms, first_commit) -> None:
    """The first commit index of a new leader can be lower than its predecessor's."""
    raft = restart(terms[:2], is_copy=True, applied=2)
    complete_persists(raft, raft.step(NOW, append(N2, 2, prev=(terms[1], 2), commit=first_commit)))
    writes = raft.step(NOW, append(N2, 2, prev=(terms[1], 2), terms=[2], commit=3))
    assert raft.is_unconfirmed

    complete_applies(raft, complete_persists(raft, writes))

    assert not raft.is_unconfirmed


def test_a_restarted_member_keeps_the_entries_that_it_has_applied() -> None:
    before = make_raft()
    complete_persists(before, before.step(NOW, append(N2, 1, terms=[1, 1, 1], commit=2)))
    raft = restart([1, 1, 1], commit_mark=before.commit_mark)

    raft.step(NOW, append(N3, 2, prev=(1, 2), terms=[2]))
    with pytest.raises(SafetyViolation, match=r"committed entry 2 has term 1.*old copy"):
        raft.step(NOW, append(N3, 2, prev=(1, 1), terms=[2]))


def test_a_second_leader_of_a_term_is_recognized_by_its_stamps() -> None:
    """Its log may still be shorter than this member's."""
    raft = restart([1, 2, 2], commit_mark=(3, 2, 3))
    later = attrs.evolve(entry_of(2, 2), stamp=4)
    message = AppendEntries(term=2, prev_log_index=1, prev_log_term=1, leader_commit=1, round=0, entries=(later,))

    with pytest.raises(SafetyViolation, match="committed entry 2 differs"):
        raft.step(NOW, Receive(N3, message))


@pytest.mark.parametrize("mark", [(3, 1, 3), (2, 2, 2)])
def test_a_mark_for_an_entry_that_the_log_lacks_is_ignored(mark) -> None:
    """An older log may have been copied into the directory."""
    raft = restart([1, 1], commit_mark=mark)

    raft.step(NOW, append(N3, 3, prev=(1, 1), terms=[3]))

    assert raft.log.last_term == 3
