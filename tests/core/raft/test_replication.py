"""Pipelining, conflict hints, recovery from message loss, and entries that were evicted from memory.

Source: Raft paper §5.3; thesis §10.2.2 (pipelining).
"""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton.core.raft.effects import (
    Apply,
    Committed,
    Effect,
    FailureReason,
    Persist,
    ProposalUndecided,
    ReadLog,
    RequestRejected,
)
from huton.core.raft.events import (
    Applied,
    CommitLearned,
    LogRead,
    PeerRestarted,
    PeerUnreachable,
    Persisted,
    Receive,
    Timeout,
)
from huton.core.raft.log import DELIVERED_BYTES_MAX
from huton.core.raft.messages import AppendEntries, AppendEntriesReply
from huton.core.raft.replication import proposal_capacity_bytes
from huton.core.raft.types import Entry, EntryKind, Index, NodeId, RequestId, Role, Term
from tests.core.raft.harness import (
    ELECTION_NS,
    HEARTBEAT_NS,
    N1,
    N2,
    N3,
    NOW,
    acknowledgement,
    append,
    appends,
    complete_persists,
    entries_of,
    make_follower,
    make_leader,
    make_raft,
    make_working_leader,
    of_type,
    pre_vote_reply,
    propose,
    rejection,
    rejection_reply,
    sent,
    vote,
)
from tests.core.raft.minicluster import Cluster, InFlightMessage

# ------------------------------------------------------------------- pipelining


def test_entries_are_pipelined() -> None:
    """Thesis §10.2.2: 'the leader ... can send the next entry without waiting for an acknowledgement of the
    previous one'.
    """
    raft = make_working_leader()

    sent_to_n2 = []
    for number in range(5):
        sent_to_n2 += appends(raft.step(NOW, propose(b"x", first_id=number + 1)), N2)

    assert [(message.prev_log_index, len(message.entries)) for message in sent_to_n2] == [(i, 1) for i in range(1, 6)]


def test_proposals_of_one_step_are_batched() -> None:
    """They share one disk write and one message per follower."""
    raft = make_working_leader()

    effects = raft.step(NOW, propose(b"a", b"b", b"c"))

    assert [len(persist.entries) for persist in of_type(effects, Persist)] == [3]
    assert [len(message.entries) for message in appends(effects)] == [3, 3]


def test_messages_in_flight_are_bounded() -> None:
    """``inflight_messages_max`` limits the unacknowledged messages to one follower."""
    raft = make_working_leader(inflight_messages_max=3)

    sent_to_n2 = []
    for number in range(10):
        sent_to_n2 += appends(raft.step(NOW, propose(b"x", first_id=number + 1)), N2)
    assert [message.prev_log_index for message in sent_to_n2] == [1, 2, 3]

    [freed] = appends(raft.step(NOW, acknowledgement(N2, 1, 2)), N2)
    assert (freed.prev_log_index, len(freed.entries)) == (4, 7)


def test_bytes_in_flight_are_bounded() -> None:
    """``inflight_bytes_max`` limits the unacknowledged bytes to one follower; the last message may exceed it."""
    raft = make_working_leader(inflight_bytes_max=100, append_bytes_max=40)

    effects = raft.step(NOW, propose(*[b"." * 40] * 10))
    assert [message.prev_log_index for message in appends(effects, N2)] == [1, 2, 3]
    assert appends(raft.step(NOW, propose(b"x", first_id=11)), N2) == []

    effects = raft.step(NOW, acknowledgement(N2, 1, 3))
    assert [message.prev_log_index for message in appends(effects, N2)] == [4, 5]


def test_followers_do_not_wait_for_each_other() -> None:
    """Each follower has its own flow control window."""
    raft = make_working_leader(inflight_messages_max=1)
    raft.step(NOW, propose(b"x"))

    raft.step(NOW, acknowledgement(N3, 1, 2))
    effects = raft.step(NOW, propose(b"y", first_id=2))

    assert appends(effects, N2) == []
    assert [message.prev_log_index for message in appends(effects, N3)] == [2]


def test_one_message_is_bounded_and_a_large_entry_travels_alone() -> None:
    """``append_bytes_max`` limits the payload of one AppendEntries, except for a single larger entry."""
    raft = make_working_leader(append_bytes_max=10)

    effects = raft.step(NOW, propose(b"." * 4, b"." * 6, b"." * 99, b"." * 1))

    assert [[len(entry.data) for entry in message.entries] for message in appends(effects, N2)] == [[4, 6], [99], [1]]


def test_a_follower_that_is_being_probed_gets_one_message() -> None:
    """The leader does not pipeline until it knows where the logs match."""
    raft = make_leader()

    effects = raft.step(NOW, propose(b"x"))
    effects += raft.step(NOW, propose(b"y", first_id=2))
    assert appends(effects) == []

    effects = raft.step(NOW, acknowledgement(N2, 1, 1))
    assert [(message.prev_log_index, len(message.entries)) for message in appends(effects, N2)] == [(1, 2)]


@settings(max_examples=60)
@given(
    sizes=st.lists(st.integers(0, 50), min_size=1, max_size=20),
    messages=st.integers(1, 4),
    inflight=st.integers(1, 100),
    message=st.integers(1, 60),
)
def test_bounds_hold_and_everything_arrives(sizes: list[int], messages: int, inflight: int, message: int) -> None:
    """For any limits, the unacknowledged data stays within them, and all entries are eventually sent."""
    raft = make_working_leader(inflight_messages_max=messages, inflight_bytes_max=inflight, append_bytes_max=message)
    effects = raft.step(NOW, propose(*[b"." * size for size in sizes]))
    pending = appends(effects, N2)
    arrived = 0
    while pending:
        assert len(pending) <= messages
        load = [sum(len(entry.data) for entry in each.entries) for each in pending]
        assert sum(load[:-1]) < inflight, "only the last message crosses the bound"
        assert all(size <= message or len(each.entries) == 1 for size, each in zip(load, pending, strict=True))
        first = pending.pop(0)
        assert first.prev_log_index == arrived + 1, "entries must be sent in order, once"
        arrived += len(first.entries)
        pending += appends(raft.step(NOW, acknowledgement(N2, 1, arrived + 1)), N2)

    assert arrived == len(sizes)


# ------------------------------------------------------------------------ loss


@pytest.mark.parametrize("lost", [1, 5])
def test_heartbeats_repair_what_was_lost(lost: int) -> None:
    """A heartbeat starts at the follower's presumed position, so its rejection reveals the lost entries."""
    cluster = Cluster()
    cluster.elect(N1)
    for _ in range(lost):
        cluster.propose(N1)
        cluster.settle(N1, N2)
    assert cluster.terms(N3) == (1,)

    cluster.timeout(N1)
    cluster.settle()

    assert cluster.terms(N3) == cluster.terms(N1) == (1,) * (lost + 1)


def test_heartbeat_recovers_from_a_lost_acknowledgement() -> None:
    """The reply to a heartbeat acknowledges all matching entries that are durable on the follower."""
    cluster = Cluster()
    cluster.elect(N1)
    [request] = cluster.propose(N1)
    cluster.settle(lose=lambda flight: isinstance(flight.message, AppendEntriesReply))
    assert cluster.results[request] == []

    cluster.timeout(N1)
    cluster.settle()

    assert cluster.results[request] == [Committed(request, Index(2))]


def test_disconnect_resends_from_the_match_index() -> None:
    """After ``PeerUnreachable``, the messages in flight are considered lost."""
    raft = make_working_leader()
    raft.step(NOW, propose(b"x"))
    raft.step(NOW, propose(b"y", first_id=2))
    raft.step(NOW, acknowledgement(N2, 1, 2))

    effects = raft.step(NOW, PeerUnreachable(N2))

    assert [(message.prev_log_index, len(message.entries)) for message in appends(effects, N2)] == [(2, 1)]
    assert appends(effects, N3) == []


def test_acknowledgements_from_before_a_restart_commit_nothing() -> None:
    """The new process may run on an outdated copy of the data, so only its own acknowledgements count.

    Replies from the previous process may still arrive later, relayed by another member.
    """
    raft = make_working_leader(size=5)
    complete_persists(raft, raft.step(NOW, propose(b"x")))
    raft.step(NOW, acknowledgement(N2, 1, 2))

    (question,) = appends(raft.step(NOW, PeerRestarted(N2)), N2)
    raft.step(NOW, acknowledgement(N3, 1, 2))
    raft.step(NOW, acknowledgement(N2, 1, 2, round=question.round - 1))
    assert raft.status().commit_index == 1

    raft.step(NOW, acknowledgement(N2, 1, 2, round=question.round))
    assert raft.status().commit_index == 2
    raft.step(NOW, PeerRestarted(N2))
    raft.step(NOW, PeerRestarted(N3))
    assert raft.status().commit_index == 2


def test_outdated_copy_of_a_follower_gets_the_missing_entries() -> None:
    """Its log ends before the index that its previous process acknowledged to the same leader."""
    raft = make_working_leader()
    complete_persists(raft, raft.step(NOW, propose(b"x", b"y")))
    raft.step(NOW, acknowledgement(N2, 1, 3))

    (question,) = appends(raft.step(NOW, PeerRestarted(N2)), N2)
    assert question.prev_log_index == 3
    refused = rejection(N2, 1, 3, hint=(1, 1), round=question.round)
    (answer,) = appends(raft.step(NOW + HEARTBEAT_NS, refused), N2)

    assert (answer.prev_log_index, len(answer.entries)) == (1, 2)


def test_probes_to_a_silent_follower_carry_no_entries() -> None:
    """The follower may be down, so the leader sends only empty heartbeats until it replies."""
    raft = make_working_leader()
    raft.step(NOW, propose(b"x" * 1000))
    raft.step(NOW, PeerUnreachable(N2))

    for beat in range(1, 5):
        now = NOW + beat * HEARTBEAT_NS
        [message] = appends(raft.step(now, Timeout()), N2)
        assert message.entries == ()
        raft.step(now, acknowledgement(N3, 1, 2))


def test_stale_rejections_are_ignored() -> None:
    """A reordered or duplicated rejection (D5) does not reflect the follower's current log."""
    raft = make_working_leader()
    for number in range(3):
        raft.step(NOW, propose(b"x", first_id=number + 1))
    raft.step(NOW, acknowledgement(N2, 1, 3))

    for index in (0, 1, 2, 3):
        effects = raft.step(NOW, rejection(N2, 1, index, hint=(0, 0)))
        assert appends(effects, N2) == []

    assert raft.status().match_index[0] == (N2, 3)


def test_old_rejections_do_not_disturb_a_probe() -> None:
    """While probing, the leader only acts on the reply to the current probe."""
    raft = make_leader(term=3, log_terms=(1,) * 8)  # probes with prev 8
    assert len(of_type(raft.step(NOW, rejection(N2, 3, 8, hint=(1, 5))), ReadLog)) == 1

    assert raft.step(NOW, rejection(N2, 3, 8, hint=(1, 2))) == []
    assert raft.step(NOW, rejection(N2, 3, 7, hint=(1, 2))) == []


def test_stale_acknowledgements_do_not_lower_the_match_index() -> None:
    """Figure 2: matchIndex 'increases monotonically'."""
    raft = make_working_leader()
    raft.step(NOW, propose(b"x", b"y"))
    raft.step(NOW, acknowledgement(N2, 1, 3))

    raft.step(NOW, acknowledgement(N2, 1, 1))

    assert raft.status().match_index[0] == (N2, 3)


def test_acknowledgements_from_non_members_are_ignored() -> None:
    """§5.3: a commit needs a majority of the cluster's servers."""
    raft = make_leader()

    for foreign in ("n7", "n8", "n9"):
        assert raft.step(NOW, acknowledgement(NodeId(foreign), 1, 1)) == []

    assert raft.status().commit_index == 0
    assert [peer for peer, _ in raft.status().match_index] == [N2, N3]


# -------------------------------------------------------------- conflict hints


@pytest.mark.parametrize(
    ("log", "prev", "hint"),
    [
        # log              prev     hint (term, index)
        ((), (1, 5), (0, 0)),
        ((1, 1), (1, 5), (1, 2)),
        ((1, 1), (4, 5), (1, 2)),
        ((1, 1, 3, 3), (2, 4), (1, 2)),
        ((1, 1, 3, 3), (2, 3), (1, 2)),
        ((3, 3, 3), (2, 2), (0, 0)),
        ((1, 1, 1, 1), (3, 3), (1, 3)),
    ],
)
def test_followers_hint_skips_terms_above_the_leaders(
    log: tuple[int, ...], prev: tuple[int, int], hint: tuple[int, int]
) -> None:
    """The hint is the follower's last index whose term is not above the leader's ``prev_log_term``."""
    raft = make_raft(log_terms=log, term=5)

    assert sent(complete_persists(raft, raft.step(NOW, append(N2, 5, prev=prev)))) == [
        rejection_reply(5, prev[1], hint=hint)
    ]


@pytest.mark.parametrize(
    ("leader_log", "hint", "next_prev"),
    [
        ((1, 1, 1, 3, 3), (1, 2), 2),
        ((1, 1, 1, 3, 3), (2, 4), 3),
        ((1, 4, 4, 4, 4), (3, 4), 1),
        ((2, 2, 2), (1, 2), 0),
        ((1, 1), (1, 1), 1),
    ],
)
def test_leader_skips_terms_above_the_followers(
    leader_log: tuple[int, ...], hint: tuple[int, int], next_prev: int
) -> None:
    """§5.3: 'the leader can decrement nextIndex to bypass all of the conflicting entries in that term.'"""
    raft = make_leader(term=5, log_terms=leader_log)

    effects = raft.step(NOW, rejection(N2, 5, len(leader_log), hint=hint))

    # Entries from before the restart are read from storage; the read's index shows where the next probe starts.
    places = [ask.first_index - 1 for ask in of_type(effects, ReadLog)]
    assert (places or [message.prev_log_index for message in appends(effects, N2)]) == [next_prev]


TERMS = st.lists(st.integers(1, 6), max_size=25).map(sorted)


@settings(max_examples=100)
@given(leader=TERMS, follower=TERMS)
def test_agreement_is_found_within_one_rejection_per_term(leader: list[int], follower: list[int]) -> None:
    """§5.3: 'one AppendEntries RPC will be required for each term with conflicting entries, rather than one RPC
    per entry', whatever the two logs hold (here they agree in all entries of one index and term).
    """
    common = 0
    while common < min(len(leader), len(follower)) and leader[common] == follower[common]:
        common += 1
    # Index and term must determine all earlier entries, so the two diverging tails must not share a term.
    own = [term * 2 for term in leader[:common]] + [term * 2 for term in leader[common:]]
    other = [term * 2 for term in follower[:common]] + [term * 2 + 1 for term in follower[common:]]
    cluster = Cluster(3, log_terms=(own, other, own), terms=(20, 20, 20))
    cluster.elect(N1, N3)
    rejections = 0

    def count(flight: InFlightMessage) -> bool:
        nonlocal rejections
        rejections += isinstance(flight.message, AppendEntriesReply) and not flight.message.success
        return False

    cluster.timeout(N1)
    cluster.settle(lose=count)

    assert cluster.terms(N2) == cluster.terms(N1)
    assert rejections <= min(len(set(own[common:])), len(set(other[common:]))) + 1


# ------------------------------------------------------------------ the commit


def test_no_commit_beyond_what_the_message_matched() -> None:
    """Figure 2, AppendEntries, step 5: entries 3 and 4 may be from another leader, regardless of leader_commit."""
    raft = make_raft(log_terms=(1, 1, 1, 1), term=2)

    effects = raft.step(NOW, append(N2, 2, prev=(1, 2), commit=4))

    assert raft.status().commit_index == 2
    assert [ask.last_index for ask in of_type(effects, ReadLog)] == [2]


def test_lagging_follower_commits_only_what_the_heartbeat_matched() -> None:
    """A heartbeat carries the leader's commit index, which may be ahead of the follower's log."""
    raft = make_follower()
    complete_persists(raft, raft.step(NOW, append(N2, 1, terms=(1, 1))))

    raft.step(NOW, append(N2, 1, prev=(1, 1), commit=9))

    assert raft.status().commit_index == 1


def test_idle_follower_gets_the_commit_index_immediately() -> None:
    """A follower with nothing in flight would otherwise wait for the next heartbeat."""
    raft = make_working_leader()
    complete_persists(raft, raft.step(NOW, propose(b"x")))

    effects = raft.step(NOW, acknowledgement(N2, 1, 2))

    assert [(m.leader_commit, m.entries, m.prev_log_index) for m in appends(effects, N2)] == [(2, (), 2)]
    assert appends(effects, N3) == []  # its entry is still in flight


def test_duplicated_acknowledgement_counts_once() -> None:
    """D5: the network may duplicate messages."""
    raft = make_working_leader(size=5)
    complete_persists(raft, raft.step(NOW, propose(b"x")))

    for _ in range(5):
        raft.step(NOW, acknowledgement(N2, 1, 2))

    assert raft.status().commit_index == 1


# --------------------------------------------------- proposals and their answers


@pytest.mark.parametrize("leader", [None, N2])
def test_only_the_leader_accepts_proposals(leader: NodeId | None) -> None:
    """Other nodes append nothing, and name the leader if they know it."""
    raft = make_follower() if leader else make_raft()

    effects = raft.step(NOW, propose(b"a", b"b"))

    assert of_type(effects, RequestRejected) == [
        RequestRejected(RequestId(id), FailureReason.NOT_LEADER, leader) for id in (1, 2)
    ]
    assert raft.status().last_index == 0


def test_uncommitted_bytes_are_bounded() -> None:
    """The leader rejects proposals as overloaded once it holds ``uncommitted_bytes_max`` uncommitted bytes."""
    raft = make_working_leader(uncommitted_bytes_max=100)

    effects = raft.step(NOW, propose(b"." * 60, b"." * 41, b"." * 40, b"."))
    assert of_type(effects, RequestRejected) == [
        RequestRejected(RequestId(id), FailureReason.OVERLOADED, N1) for id in (3, 4)
    ]
    assert raft.status().last_index == 3
    assert proposal_capacity_bytes(raft.state) == -1

    complete_persists(raft, effects)
    raft.step(NOW, acknowledgement(N2, 1, 3))
    assert of_type(raft.step(NOW, propose(b"." * 100, first_id=5)), RequestRejected) == []


def test_single_proposal_may_exceed_the_uncommitted_limit() -> None:
    """A proposal is accepted as long as any capacity is left."""
    raft = make_working_leader(uncommitted_bytes_max=100)

    effects = raft.step(NOW, propose(b"." * 500, b"x"))

    assert [rejected.id for rejected in of_type(effects, RequestRejected)] == [2]


def test_uncommitted_bytes_are_reset_in_a_new_term() -> None:
    """Uncommitted proposals from an earlier leadership do not count towards the limit."""
    raft = make_working_leader(uncommitted_bytes_max=100)
    complete_persists(raft, raft.step(NOW, propose(b"." * 100)))
    effects = complete_persists(raft, raft.step(NOW, vote(N2, 2, granted=False)))
    assert of_type(effects, ProposalUndecided) == [ProposalUndecided(RequestId(1))]
    now = NOW + ELECTION_NS
    raft.step(now, Timeout())
    complete_persists(raft, raft.step(now, pre_vote_reply(N2, 3)), now)
    complete_persists(raft, raft.step(now, vote(N2, 3)), now)
    assert raft.status().role is Role.LEADER

    assert of_type(raft.step(now, propose(b"x" * 100, first_id=2)), RequestRejected) == []


def test_a_lost_leadership_leaves_proposals_undecided() -> None:
    """The proposals were appended before the leader stepped down, so they may or may not commit."""
    raft = make_working_leader()
    raft.step(NOW, propose(b"x", b"y"))

    effects = raft.step(NOW, append(N2, 2, prev=(1, 1), terms=(2,)))
    effects += raft.step(NOW, append(N2, 2, prev=(2, 2), commit=2))

    assert of_type(effects, ProposalUndecided) == [ProposalUndecided(RequestId(1)), ProposalUndecided(RequestId(2))]
    assert of_type(effects, Committed) == []


def test_commands_are_opaque() -> None:
    """The core stores exactly the bytes that were proposed, including empty commands."""
    raft = make_working_leader()

    [persist] = of_type(raft.step(NOW, propose(b"", b"\x00\xff")), Persist)

    assert [(entry.kind, entry.data) for entry in persist.entries] == [
        (EntryKind.COMMAND, b""),
        (EntryKind.COMMAND, b"\x00\xff"),
    ]


# --------------------------------------------- entries that are not in memory


def test_entries_from_before_the_restart_are_read_for_a_follower() -> None:
    """The leader loads missing payloads with ``ReadLog``, and sends them when they arrive."""
    raft = make_leader(term=2, log_terms=(1, 1, 1))

    effects = raft.step(NOW, rejection(N2, 2, 3, hint=(1, 1)))
    [ask] = of_type(effects, ReadLog)
    assert (ask.first_index, ask.last_index) == (2, 3)
    assert appends(effects, N2) == []
    assert of_type(raft.step(NOW, propose(b"x")), ReadLog) == []  # one at a time

    [message] = appends(raft.step(NOW, LogRead(Index(2), entries_of((1, 1), first=2))), N2)
    assert (message.prev_log_index, message.prev_log_term, message.entries) == (1, 1, entries_of((1, 1), first=2))


def test_a_follower_far_behind_catches_up_through_reads() -> None:
    """The leader reads a whole log in chunks of about ``append_bytes_max`` while new commands arrive."""
    log = (1,) * 30
    cluster = Cluster(3, log_terms=(log, (), log), append_bytes_max=10, inflight_messages_max=2)
    cluster.elect(N1, N3)
    cluster.propose(N1, 3)

    cluster.timeout(N1)
    cluster.settle()
    cluster.timeout(N1)
    cluster.settle()

    assert cluster.servers[N2].disk == cluster.servers[N1].disk
    assert cluster.servers[N2].machine == cluster.servers[N1].machine
    assert len(cluster.servers[N2].machine) == 34


def test_many_entries_stay_in_memory_only_while_a_follower_lacks_them() -> None:
    cluster = Cluster(3)
    cluster.elect(N1)

    def write(count: int) -> list[int]:
        for _ in range(count):
            cluster.propose(N1, 1, padding=DELIVERED_BYTES_MAX // 4)
            cluster.settle()
        logs = [cluster.servers[name].raft.state.log for name in (N1, N2)]
        return [log.last_index + 1 - log.window_first for log in logs]

    assert all(1 < kept <= 4 for kept in write(20))
    cluster.crash(N3)
    at_leader, at_follower = write(20)
    assert at_leader == 20
    assert at_follower <= 4
    cluster.restart(N3)
    cluster.timeout(N1)
    cluster.settle()
    assert max(write(2)) <= 4


def test_evicted_entries_are_read_for_a_follower() -> None:
    """Applied entries beyond ``window_bytes_max`` are read from storage."""
    cluster = Cluster(3, window_bytes_max=20)
    cluster.elect(N1)
    cluster.crash(N3)
    for _ in range(20):
        cluster.propose(N1, 2, padding=5)
        cluster.settle()
    asked = []

    cluster.restart(N3)
    for _ in range(2):
        cluster.timeout(N1)
        while cluster.network or cluster.servers[N1].busy or cluster.servers[N3].busy:
            asked += list(cluster.servers[N1].reading)
            cluster.settle() if not cluster.network else cluster.deliver()

    assert asked
    assert cluster.servers[N3].disk == cluster.servers[N1].disk


@pytest.mark.parametrize(
    ("late", "asked_again"),
    [
        (LogRead(Index(2), entries_of((9, 9), first=2)), [2]),  # terms no longer match the log
        (LogRead(Index(3), entries_of((1,), first=3)), []),  # not requested
        (LogRead(Index(9), entries_of((1,), first=9)), []),  # beyond the log
    ],
)
def test_stale_reads_are_ignored(late: LogRead, asked_again: list[int]) -> None:
    """Outdated or unrequested entries are discarded, and a follower that still waits gets a new read."""
    raft = make_leader(term=2, log_terms=(1, 1, 1))
    raft.step(NOW, rejection(N2, 2, 3, hint=(1, 1)))

    effects = raft.step(NOW, late)

    assert appends(effects) == []
    assert of_type(effects, Apply) == []
    assert [ask.first_index for ask in of_type(effects, ReadLog)] == asked_again


def test_log_read_that_completes_after_stepping_down_is_ignored() -> None:
    """No follower is waiting for the entries any more."""
    raft = make_leader(term=2, log_terms=(1, 1, 1))
    raft.step(NOW, rejection(N2, 2, 3, hint=(1, 1)))
    complete_persists(raft, raft.step(NOW, append(N3, 3, prev=(1, 3))))

    assert raft.step(NOW, LogRead(Index(2), entries_of((1, 1), first=2))) == []


def test_log_read_that_races_with_a_truncation_uses_the_matching_prefix() -> None:
    """Index and term identify an entry (Log Matching), so a read is valid as far as its terms match the log.

    Here a read for a follower completes after the leader has stepped down and its last entries were replaced.
    The state machine's own read starts at the same entry, and must not be completed with no entries.
    """
    raft = make_raft(log_terms=(1,) * 6, term=1)
    [ask] = of_type(raft.step(NOW - ELECTION_NS, append(N2, 1, prev=(1, 6), commit=2)), ReadLog)
    assert (ask.first_index, ask.last_index) == (1, 2)
    raft.step(NOW, Timeout())
    complete_persists(raft, raft.step(NOW, pre_vote_reply(N2, 2)))
    complete_persists(raft, raft.step(NOW, vote(N2, 2)))
    [ask] = of_type(raft.step(NOW, rejection(N3, 2, 6, hint=(0, 0))), ReadLog)
    assert (ask.first_index, ask.last_index) == (1, 6)
    complete_persists(raft, raft.step(NOW, append(N2, 3, prev=(1, 4), terms=(3,))))

    effects = raft.step(NOW, LogRead(Index(1), entries_of((1,) * 6)))
    effects += raft.step(NOW, LogRead(Index(1), entries_of((1,) * 2)))

    assert [batch.entries for batch in of_type(effects, Apply)] == [entries_of((1, 1))]


def test_after_a_restart_committed_entries_are_read_and_applied() -> None:
    """No payloads are in memory after a restart, so committed entries are read from storage in limited chunks."""
    log = entries_of((1,) * 6)
    raft = make_raft(log_terms=(1,) * 6, term=1, applied=2, append_bytes_max=6)

    effects = raft.step(NOW, append(N2, 1, prev=(1, 6), commit=5))
    handed_over: list[Entry] = []
    for _ in range(3):
        for ask in of_type(effects, ReadLog):
            assert ask.last_index <= 5
            found = log[ask.first_index - 1 : min(ask.last_index, ask.first_index + 1)]  # two entries: six bytes
            effects = raft.step(NOW, LogRead(ask.first_index, found))
        for batch in of_type(effects, Apply):
            assert batch.first_index == 3 + len(handed_over)
            handed_over += batch.entries
            effects = raft.step(NOW, Applied(Index(2 + len(handed_over))))

    assert tuple(handed_over) == log[2:5]


def test_log_read_never_applies_uncommitted_entries() -> None:
    """A read for a follower may start at the same entry and extend past the commit index."""
    raft = make_raft(log_terms=(1, 1, 1, 1), term=1)
    raft.step(NOW, append(N2, 1, prev=(1, 4), commit=2))

    [batch] = of_type(raft.step(NOW, LogRead(Index(1), entries_of((1, 1, 1, 1)))), Apply)

    assert batch.entries == entries_of((1, 1))


def test_one_batch_is_applied_at_a_time() -> None:
    """The core emits the next ``Apply`` only after the state machine has reported ``Applied``."""
    raft = make_follower()
    effects = complete_persists(raft, raft.step(NOW, append(N2, 1, terms=(1, 1), commit=1)))
    effects += complete_persists(raft, raft.step(NOW, append(N2, 1, prev=(1, 2), terms=(1,), commit=3)))
    assert [(batch.first_index, len(batch.entries)) for batch in of_type(effects, Apply)] == [(1, 1)]

    effects = raft.step(NOW, Applied(Index(1)))

    assert [(batch.first_index, len(batch.entries)) for batch in of_type(effects, Apply)] == [(2, 2)]


# ------------------------------------------------------------------ cluster time


def cluster_times(effects: list[Effect]) -> list[int]:
    return [entry.stamp for persist in of_type(effects, Persist) for entry in persist.entries]


def test_stamps_grow_with_the_time_a_leader_has_led() -> None:
    """Cluster time is the last stamp in the leader's log plus the time it has led."""
    raft = make_leader(term=2, log_terms=(1, 1))  # the last stamp is 2

    first = cluster_times(raft.step(NOW, propose(b"x")))
    later = cluster_times(raft.step(NOW + 50, propose(b"y", first_id=2)))

    assert (first, later) == ([2], [52])


def test_a_gap_counts_for_one_election_timeout_at_most() -> None:
    """Cluster time never jumps, so a pause can delay an expiry but never bring it forward."""
    raft = make_leader(size=1)

    [cluster_time] = cluster_times(raft.step(NOW + 100 * ELECTION_NS, propose(b"x")))

    assert cluster_time == ELECTION_NS


def test_stamps_do_not_decrease_when_the_clock_goes_back() -> None:
    """An entry's stamp is never less than that of the previous entry."""
    raft = make_leader(size=1)

    effects = raft.step(NOW + 70, propose(b"x"))
    effects += raft.step(NOW + 20, propose(b"y", first_id=2))
    effects += raft.step(NOW + 30, propose(b"z", first_id=3))

    assert cluster_times(effects) == sorted(cluster_times(effects))
    assert cluster_times(effects)[0] == 70


def test_new_leader_continues_from_the_last_stamp_in_its_log() -> None:
    """Stamps written by another leader define cluster time too."""
    raft = make_raft(size=3)
    entry = Entry(Term(1), EntryKind.COMMAND, 5_000, b"")
    message = AppendEntries(
        term=Term(1),
        prev_log_index=Index(0),
        prev_log_term=Term(0),
        leader_commit=Index(0),
        round=0,
        entries=(entry,),
    )
    complete_persists(raft, raft.step(NOW - ELECTION_NS, Receive(N2, message)))
    raft.step(NOW, Timeout())
    raft.step(NOW, pre_vote_reply(N3, 2))
    raft.step(NOW, Persisted(2))
    effects = raft.step(NOW, vote(N3, 2))

    assert raft.status().role is Role.LEADER
    assert cluster_times(effects) == [5_000]


# ------------------------------------------------------------- CommitLearned


def test_a_follower_commits_what_a_leader_has_applied() -> None:
    """Equal index and term imply that the entry and all entries before it are identical (Log Matching)."""
    raft = make_raft(log_terms=(1, 1, 2))
    raft.step(NOW, append(N2, 2))

    raft.step(NOW, CommitLearned(Index(2), Term(1)))

    assert raft.status().commit_index == 2


@pytest.mark.parametrize(("index", "term"), [(2, 3), (4, 3), (0, 3)])
def test_commit_learned_is_ignored_without_a_matching_entry(index: int, term: int) -> None:
    """The local entry is from a deposed leader and will be replaced, or it has not arrived yet."""
    raft = make_raft(log_terms=(1, 2, 2))
    raft.step(NOW, append(N2, 3))

    raft.step(NOW, CommitLearned(Index(index), Term(term)))

    assert raft.status().commit_index == 0
