"""Members that run on a copy of their disk, and members that hold the only copy of a committed entry."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft import Raft
from huton.core.raft.effects import CatchUp, ReadReady, Send
from huton.core.raft.events import CaughtUp, PeerRestarted, ReadIndex, Receive, Timeout
from huton.core.raft.messages import AppendEntries, PreVoteReply, RequestVoteReply
from huton.core.raft.types import HardState, RaftConfig, Role
from huton.errors import SafetyViolation
from tests.core.raft.harness import (
    ELECTION_NS,
    HEARTBEAT_NS,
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
    propose,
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


def test_a_copy_repeats_its_read_until_one_completes() -> None:
    raft = restart([1], is_copy=True, applied=1)
    heartbeat = append(N2, 1, prev=(1, 1), commit=1)

    for in_time in (False, True):
        assert (raft.step(NOW, heartbeat) + raft.step(NOW, heartbeat)).count(CatchUp()) == 1
        assert raft.is_unconfirmed
        raft.step(NOW, CaughtUp(in_time))

    assert not raft.is_unconfirmed
    assert CatchUp() not in raft.step(NOW, heartbeat)


def test_a_copy_is_not_confirmed_during_its_campaign() -> None:
    raft = restart([1], is_copy=True, applied=1)
    raft.step(NOW, append(N2, 1, prev=(1, 1), commit=1))
    raft.step(NOW + ELECTION_NS, Timeout())

    raft.step(NOW + ELECTION_NS, CaughtUp(in_time=True))

    assert (raft.role, raft.is_unconfirmed) == (Role.PRE_CANDIDATE, True)


def test_a_removal_notice_does_not_rely_on_the_earlier_read_of_a_copy() -> None:
    raft = restart([1], is_copy=True, applied=1)
    raft.step(NOW, append(N2, 1, prev=(1, 1), commit=1))
    assert CatchUp() not in raft.step(NOW, pre_vote(N4, 2, last_log=(1, 1)))

    assert raft.step(NOW, CaughtUp(in_time=True)) == [CatchUp()]
    assert [reply.removed_at for reply in sent(raft.step(NOW, CaughtUp(in_time=True)))] == [1]


def deliver(nodes, now, events, passes):
    """Deliver *events* and the messages that *passes* selects, and yield after each. N1 answers the reads of N2."""
    read_index = None
    while events:
        id, event = events.pop(0)
        raft = nodes[id]
        for effect in complete_applies(raft, complete_persists(raft, raft.step(now, event), now), now):
            if isinstance(effect, Send) and passes(id, effect.to):
                events.append((effect.to, Receive(id, effect.message)))
            elif isinstance(effect, CatchUp):
                events.append((N1, ReadIndex((1,), id, raft.current_term)))
            elif isinstance(effect, ReadReady):
                read_index = effect.index
        if read_index is not None and nodes[N2].applied >= read_index:
            read_index = None
            events.insert(0, (N2, CaughtUp(in_time=True)))
        yield


def test_a_running_leader_confirms_a_copy_only_with_its_follower_commits() -> None:
    """The leader's commit index does not cover a write that the follower has committed with the leader alone."""
    nodes = {id: make_raft(id) for id in (N1, N2, N3)}
    nodes[N1].step(NOW, Timeout())
    now = NOW + 10 * ELECTION_NS
    list(deliver(nodes, now, [(N1, Timeout())], lambda *_: True))
    write = attrs.evolve(propose(b"x"), requesters=(N2,))
    list(deliver(nodes, now, [(N1, write)], lambda *link: link == (N1, N2)))
    assert [raft.commit_index for raft in nodes.values()] == [1, 2, 1]

    disk = attrs.evolve(recovered_state_of(entries_of([1]), HardState(1, N1)), is_copy=True, applied=1)
    copy = nodes[N2] = Raft(nodes[N2].config, disk, lambda: ELECTION_NS, lambda _: False)
    nodes[N1].step(now, PeerRestarted(N2))  # The message with the write is lost, so a heartbeat arrives first.
    for _ in deliver(nodes, now + HEARTBEAT_NS, [(N1, Timeout())], lambda *link: N3 not in link):
        assert copy.is_unconfirmed or copy.applied == 2

    assert not copy.is_unconfirmed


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
