"""Disk-full handling in the core: deferred writes are discarded, and the leader transfers leadership (D6)."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft.effects import Apply, FailureReason, Persist, ProposalUndecided, RequestRejected
from huton.core.raft.events import Checkpointed, DiskSpaceChanged, PersistDeferred, Persisted, Propose, Receive
from huton.core.raft.log import MARK_BYTES
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, RequestVoteReply
from huton.core.raft.types import INTERNAL_REQUEST_ID, Entry, EntryKind, Index, MemberRole, NodeId, Role, Term
from huton.core.replica.comparison.scan import SCAN_ENTRY
from huton.core.replica.disk_queue import DiskQueue, free_space_after
from huton.core.storage.interface import FreeSpace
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
    make_follower,
    make_leader,
    make_raft,
    make_working_leader,
    member_of,
    of_type,
    propose,
    request_vote,
    sent,
    win_election,
)
from tests.core.raft.membership_harness import done, make_cluster, reason, roles, run_heartbeats
from tests.core.raft.minicluster import Cluster

DISK_FULL = DiskSpaceChanged(has_space=False)
DISK_HAS_SPACE = DiskSpaceChanged(has_space=True)


def full_leader(*others: NodeId) -> Cluster:
    """Return a cluster whose leader N1 has just filled its disk, after *others* have filled theirs."""
    cluster = make_cluster()
    for id in others:
        cluster.step(id, DISK_FULL)
    run_heartbeats(cluster)
    cluster.step(N1, DISK_FULL)
    cluster.settle()
    return cluster


def test_full_leader_transfers_leadership_to_a_member_with_space() -> None:
    """The transfer is immediate, so that reads and writes do not wait for an election."""
    cluster = full_leader(N2)

    assert cluster.servers[N3].role is Role.LEADER


def test_full_leader_keeps_leading_until_another_member_has_space() -> None:
    """Reads need a leader. Its disk may also have been full before it was elected."""
    cluster = full_leader(N2, N3)
    assert cluster.servers[N1].role is Role.LEADER

    cluster.step(N3, DISK_HAS_SPACE)
    while cluster.servers[N1].role is Role.LEADER:
        assert cluster.now < NOW + 99 * ELECTION_NS
        run_heartbeats(cluster, 1)

    assert cluster.servers[N3].role is Role.LEADER


def test_sole_voter_campaigns_immediately_after_a_deferred_write() -> None:
    """Learners cannot take over, so a delay would only block reads."""
    raft = make_working_leader(size=1)
    (write,) = of_type(raft.step(NOW, propose(b"x")), Persist)

    raft.step(NOW, PersistDeferred(write.seq))

    assert raft.deadline() == NOW


def test_full_member_campaigns_later_than_others() -> None:
    """Members with space go first, but a cluster of full members still needs a leader."""
    raft = make_follower(term=1)
    raft.step(NOW, DISK_FULL)
    raft.step(NOW, append(N2, 1))

    assert raft.deadline() == NOW + 4 * ELECTION_NS


def test_full_member_campaigns_no_earlier_than_an_older_version_with_space() -> None:
    """An older version waits for up to two election timeouts."""
    raft = make_raft(term=1, silence_ns=ELECTION_NS // 2)
    raft.step(NOW, DISK_FULL)
    raft.step(NOW, append(N2, 1))

    assert raft.deadline() == NOW + 2 * ELECTION_NS


def test_election_timeout_returns_to_normal_when_space_is_freed() -> None:
    """The member may have the newest log when the leader fails, long after its disk was briefly full."""
    raft = make_follower(term=1)
    raft.step(NOW, DISK_FULL)
    raft.step(NOW, append(N2, 1))
    assert raft.deadline() == NOW + 4 * ELECTION_NS

    raft.step(NOW, DISK_HAS_SPACE)

    assert raft.deadline() == NOW + ELECTION_NS
    raft.step(NOW + 1, append(N2, 1))
    assert raft.deadline() == NOW + 1 + ELECTION_NS


def test_full_member_extends_its_timeout_at_the_next_heartbeat() -> None:
    """The same leader may stay in place for a long time after the disk fills up."""
    raft = make_follower(term=1)

    raft.step(NOW, DISK_FULL)
    raft.step(NOW + 1, append(N2, 1))

    assert raft.deadline() == NOW + 1 + 4 * ELECTION_NS


def test_deferred_write_marks_the_disk_as_full() -> None:
    """A leader that steps down for this reason waits as long as any other full member."""
    raft = make_leader()
    (write,) = of_type(raft.step(NOW, propose(b"x")), Persist)

    raft.step(NOW, PersistDeferred(write.seq))

    assert raft.deadline() == NOW + 4 * ELECTION_NS


def test_flapping_disk_does_not_delay_the_campaign() -> None:
    """Each change draws a new timeout, but never extends the running timer."""
    raft = make_follower(term=1)

    for change in range(9):
        raft.step(NOW + change * ELECTION_NS // 10, DISK_HAS_SPACE if change % 2 else DISK_FULL)

    assert raft.deadline() == NOW + ELECTION_NS


def test_full_sole_leader_rejects_commands_and_keeps_leading() -> None:
    """No other member can take over, and reads need a leader."""
    raft = make_raft(size=1)
    complete_persists(raft, win_election(raft))
    raft.step(NOW, DISK_FULL)
    assert raft.status().role is Role.LEADER

    effects = raft.step(NOW, propose(b"x"))

    assert [rejected.reason for rejected in of_type(effects, RequestRejected)] == [FailureReason.STORAGE_FULL]
    assert of_type(effects, Persist) == []
    raft.step(NOW, DISK_HAS_SPACE)
    assert of_type(raft.step(NOW, propose(b"x", first_id=2)), Persist)


def test_deferred_write_leaves_the_proposal_undecided() -> None:
    """Followers may have the entry, because the leader sends it before writing it (R5)."""
    raft = make_leader()
    (write,) = of_type(raft.step(NOW, propose(b"x")), Persist)

    effects = raft.step(NOW, PersistDeferred(write.seq))

    assert [undecided.id for undecided in of_type(effects, ProposalUndecided)] == [1]
    assert raft.status().role is Role.FOLLOWER
    assert raft.status().last_index == raft.status().durable_index == 1


def test_deferred_entries_are_dropped_and_the_term_is_rewritten() -> None:
    """D6: the core continues from its durable state, as after a restart, and persists only its newest term."""
    raft = make_follower(term=1)
    complete_persists(raft, raft.step(NOW, append(N2, 1, terms=(1, 1))))
    (write,) = of_type(raft.step(NOW, append(N2, 2, prev=(1, 1), terms=(2, 2))), Persist)

    (again,) = of_type(raft.step(NOW, PersistDeferred(write.seq)), Persist)

    # Entry 2 of term 1 was truncated in memory and can never commit, so it is removed from the disk too.
    assert (again.truncate_from, again.entries) == (2, ())
    assert again.hard_state is not None
    assert again.hard_state.term == 2
    assert raft.status().last_index == 1


def test_messages_waiting_for_a_deferred_write_are_dropped() -> None:
    """They would grant a vote or acknowledge an entry that is not on the disk."""
    raft = make_raft(log_terms=(1,))
    vote_write = of_type(raft.step(NOW, request_vote(N2, 2, last_log=(1, 1))), Persist)[0]
    append_write = of_type(raft.step(NOW, append(N2, 2, prev=(1, 1), terms=(2,))), Persist)[0]
    assert vote_write.seq < append_write.seq

    effects = raft.step(NOW, PersistDeferred(vote_write.seq))
    (again,) = of_type(effects, Persist)
    effects += raft.step(NOW, Persisted(again.seq))

    assert not [message for message in sent(effects) if isinstance(message, RequestVoteReply | AppendEntriesReply)]


def test_later_persisted_does_not_make_deferred_entries_durable() -> None:
    """This is an exception to D3, where a completed write implies all earlier ones."""
    raft = make_follower(term=1)
    (write,) = of_type(raft.step(NOW, append(N2, 1, terms=(1, 1))), Persist)
    (again,) = of_type(raft.step(NOW, PersistDeferred(write.seq)), Persist)

    raft.step(NOW, Persisted(again.seq))

    assert raft.status().durable_index == raft.status().last_index == 0


def test_full_follower_ignores_entries_but_resets_its_timer() -> None:
    """The entries count as lost: the leader retries, and the follower starts no election."""
    raft = make_follower(term=1)
    raft.step(NOW, DISK_FULL)

    effects = raft.step(NOW + ELECTION_NS // 2, append(N2, 1, terms=(1,)))

    assert effects == []
    assert raft.status().leader == N2
    assert raft.deadline() is not None
    assert raft.deadline() > NOW + ELECTION_NS  # type: ignore[operator]  # checked above
    (answer,) = sent(raft.step(NOW + ELECTION_NS // 2, append(N2, 1)))
    assert isinstance(answer, AppendEntriesReply)
    assert answer.success


def test_full_follower_accepts_the_no_op_and_entries_of_earlier_terms() -> None:
    """Otherwise a new leader could not serve reads when all disks are full."""
    raft = make_follower(term=3)
    raft.step(NOW, DISK_FULL)
    left = (Entry(Term(1), EntryKind.COMMAND, 0, b"left"), Entry(Term(3), EntryKind.NOOP, 0, b""))
    new = Entry(Term(3), EntryKind.COMMAND, 0, b"new")
    message = append(N2, 3).message
    assert isinstance(message, AppendEntries)

    (write,) = of_type(raft.step(NOW, Receive(N2, attrs.evolve(message, entries=(*left, new)))), Persist)

    assert write.entries == left
    (answer,) = sent(raft.step(NOW, Persisted(write.seq)))
    assert isinstance(answer, AppendEntriesReply)
    assert (answer.success, answer.index) == (True, 2)


def test_follower_accepts_resent_entries_once_it_has_space() -> None:
    """No restart is needed."""
    raft = make_follower(term=1)
    (write,) = of_type(raft.step(NOW, append(N2, 1, terms=(1,))), Persist)
    complete_persists(raft, raft.step(NOW, PersistDeferred(write.seq)))
    raft.step(NOW, DISK_HAS_SPACE)

    effects = complete_persists(raft, raft.step(NOW, append(N2, 1, terms=(1,), commit=1)))

    assert len(of_type(effects, Apply)) == 1


def test_large_entries_are_compacted_before_the_entry_count_is_reached() -> None:
    """Waiting for 512 entries of 1 MiB would take 512 MiB."""
    raft = make_working_leader(size=1, log_bytes_kept=8 * MARK_BYTES)
    for id in range(1, 21):
        complete_applies(raft, complete_persists(raft, raft.step(NOW, propose(bytes(MARK_BYTES), first_id=id))))
    raft.step(NOW, Checkpointed(Index(18)))
    assert raft.status().first_index == 1

    complete_persists(raft, raft.step(NOW, propose(b"one more", first_id=21)))

    assert raft.status().first_index == 21 + 1 - 8


def test_full_member_compacts_without_appending() -> None:
    """To free space, it retains nothing for lagging followers and does not wait for an append."""
    raft = make_working_leader(log_terms=(1,) * 20, term=2, size=1, log_entries_kept=10, compact_entries=5)
    raft.step(NOW, Checkpointed(Index(18)))
    assert raft.status().first_index == 1

    effects = raft.step(NOW, DISK_FULL)

    while writes := of_type(effects, Persist):
        assert all(entry.kind is not EntryKind.COMMAND for write in writes for entry in write.entries)
        effects = raft.step(NOW, Persisted(writes[-1].seq))
    assert raft.status().first_index > 10


def test_full_leader_accepts_commands_that_free_space() -> None:
    """Without them, only a larger disk could resolve the situation."""
    raft = make_raft(size=1)
    complete_persists(raft, win_election(raft))
    raft.step(NOW, DISK_FULL)

    effects = raft.step(NOW, propose(b"more", b"less"))

    assert [rejected.id for rejected in of_type(effects, RequestRejected)] == [1]
    (write,) = of_type(effects, Persist)
    assert [entry.data for entry in write.entries] == [b"less"]


def test_full_follower_accepts_commands_that_free_space() -> None:
    """It also accepts a few preceding commands, since the leader's disk may have filled up slightly later."""
    raft = make_follower(term=3)
    more, less = (Entry(Term(3), EntryKind.COMMAND, 0, data) for data in (b"more", b"less"))
    message = append(N2, 3).message
    assert isinstance(message, AppendEntries)

    def taken(*entries: Entry) -> tuple[Entry, ...]:
        prev = raft.status().last_index
        event = attrs.evolve(message, entries=entries, prev_log_index=prev, prev_log_term=raft.status().last_term)
        return tuple(entry for write in of_type(raft.step(NOW, Receive(N2, event)), Persist) for entry in write.entries)

    raft.step(NOW, DISK_FULL)
    assert taken(less, more, less) == (less,)
    assert taken(more, less) == ()
    raft.step(NOW, DiskSpaceChanged(has_space=False, reserve_bytes=5))
    assert taken(more, less, more, more) == (more, less, more)
    assert taken(more) == ()


def test_full_cluster_admits_and_promotes_a_member() -> None:
    cluster = full_leader(N2, N3)

    cluster.change_members(N1, member_of(N4, MemberRole.JOINING))
    run_heartbeats(cluster, 4)

    assert roles(cluster, N4)[N4] is MemberRole.VOTER


def test_leader_with_space_rejects_commands_that_no_quorum_can_store() -> None:
    """They would stay in its log, ahead of the change that replaces a full voter."""
    cluster = make_cluster()
    for id, expected in ((N2, None), (N3, FailureReason.STORAGE_FULL)):
        cluster.step(id, DISK_FULL)
        run_heartbeats(cluster)

        [request] = cluster.propose(N1, 1)
        cluster.settle()

        assert reason(cluster, request) is expected
    request = cluster.change_members(N1, member_of(N4, MemberRole.LEARNER))
    cluster.settle()
    assert done(cluster, request)


@pytest.mark.parametrize(("full", "rejected"), [([N2], 0), ([N2, N3], 2)])
def test_leader_keeps_half_of_the_reserve_of_its_quorum(full: list[NodeId], rejected: int) -> None:
    """Neither deletes nor expiry may use it. The scan that a new member waits for may."""
    cluster = make_cluster()
    leader = cluster.servers[N1]
    leader.raft.state.frees_space = lambda _: True
    for id in full:
        cluster.step(id, DiskSpaceChanged(has_space=False, log_full=True))
    run_heartbeats(cluster)
    requests = (1, b"less"), (INTERNAL_REQUEST_ID, b"expire"), (INTERNAL_REQUEST_ID, SCAN_ENTRY)

    effects = leader.raft.step(cluster.now, Propose(requests))

    appended = [entry.data for write in of_type(effects, Persist) for entry in write.entries]
    assert appended == [command for _, command in requests[rejected:]]


@pytest.mark.parametrize(
    ("age", "commit", "accepted"), [(ELECTION_NS, 0, True), (ELECTION_NS - 1, 0, False), (ELECTION_NS, 1, False)]
)
def test_full_follower_accepts_a_command_that_blocks_the_log(age: int, commit: int, accepted: bool) -> None:
    """The leader appended it just before it learned that its quorum is full. Other members have not stored it."""
    raft = make_follower(term=1)
    raft.step(NOW, DISK_FULL)
    entries = (Entry(Term(1), EntryKind.COMMAND, 0, b"more"),)
    message = attrs.evolve(append(N2, 1, commit=commit).message, entries=entries, stamp=age)

    assert bool(of_type(raft.step(NOW, Receive(N2, message)), Persist)) is accepted


def disk_with(free: int) -> FreeSpace:
    """Return a disk with *free* MiB left, and a reserve of 64 MiB."""
    left = (free - 64) << 20
    return FreeSpace(log=left, state=left, state_used=0, disk=free << 20, reserve=64 << 20, page=4096)


@pytest.mark.parametrize("was_full", [False, True])
@pytest.mark.parametrize(("free", "rejected"), [(1, [1, 2]), (32, [1, 2]), (33, [1])])
def test_full_leader_appends_only_commands_that_its_disk_accepts(
    free: int, rejected: list[int], was_full: bool
) -> None:
    """A deferred write would end the leadership. Deletes work again as soon as one fits."""
    raft, queue = make_working_leader(size=1), DiskQueue()
    for space in [disk_with(60)] * was_full + [disk_with(free)]:
        queue.persist(Persist(seq=1, hard_state=None, truncate_from=None, first_index=Index(1), entries=()))
        queue.next_write()
        if event := queue.finish_write(space)[1]:
            raft.step(NOW, event)

    effects = raft.step(NOW, propose(b"more", b"less"))

    assert free_space_after(of_type(effects, Persist), disk_with(free)) is not None
    assert [(each.id, each.reason) for each in of_type(effects, RequestRejected)] == [
        (id, FailureReason.STORAGE_FULL) for id in rejected
    ]
    if event := queue.check_free_space(disk_with(60)):
        raft.step(NOW, event)
    assert not of_type(raft.step(NOW, propose(b"less")), RequestRejected)
