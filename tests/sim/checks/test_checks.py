"""Tests that each simulator check detects its violation, and accepts correct behaviour."""

from __future__ import annotations

import attrs
import pytest

from huton.core.kv.keyspace import NEXT_EXPIRY_KEY
from huton.core.raft.effects import DropSnapshot, Persist
from huton.core.raft.events import PeerUnreachable, Persisted, SnapshotReceived, SnapshotSent, Timeout
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from huton.core.raft.types import Entry, EntryKind, HardState, Index, RequestId, Role, Snapshot, Term
from huton.core.replica import Answer, Receive, Send, SubmitReads
from huton.core.replica.requests.read_your_writes import APPLY_TIMEOUT_NS
from huton.core.replica.sessions.table import Session
from huton.core.statemachine import ApplyContext
from huton.core.wire.forwarding import ForwardReads, WriteAnswers
from huton.sim.checks import CHECKS, Check
from huton.sim.checks.acked_entries import AckedEntriesRetained
from huton.sim.checks.clients import ReadYourWritesCheck
from huton.sim.checks.counters import CounterAccuracy
from huton.sim.checks.expiry import SweptUnderLoad
from huton.sim.checks.queue_bounds import QueueBounds
from huton.sim.checks.state_machine import EqualStates
from huton.sim.model.member import SimMember
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.world import World
from tests.sim.checks.running_world import (
    check_step,
    follower_of,
    leader_of,
    raft_state,
    raises_violation,
    world_halfway,
)
from tests.sim.worlds import calm_schedule


@pytest.fixture
def world() -> World:
    """A three-member world paused in a fault-free run, with a leader and some committed entries."""
    return world_halfway()


def test_fault_free_run_passes_all_checks(world: World) -> None:
    """The unmodified world passes every check. The other tests in this module rely on that."""
    for member in world.members.values():
        check_step(world, member)
    world.checks.run_full_check()
    assert len(world.checks.run_state.committed_terms) > 10
    assert raft_state(leader_of(world)).role is Role.LEADER


# ------------------------------------------------------------------ states and state changes


def test_election_safety(world: World) -> None:
    """At most one leader can be elected in a given term. (Figure 3)"""
    other = follower_of(world)
    raft_state(other).role = Role.LEADER
    with raises_violation("election-safety", "both leader in term"):
        check_step(world, other)


def test_leader_completeness(world: World) -> None:
    """A committed entry is present in the logs of the leaders of all higher terms. (Figure 3)"""
    follower = follower_of(world)
    state = raft_state(follower)
    state.log.truncate(Index(5))
    state.commit_index = state.applied = Index(4)
    state.current_term = Term(state.current_term + 1)
    state.role = Role.LEADER
    world.checks._previous[follower.name].commit_index = world.checks._previous[follower.name].applied = Index(4)
    for name in world.members:
        world.checks.run_state.votes[name, state.current_term] = follower.storage.identity.node_id
    with raises_violation("leader-completeness", "lacks committed entry 5"):
        check_step(world, follower)


def test_leader_needs_votes_from_a_quorum(world: World) -> None:
    """A candidate wins an election if it receives votes from a majority of the cluster for the same term. (§5.2)"""
    follower = follower_of(world)
    state = raft_state(follower)
    # All members voted for this one in the previous term. In the new term, it has only its own vote.
    for name in world.members:
        world.checks.run_state.votes[name, state.current_term] = follower.storage.identity.node_id
    state.current_term = Term(state.current_term + 1)
    state.voted_for = follower.storage.identity.node_id
    persist_hard_state(follower, HardState(state.current_term, state.voted_for))
    state.role = Role.LEADER
    with raises_violation("elected", f"term {state.current_term} without a quorum"):
        check_step(world, follower)


def test_candidate_counts_only_votes_that_were_cast(world: World) -> None:
    """A candidate may count a vote only if the voter cast it in that term. (§5.2)"""
    follower, voter = follower_of(world), leader_of(world)
    state, id = raft_state(follower), voter.storage.identity.node_id
    state.role, state.votes = Role.CANDIDATE, {id: True}
    event = Receive(id, RequestVoteReply(term=state.current_term, granted=True))
    with raises_violation("elected", f"vote from {voter.name} in term {state.current_term}"):
        check_step(world, follower, event=event)
    world.checks.run_state.votes[voter.name, state.current_term] = follower.storage.identity.node_id
    check_step(world, follower, event=event)


def test_candidate_needs_pre_votes_from_a_quorum(world: World) -> None:
    """A candidate only increments its term if it first learns from a majority that they would vote for it. (§9.6)"""
    follower, peer = follower_of(world), leader_of(world).storage.identity.node_id
    state = raft_state(follower)
    state.role, state.current_term = Role.CANDIDATE, Term(state.current_term + 1)
    state.voted_for = follower.storage.identity.node_id
    log = state.log
    ask = PreVote(term=state.current_term, last_log_index=log.last_index, last_log_term=log.last_term)
    request = RequestVote(term=state.current_term, last_log_index=log.last_index, last_log_term=log.last_term)
    persist_hard_state(follower, HardState(state.current_term, state.voted_for))
    granted = Receive(peer, PreVoteReply(term=state.current_term, granted=True))
    late = Receive(peer, PreVoteReply(term=Term(state.current_term - 1), granted=True))

    check_step(world, follower, event=granted)
    check_step(world, follower, event=late)
    check_step(world, follower, Send(peer, request))
    check_step(world, follower, Send(peer, ask))
    with raises_violation("pre-voted", r"only \[\] granted"):
        check_step(world, follower, Send(peer, request))


def test_leader_commits_only_entries_of_its_own_term(world: World) -> None:
    """Raft never commits log entries from previous terms by counting replicas. (§5.4.2)"""
    leader = leader_of(world)
    state = raft_state(leader)
    terms = [Term(1)] * (len(world.checks.run_state.committed_terms) + 1)
    state.log.append([entry(state.current_term)] * (len(terms) - state.log.last_index))
    state.current_term = Term(state.current_term + 1)
    state.role = Role.FOLLOWER
    check_step(world, leader)
    world.checks._previous[leader.name].role = state.role = Role.LEADER
    for member in world.members.values():
        member.storage._durable.entries.extend([entry(Term(1))] * (len(terms) - member.storage.durable_last_index))
    state.commit_index = Index(len(terms))
    with raises_violation("commits-own-term", f"commits entry {len(terms)} of term 1"):
        check_step(world, leader)


def test_vote_is_not_forgotten_within_its_term(world: World) -> None:
    """A member keeps votedFor until its term changes. (Figure 2)"""
    member = follower_of(world)
    assert raft_state(member).voted_for is not None
    raft_state(member).voted_for = None
    with raises_violation("vote-once", "forgets its vote for .* in term 1"):
        check_step(world, member)
    raft_state(member).current_term = higher_term(member)
    check_step(world, member)


def test_leader_append_only(world: World) -> None:
    """A leader never overwrites or deletes entries in its log. (Figure 3)"""
    leader = leader_of(world)
    last = raft_state(leader).log.last_index
    truncation = Persist(seq=99_999, hard_state=None, truncate_from=last, first_index=Index(0), entries=())
    with raises_violation("leader-append-only"):
        check_step(world, leader, truncation)
    check_step(world, follower_of(world), attrs.evolve(truncation, truncate_from=Index(last + 1)))


def test_term_never_decreases(world: World) -> None:
    """Current terms increase monotonically. (§5.1)"""
    member = follower_of(world)
    raft_state(member).current_term = Term(raft_state(member).current_term - 1)
    with raises_violation("monotonic-term"):
        check_step(world, member)


@pytest.mark.parametrize("name", ["commit_index", "applied"])
def test_commit_and_applied_indexes_never_decrease(world: World, name: str) -> None:
    """commitIndex and lastApplied increase monotonically. (Figure 2)"""
    member = follower_of(world)
    setattr(raft_state(member), name, getattr(raft_state(member), name) - 1)
    with raises_violation("monotonic-commit"):
        check_step(world, member)


def test_commit_index_never_exceeds_the_log(world: World) -> None:
    """lastApplied <= commitIndex <= the last entry."""
    member = follower_of(world)
    raft_state(member).commit_index = Index(raft_state(member).log.last_index + 1)
    with raises_violation("indexes"):
        check_step(world, member)


def test_commit_needs_the_entry_on_a_quorum_of_disks(world: World) -> None:
    """A log entry is committed once the leader that created it has replicated it on a majority. (§5.3)"""
    leader = leader_of(world)
    log = raft_state(leader).log
    log.append((entry(raft_state(leader).current_term),))
    raft_state(leader).commit_index = log.last_index
    with raises_violation("commit-durable", r"only at \[\]"):
        check_step(world, leader)


def test_state_machine_safety_at_commitment(world: World) -> None:
    """No other server will ever apply a different log entry for the same index. (Figure 3)"""
    member = follower_of(world)
    state = raft_state(member)
    world.checks.run_state.committed_terms.append(Term(state.current_term + 7))
    state.log.truncate(Index(len(world.checks.run_state.committed_terms)))
    state.log.append(
        (entry(state.current_term),) * (len(world.checks.run_state.committed_terms) - state.log.last_index)
    )
    state.commit_index = Index(len(world.checks.run_state.committed_terms))
    with raises_violation("state-machine-safety", f"has term {state.current_term + 7}"):
        check_step(world, member)


def entry(term: Term) -> Entry:
    return Entry(term, EntryKind.NOOP, 0, b"")


# ------------------------------------------------------------------ sent messages


def check_send(world: World, member: SimMember, message: Message) -> None:
    to = next(id for id in world.names if id != member.storage.identity.node_id)
    check_step(world, member, Send(to, message))


def higher_term(member: SimMember) -> Term:
    return Term(raft_state(member).current_term + 1)


def test_vote_is_synced_before_it_is_sent(world: World) -> None:
    """Persistent state: updated on stable storage before responding to RPCs. (Figure 2, R1)"""
    member = follower_of(world)
    term = member.storage.durable_hard_state.term
    other_id = next(id for id in world.names if id != member.storage.durable_hard_state.voted_for)
    with raises_violation("vote-durable", "before the vote is on its disk"):
        check_step(world, member, Send(other_id, RequestVoteReply(term=term, granted=True)))
    with raises_violation("term-durable"):
        check_send(world, member, RequestVoteReply(term=higher_term(member), granted=True))


def test_member_votes_once_per_term(world: World) -> None:
    """Each server will vote for at most one candidate in a given term. (§5.2)"""
    member = follower_of(world)
    term = higher_term(member)
    first, second = (id for id in world.names if id != member.storage.identity.node_id)
    persist_hard_state(member, HardState(term, first))
    check_step(world, member, Send(first, RequestVoteReply(term=term, granted=True)))
    persist_hard_state(member, HardState(term, second))
    with raises_violation("vote-once"):
        check_step(world, member, Send(second, RequestVoteReply(term=term, granted=True)))


def persist_hard_state(member: SimMember, hard_state: HardState) -> None:
    """Write *hard_state* directly to the disk of *member*, bypassing its Raft core."""
    persist = Persist(seq=99_999, hard_state=hard_state, truncate_from=None, first_index=Index(0), entries=())
    member.storage.persist([persist])


def test_candidate_syncs_its_vote_and_log_before_campaigning(world: World) -> None:
    """A candidate requests votes only once its own vote and its log are durable. (R2)"""
    member = follower_of(world)
    last = Index(raft_state(member).log.last_index + 1)
    vote = RequestVote(term=higher_term(member), last_log_index=last, last_log_term=Term(1))
    with raises_violation("term-durable"):
        check_send(world, member, attrs.evolve(vote, last_log_index=Index(1)))
    persist_hard_state(member, HardState(vote.term, member.storage.identity.node_id))
    with raises_violation("vote-durable", "entries that are not on its disk"):
        check_send(world, member, vote)


def test_acknowledged_entry_is_on_disk(world: World) -> None:
    """A follower acknowledges only entries that it has on stable storage. (R3)"""
    member = follower_of(world)
    reply = AppendEntriesReply(
        term=raft_state(member).current_term,
        round=0,
        success=True,
        index=Index(raft_state(member).log.last_index + 1),
        hint_index=Index(0),
        hint_term=Term(0),
    )
    with raises_violation("ack-durable", "not on its disk"):
        check_send(world, member, reply)
    check_send(world, member, attrs.evolve(reply, success=False))


def test_entry_considered_synced_is_on_disk(world: World) -> None:
    """After Persisted(n), every write up to n is on disk, and no later write has replaced it. (D3)"""
    member = follower_of(world)
    state = raft_state(member)
    check_step(world, member, event=Persisted(1))

    state.log.append([entry(state.current_term)])
    state.durability.index = state.log.last_index
    with raises_violation("disk-known", f"entry {state.log.last_index} of term {state.current_term} synced"):
        check_step(world, member, event=Persisted(2))


def test_acknowledged_entry_matches_the_leaders_entry(world: World) -> None:
    """An acknowledged entry must have the same term as the leader's entry at that index. (Log Matching)"""
    leader, member = leader_of(world), follower_of(world)
    index = Index(member.storage.durable_last_index)
    reply = AppendEntriesReply(
        term=raft_state(leader).current_term,
        round=0,
        success=True,
        index=index,
        hint_index=Index(0),
        hint_term=Term(0),
    )
    to = leader.storage.identity.node_id
    check_step(world, member, Send(to, reply))

    member.storage._durable.entries[-1] = attrs.evolve(member.storage._durable.entries[-1], term=Term(0))
    raft_state(member).log.truncate(index)
    raft_state(member).log.append([entry(Term(0))])
    with raises_violation("ack-matches", f"entry {index} of term 0"):
        check_step(world, member, Send(to, reply))
    raft_state(leader).role = Role.FOLLOWER
    check_step(world, member, Send(to, reply))


def test_match_index_is_on_the_followers_disk(world: World) -> None:
    """matchIndex: index of highest log entry known to be replicated on server. (Figure 2)"""
    leader = leader_of(world)
    peer, progress = next(iter(raft_state(leader).progress.items()))
    reply = acknowledgement(leader)
    progress.match_index = Index(raft_state(leader).log.last_index + 1)
    with raises_violation("match-durable", f"replicated to {world.names[peer]}"):
        check_step(world, leader, event=Receive(peer, reply))
    with raises_violation("match-durable"):
        check_step(world, leader, event=SnapshotSent(peer, reply.term, accepted=False))
    persist_hard_state(world.members[world.names[peer]], HardState(higher_term(leader), None))
    check_step(world, leader, event=Receive(peer, reply))


def test_follower_acknowledges_only_rounds_started_in_that_term(world: World) -> None:
    """A reply confirms the leader of its term, so it must not carry a round from another term. (thesis §6.4)"""
    leader, member = leader_of(world), follower_of(world)
    beyond = raft_state(leader).round + 1
    reply = AppendEntriesReply(
        term=raft_state(member).current_term,
        round=beyond,
        success=True,
        index=Index(1),
        hint_index=Index(0),
        hint_term=Term(0),
    )
    with raises_violation("round-echo", f"round {beyond} of term"):
        check_send(world, member, reply)
    check_send(world, member, attrs.evolve(reply, round=raft_state(leader).round))


def test_round_completes_only_after_a_quorum_acknowledges_it(world: World) -> None:
    """The leader waits for a round of heartbeats from a majority before it answers reads. (thesis §6.4)"""
    leader = leader_of(world)
    raft_state(leader).round += 1
    reply = acknowledgement(leader)
    peer = next(iter(raft_state(leader).progress))
    with raises_violation(
        "read-confirmed",
        f"round {raft_state(leader).round} without a quorum",
    ):
        check_step(world, leader, event=Receive(peer, reply))
    check_step(world, leader, event=Receive(peer, attrs.evolve(reply, round=raft_state(leader).round)))

    # No read waits for the round that starts after a snapshot.
    raft_state(leader).round += 1
    raft_state(leader).progress[peer].snapshot_round = raft_state(leader).round
    check_step(world, leader, event=SnapshotSent(peer, raft_state(leader).current_term, accepted=True))
    check_step(world, leader, event=Receive(peer, reply))


def test_leader_resends_entries_only_after_a_loss(world: World) -> None:
    """A loss allows one resend of each entry, plus two extra messages. An acknowledgement allows no resend."""
    leader = leader_of(world)
    peer = next(id for id in world.names if id != raft_state(leader).id)
    entry = Entry(raft_state(leader).current_term, EntryKind.COMMAND, 0, b"")

    def send(index: int) -> None:
        message = AppendEntries(
            term=entry.term,
            prev_log_index=Index(index - 1),
            prev_log_term=entry.term,
            leader_commit=Index(0),
            round=0,
            entries=(entry,),
        )
        check_send(world, leader, message)

    first = raft_state(leader).log.last_index + 1
    for index in (first, first + 1, first + 1, first + 1):
        send(index)
    with raises_violation("sent-again", f"resends entry {first + 1} to {world.names[peer]}"):
        send(first + 1)
    for _ in range(2):
        check_step(world, leader, event=PeerUnreachable(peer))
    for index in (first, first + 1, first + 1):
        send(index)


def test_term_is_synced_before_a_message_is_sent_in_it(world: World) -> None:
    """A leader's messages also carry only a term that is on its disk. (R4)"""
    leader = leader_of(world)
    message = AppendEntries(
        term=higher_term(leader),
        prev_log_index=Index(0),
        prev_log_term=Term(0),
        leader_commit=Index(0),
        round=1,
        entries=(),
    )
    with raises_violation("term-durable", "its disk has term"):
        check_send(world, leader, message)
    check_send(world, leader, PreVote(term=higher_term(leader), last_log_index=Index(0), last_log_term=Term(0)))


def test_restart_keeps_the_terms_of_sent_messages(world: World) -> None:
    """A member never restarts in an earlier term than one in which it has sent a message. (R4)"""
    member = leader_of(world)
    recovered = member.storage.recover()
    with raises_violation("term-durable", "restarted in term 0"):
        world.checks.on_start(member, attrs.evolve(recovered, hard_state=HardState()))


# ------------------------------------------------------------------ replies to requests


def test_only_a_candidate_requests_votes(world: World) -> None:
    """A follower must become a candidate before it requests votes. (§5.2)"""
    member = follower_of(world)
    state = raft_state(member)
    vote = RequestVote(term=higher_term(member), last_log_index=Index(0), last_log_term=Term(0))
    persist_hard_state(member, HardState(vote.term, world.ids[member.name]))
    with raises_violation("candidate-asks", f"term {vote.term}, but is a follower"):
        check_send(world, member, vote)
    state.role, state.current_term = Role.CANDIDATE, vote.term
    for id in world.names:
        check_step(world, member, event=Receive(id, PreVoteReply(term=vote.term, granted=True)))
    check_send(world, member, vote)


def test_member_adopts_a_newer_term_from_a_reply(world: World) -> None:
    """If a response contains a term T > currentTerm: set currentTerm = T. (Figure 2, all servers)"""
    leader, follower = leader_of(world), follower_of(world)
    sender = leader.storage.identity.node_id
    check_step(world, follower, event=Receive(sender, PreVoteReply(term=higher_term(follower), granted=True)))

    with raises_violation("term-learnt", "stays in"):
        check_step(world, follower, event=Receive(sender, PreVoteReply(term=higher_term(follower), granted=False)))


def test_member_grants_a_vote_when_raft_requires_it(world: World) -> None:
    """If votedFor is null or candidateId, and the candidate's log is up-to-date, grant the vote. (Figure 2)"""
    leader, member = leader_of(world), follower_of(world)
    state = raft_state(member)
    candidate, last = world.ids[leader.name], state.log.last_index
    vote = RequestVote(term=higher_term(member), last_log_index=last, last_log_term=state.log.last_term)
    refusal = Send(candidate, RequestVoteReply(term=vote.term, granted=False))
    given = Send(candidate, RequestVoteReply(term=vote.term, granted=True))
    world.now += world.options.election_timeout_ns
    with raises_violation("vote-due", f"{member.name} wrongly ignores term {vote.term}"):
        check_step(world, member, event=Receive(candidate, vote))

    state.current_term, state.voted_for = vote.term, None
    persist_hard_state(member, HardState(vote.term, candidate))
    with raises_violation("vote-due", f"denies its vote to {leader.name}"):
        check_step(world, member, refusal, event=Receive(candidate, vote))
    with raises_violation("vote-due", f"granted=True to {leader.name} in term {vote.term}"):
        check_step(world, member, given, event=Receive(candidate, attrs.evolve(vote, last_log_index=Index(1))))
    check_step(world, member, refusal, event=Receive(candidate, attrs.evolve(vote, last_log_index=Index(1))))
    state.voted_for = candidate
    check_step(world, member, given, event=Receive(candidate, vote))


def test_member_with_a_leader_ignores_vote_requests(world: World) -> None:
    """A server that has heard from a leader within the minimum election timeout ignores RequestVote. (§6)"""
    leader, member = leader_of(world), follower_of(world)
    state = raft_state(member)
    vote = RequestVote(term=higher_term(member), last_log_index=Index(1), last_log_term=Term(1))
    asked = Receive(world.ids[leader.name], vote)
    check_step(world, member, event=asked)
    with raises_violation("vote-due", "campaigns .* leader of term 1"):
        check_send(world, member, PreVote(term=vote.term, last_log_index=Index(1), last_log_term=Term(1)))

    state.current_term = vote.term
    with raises_violation("vote-due", f"adopts term {vote.term}"):
        check_step(world, member, event=asked)


def test_pre_vote_is_granted_only_if_the_leader_is_silent(world: World) -> None:
    """A member denies a PreVote while it has contact with a leader, and grants it otherwise. (thesis §4.2.3, §9.6)"""
    leader, member = leader_of(world), follower_of(world)
    state = raft_state(member)
    term, last = higher_term(member), state.log.last_index
    asked = Receive(world.ids[leader.name], PreVote(term=term, last_log_index=last, last_log_term=state.log.last_term))
    given = Send(asked.sender, PreVoteReply(term=term, granted=True))
    check_step(world, member, event=asked)
    with raises_violation("vote-due", f"grants {leader.name}'s PreVote"):
        check_step(world, member, given, event=asked)

    # The check ignores the member's own record of leader contact.
    world.now += world.options.election_timeout_ns
    state.leader_contact_at = member.now()
    with raises_violation("vote-due", f"denies {leader.name}'s PreVote"):
        check_step(world, member, event=asked)
    check_step(world, member, given, event=asked)


def test_vote_survives_a_restart(world: World) -> None:
    """votedFor stays on stable storage until its term ends. (Figure 2)"""
    member = follower_of(world)
    vote = member.storage.durable_hard_state
    member.crash()
    member.start()
    member.crash()
    persist_hard_state(member, HardState(vote.term, None))

    with raises_violation("vote-once", f"in term {vote.term}, .* missing from its disk"):
        member.start()


def test_request_from_a_stale_term_gets_a_rejection(world: World) -> None:
    """Reply false if term < currentTerm. (Figure 2)"""
    leader, member = leader_of(world), follower_of(world)
    beat = AppendEntries(
        term=Term(0), prev_log_index=Index(0), prev_log_term=Term(0), leader_commit=Index(0), round=0, entries=()
    )
    asked = Receive(world.ids[leader.name], beat)
    refusal = attrs.evolve(acknowledgement(leader), success=False, index=Index(0), term=raft_state(member).current_term)
    with raises_violation("term-told", f"does not reject {leader.name}'s request from term 0"):
        check_step(world, member, event=asked)
    check_step(world, member, Send(asked.sender, refusal), event=asked)


def test_conflict_truncates_all_later_entries(world: World) -> None:
    """If an entry conflicts with a new one, delete it and all that follow it. (Figure 2)"""
    member, sender = follower_of(world), leader_of(world).storage.identity.node_id
    state = raft_state(member)
    last = state.log.last_index
    truncation = Persist(seq=99_999, hard_state=None, truncate_from=last, first_index=last, entries=())

    def message(prev: int) -> AppendEntries:
        return AppendEntries(
            term=state.current_term,
            prev_log_index=Index(prev),
            prev_log_term=state.current_term,
            leader_commit=Index(0),
            round=0,
            entries=(entry(state.current_term),),
        )

    world.checks.get(AckedEntriesRetained)._acked.clear()
    check_step(world, member, truncation, event=Receive(sender, message(last - 1)))
    with raises_violation("tail-replaced", f"old entries after {last - 1}"):
        check_step(world, member, truncation, event=Receive(sender, message(last - 2)))


def test_follower_acknowledges_only_matched_entries(world: World) -> None:
    """A follower must match a previous leader's entries against the new leader's log before it acknowledges them.

    (§5.3)
    """
    leader, member = leader_of(world), follower_of(world)
    state = raft_state(member)
    index = state.log.last_index
    assert index == raft_state(leader).log.last_index
    reply = attrs.evolve(acknowledgement(leader), term=higher_term(member), index=index, round=0)
    to = world.ids[leader.name]
    persist_hard_state(member, HardState(reply.term, None))
    for each in (leader, member):
        raft_state(each).current_term = reply.term
    state.commit_index = state.applied = Index(index - 1)
    world.checks._previous[member.name].commit_index = world.checks._previous[member.name].applied = state.applied
    with raises_violation("ack-heard", f"entry {index} without matching .* term {reply.term}"):
        check_step(world, member, Send(to, reply))
    beat = AppendEntries(
        term=reply.term,
        prev_log_index=index,
        prev_log_term=state.log.last_term,
        leader_commit=Index(0),
        round=0,
        entries=(),
    )
    check_step(world, member, Send(to, reply), event=Receive(to, beat))
    check_step(world, member, Send(to, reply))


def test_follower_resets_its_matched_index_in_a_new_term(world: World) -> None:
    """Otherwise the follower would acknowledge unmatched entries to the new leader as soon as they are on disk."""
    member = follower_of(world)
    state = raft_state(member)
    assert state.matched == state.log.last_index
    state.current_term = higher_term(member)
    state.commit_index = state.applied = Index(state.matched - 1)
    world.checks._previous[member.name].commit_index = world.checks._previous[member.name].applied = state.applied

    with raises_violation("ack-heard", f"new leader's up to {state.matched}"):
        check_step(world, member)


# ------------------------------------------------------------------ applied commands


CONTEXT = ApplyContext(index=3, cluster_time=0, revision=3)


def test_members_get_the_same_result_from_a_command(world: World) -> None:
    """Replicas that apply the same commands get the same results. (Figure 3, State Machine Safety)"""
    world.checks.run_state.outcomes.clear()
    checks = world.checks
    checks.on_apply(world.members["n1"], CONTEXT, b"command", b"answer")
    checks.on_apply(world.members["n2"], CONTEXT, b"command", b"answer")
    check_step(world, follower_of(world))
    checks.on_apply(world.members["n3"], CONTEXT, b"command", b"another answer")
    with raises_violation("state-machine-safety", "applied b'command'"):
        check_step(world, follower_of(world))


def test_command_is_applied_at_most_once(world: World) -> None:
    """A write that was submitted once is applied at most once."""
    world.checks.run_state.outcomes.clear()
    world.checks.on_apply(world.members["n1"], CONTEXT, b"command", b"answer")
    world.checks.on_apply(world.members["n1"], ApplyContext(index=3, cluster_time=0, revision=4), b"command", b"answer")
    with raises_violation("exactly-once"):
        check_step(world, follower_of(world))


# ------------------------------------------------------------------ snapshots


def snapshot_of(world: World, index: int) -> Snapshot:
    """Return the metadata of a snapshot of all entries up to *index*."""
    run_state, configuration = world.checks.run_state, raft_state(leader_of(world)).configuration
    return Snapshot(
        Index(index), run_state.committed_terms[index - 1], run_state.cluster_times[index - 1], configuration
    )


def test_snapshot_contains_only_committed_entries(world: World) -> None:
    """A server may discard all log entries through the last included index: they are committed. (§7)"""
    leader = leader_of(world)
    assert leader.replica is not None
    snapshot = snapshot_of(world, raft_state(leader).applied)
    world.checks.on_snapshot_restore(world.members["n1"], snapshot, leader.replica.state)

    with raises_violation("snapshot-committed", "not committed"):
        beyond = Index(len(world.checks.run_state.committed_terms) + 1)
        world.checks.on_snapshot_restore(
            world.members["n1"], attrs.evolve(snapshot, index=beyond), leader.replica.state
        )
    with raises_violation("snapshot-committed"):
        other = attrs.evolve(snapshot, term=Term(snapshot.term + 1))
        world.checks.on_snapshot_restore(world.members["n1"], other, leader.replica.state)


def test_snapshot_is_not_older_than_its_last_entry(world: World) -> None:
    """Otherwise cluster time would decrease, and sessions would live longer on the restoring member."""
    leader = leader_of(world)
    assert leader.replica is not None
    snapshot = snapshot_of(world, raft_state(leader).applied)

    with raises_violation("expiry-alike", f"cluster time {snapshot.stamp - 1}"):
        older = attrs.evolve(snapshot, stamp=snapshot.stamp - 1)
        world.checks.on_snapshot_restore(world.members["n1"], older, leader.replica.state)


def test_snapshot_replaces_a_conflicting_log(world: World) -> None:
    """A follower keeps its log if that contains the snapshot's last entry, and discards it otherwise. (Figure 13)"""
    member, sender = follower_of(world), leader_of(world).storage.identity.node_id
    state = raft_state(member)
    snapshot = attrs.evolve(snapshot_of(world, state.log.last_index - 1), term=higher_term(member))
    event = SnapshotReceived(sender, snapshot.term, snapshot, 1)
    world.checks.get(AckedEntriesRetained)._acked.clear()
    check_step(world, member, DropSnapshot(1, redundant=False), event=event)
    with raises_violation("snapshot-taken", f"discards the snapshot at entry {snapshot.index}"):
        check_step(world, member, DropSnapshot(1, redundant=True), event=event)

    state.restoring = snapshot
    with raises_violation("snapshot-taken", f"log up to {snapshot.index + 1}"):
        check_step(world, member, event=event)
    state.log.restore(snapshot)
    check_step(world, member, event=event)


def test_snapshot_equals_a_replay_of_the_log(world: World) -> None:
    """A snapshot contains exactly the state that the commands up to its last entry produce."""
    leader = leader_of(world)
    assert leader.replica is not None
    state = leader.replica.state
    last = max(world.checks.run_state.outcomes)
    assert last <= raft_state(leader).applied
    world.checks.on_snapshot_restore(world.members["n1"], snapshot_of(world, last), state)

    with raises_violation("snapshot-equals-replay", f"a saved state as of entry {last - 1} "):
        world.checks.on_snapshot_restore(world.members["n1"], snapshot_of(world, last - 1), state)
    transaction = leader.replica._applied.overlay.begin()
    transaction.put(b"planted", b"unexpected")
    transaction.commit()
    with raises_violation("snapshot-equals-replay"):
        world.checks.on_snapshot_restore(world.members["n1"], snapshot_of(world, last), state)


def test_state_on_disk_equals_a_replay_of_the_log(world: World) -> None:
    """After a crash, a checkpoint is either complete or absent."""
    leader = leader_of(world)
    leader.crash()
    leader.start()

    leader.crash()
    leader.storage._state.apply_changes([(b"planted", b"unexpected")])
    with raises_violation("snapshot-equals-replay", "loaded a saved state as of entry 0 "):
        leader.start()


def test_snapshot_is_sent_only_to_a_follower_that_needs_it(world: World) -> None:
    """A snapshot for a follower that has the whole log is a violation, unless a stale leader sends it."""
    leader = leader_of(world)
    assert leader.replica is not None
    term = leader.replica.status().term
    other = next(member for member in world.members.values() if member is not leader)
    with raises_violation("snapshot-needed", f"sends {other.name} an unnecessary snapshot"):
        world.checks.on_snapshot_send(leader, other, term)

    world.checks.on_snapshot_send(leader, other, Term(term - 1))


def test_leader_sends_one_snapshot_per_peer_at_a_time(world: World) -> None:
    """A leader waits for its own transfer to finish, but not for a transfer from an earlier term."""
    leader = leader_of(world)
    world.checks.on_snapshot_overlap(leader, "n1", Term(8), Term(7))
    with raises_violation("one-transfer", "two snapshots to n1"):
        world.checks.on_snapshot_overlap(leader, "n1", Term(7), Term(7))


def test_end_of_an_old_transfer_does_not_end_the_current_one(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a leader would send a second snapshot while the first is still in flight."""
    leader = leader_of(world)
    term, peer = raft_state(leader).current_term, next(iter(raft_state(leader).progress))
    event = SnapshotSent(peer, Term(term - 1), accepted=False)
    check_step(world, leader, event=event)

    monkeypatch.setattr(leader, "transfer_term", lambda name: term)
    assert not raft_state(leader).snapshot_targets
    with raises_violation("one-transfer", f"from term {term - 1} .* from term {term}"):
        check_step(world, leader, event=event)


# ------------------------------------------------------------------ leaders, reads and queues


def test_match_index_never_decreases(world: World) -> None:
    """matchIndex increases monotonically. (Figure 2)"""
    leader = leader_of(world)
    peer, progress = next(iter(raft_state(leader).progress.items()))
    event = Receive(peer, acknowledgement(leader))
    check_step(world, leader, event=event)
    progress.match_index = Index(progress.match_index - 1)

    with raises_violation("match-monotonic", f"match index for {world.names[peer]}"):
        check_step(world, leader, event=event)


def acknowledgement(leader: SimMember) -> AppendEntriesReply:
    """Return a successful AppendEntries reply that acknowledges no new entries."""
    return AppendEntriesReply(
        term=raft_state(leader).current_term,
        round=0,
        success=True,
        index=Index(1),
        hint_index=Index(0),
        hint_term=Term(0),
    )


@pytest.mark.parametrize(
    ("pending_since", "answered", "evidence"),
    [(None, False, "without contact to a quorum"), (17, True, "disk has stalled"), (None, True, None)],
)
def test_leader_without_quorum_or_working_disk_steps_down(
    world: World, monkeypatch: pytest.MonkeyPatch, pending_since: int | None, answered: bool, evidence: str | None
) -> None:
    """A leader steps down if an election timeout elapses without a successful round of heartbeats. (thesis §6.2)"""
    leader = leader_of(world)
    monkeypatch.setattr("huton.core.raft.durability.Durability.oldest_pending_since", lambda durability: pending_since)
    peer = next(iter(raft_state(leader).progress))

    def lead_on() -> None:
        for _ in range(40):
            raft_state(leader).heartbeat_deadline += 1
            check_step(world, leader)
            if answered:
                check_step(world, leader, event=Receive(peer, acknowledgement(leader)))

    if evidence is None:
        lead_on()
        return
    with raises_violation("leader-works", evidence):
        lead_on()


def test_read_sees_writes_acknowledged_before_it(world: World) -> None:
    """Linearizable reads return the result of the last write that was acknowledged. (thesis §6.4)"""
    leader = leader_of(world)
    answered = world.checks.run_state.acknowledged_index
    assert answered > 10

    world.checks.on_read_served(leader, Index(answered), answered)
    with raises_violation("read-freshness", f"entry {answered} was committed"):
        world.checks.on_read_served(leader, Index(answered - 1), answered)


def test_reply_to_a_previous_process_completes_no_request(world: World) -> None:
    """A restarted member may reuse the request ids of its previous process."""
    follower, leader = follower_of(world), leader_of(world).storage.identity.node_id
    answer = Answer(RequestId(1), b"")
    for run in (follower.incarnation, follower.incarnation - 1):
        check_step(world, follower, event=Receive(leader, WriteAnswers(epoch=run, answers=())))
    check_step(world, follower, answer, event=Receive(leader, WriteAnswers(epoch=follower.incarnation, answers=())))

    with raises_violation("read-freshness", f"reply for incarnation {follower.incarnation - 1} "):
        check_step(
            world, follower, answer, event=Receive(leader, WriteAnswers(epoch=follower.incarnation - 1, answers=()))
        )


def test_member_applies_a_write_before_acknowledging_it(world: World) -> None:
    """A member must have applied a write when it acknowledges it, unless it has lagged beyond the apply timeout."""
    follower = follower_of(world)
    command, index = list(world.checks.run_state.index_of.items())[-1]
    world.checks.on_write_acknowledged(follower, command)

    raft_state(follower).applied = Index(index - 1)
    with raises_violation("own-writes", "does not report that it is lagging"):
        world.checks.on_write_acknowledged(follower, command)

    follower.replica._requests._read_your_writes.observe_leader_applied(None)
    (own_writes,) = (one for one in world.checks.checks if isinstance(one, ReadYourWritesCheck))
    world.now = own_writes._committed_at[index - 1]
    with raises_violation("own-writes", f"index {index}, but has applied only up to {index - 1}"):
        world.checks.on_write_acknowledged(follower, command)

    world.now += APPLY_TIMEOUT_NS
    world.checks.on_write_acknowledged(follower, command)


def test_rejected_write_is_never_applied(world: World) -> None:
    """A rejected write is applied neither before nor after its client receives the rejection."""
    leader = leader_of(world)
    command, index = next(iter(world.checks.run_state.index_of.items()))
    with raises_violation("nothing-written", f"applied at index {index}"):
        world.checks.on_write_rejected(leader, command)

    world.checks.on_write_rejected(leader, b"another")
    world.checks.on_apply(leader, ApplyContext(10_000, 0), b"another", b"")
    with raises_violation("nothing-written", "applies the rejected write"):
        world.checks.run_full_check()


def test_acknowledged_write_is_on_a_quorum_of_disks(world: World) -> None:
    """The check fails at the time of the acknowledgement, without needing a crash to expose the loss."""
    leader = leader_of(world)
    command, index = list(world.checks.run_state.index_of.items())[-1]
    world.checks.on_write_acknowledged(leader, command)

    for member in world.members.values():
        del member.storage._durable.entries[index - 1 :]
    with raises_violation("commit-durable", f"the write in entry {index}"):
        world.checks.on_write_acknowledged(leader, command)


def test_sessions_expire_identically_on_all_members(world: World) -> None:
    """Session expiry depends only on cluster time, which is in the log."""
    member = follower_of(world)
    assert member.replica is not None
    check_step(world, member)
    member.replica.sessions.member_sessions.clear()
    world.checks._previous[member.name].applied = Index(raft_state(member).applied - 1)

    with raises_violation("expiry-alike", rf"{member.name} has sessions \(\)"):
        check_step(world, member)


def test_queue_over_its_limit_is_detected(world: World) -> None:
    """The limit on in-flight messages is checked right after each request."""
    leader = leader_of(world)
    read = SubmitReads((RequestId(10**6),))
    check_step(world, leader, event=read)
    progress = next(iter(raft_state(leader).progress.values()))
    for number in range(raft_state(leader).config.inflight_messages_max + 1):
        progress.inflights.add(Index(number), 1)

    with raises_violation("bounds", "messages in flight to one follower"):
        check_step(world, leader, event=read)


def test_session_table_over_its_limit_is_detected(world: World) -> None:
    """The test calls the periodic check directly, because other checks would first report that the members differ."""
    leader = leader_of(world)
    assert leader.replica is not None
    table = leader.replica.sessions.member_sessions
    table.update({number: Session(0) for number in range(10**6, 10**6 + world.options.sessions_max)})

    with raises_violation("bounds", "sessions"):
        world.checks.get(QueueBounds).on_full_check([leader])


def test_wrong_replay_byte_counter_is_detected(world: World) -> None:
    """A counter that drifts eventually breaks the limit that depends on it."""
    leader = leader_of(world)
    assert leader.replica is not None
    counters = world.checks.get(CounterAccuracy)
    counters.on_full_check([leader])
    kept = leader.replica._applied.replay.size
    leader.replica._applied.replay.size += 1

    with raises_violation("bounds", f"counts {kept + 1} bytes to replay .* {kept}"):
        counters.on_full_check([leader])


def test_keys_out_of_order_are_detected(world: World) -> None:
    """Scans rely on a member returning its keys in order."""
    leader = leader_of(world)
    assert leader.replica is not None
    world.checks.get(EqualStates).on_full_check([leader])
    first = leader.replica._applied.overlay._active.sorted_keys()._chunks[0]
    first[0], first[1] = first[1], first[0]

    with raises_violation("equal-states", "out of order"):
        world.checks.get(EqualStates).on_full_check([leader])


def test_leader_sweeps_expired_keys_under_write_load(world: World) -> None:
    """Expired keys must be swept however many writes arrive, but a short delay is allowed."""
    leader = leader_of(world)
    assert leader.replica is not None
    state, overlay = raft_state(leader), leader.replica._applied.overlay
    check, previous = (
        world.checks.get(SweptUnderLoad),
        attrs.evolve(world.checks._previous[leader.name], applied=Index(0)),
    )
    state.cluster_time = overlay.cluster_time = 100 * SECOND
    transaction = overlay.begin()
    transaction.put(NEXT_EXPIRY_KEY, (99 * SECOND).to_bytes(8, "big"))
    transaction.commit()
    for _ in range(5):
        world.now += SECOND // 10
        for _ in range(10):
            check.on_state_change(leader, state, previous, Timeout())

    world.now += SECOND // 10
    with raises_violation("swept-among-writes", "expired 1.0 s ago"):
        check.on_state_change(leader, state, previous, Timeout())


def test_rejected_read_is_not_retried_in_a_tight_loop(world: World) -> None:
    """A member may retry a read after a delay or a leader change, but not after every rejection."""
    follower = follower_of(world)
    question = Send(leader_of(world).storage.identity.node_id, ForwardReads(epoch=1, requests=(RequestId(10**6),)))
    for _ in range(100):
        check_step(world, follower, question)

    with raises_violation("asks-again", "read 1000000 100 times"):
        check_step(world, follower, question)

    world.now += world.options.election_timeout_ns
    check_step(world, follower, question)


# ------------------------------------------------------------------ the set of checks


@pytest.mark.slow
def test_custom_check_can_be_added() -> None:
    """A simulation can run custom checks in addition to the default ones, or no checks at all."""

    class Quiet(Check):
        name = "quiet"
        source = "this test"

        def on_write_acknowledged(self, member: SimMember, command: bytes) -> None:
            raise self.violation(f"{member.name} has answered")

    report = simulate(calm_schedule(), checks=(*CHECKS, Quiet))

    assert (report.check, report.failure) == ("quiet", "safety")
    assert simulate(calm_schedule(), checks=()).failure is None
