"""``Replica``: any member accepts any request, and each request gets exactly one result."""

from __future__ import annotations

import pytest

from huton.core.raft.effects import Persist, PersistSnapshot
from huton.core.raft.events import (
    DiskSpaceChanged,
    PeerUnreachable,
    Persisted,
    PersistFailed,
    SnapshotReceived,
    Timeout,
)
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.types import Index, NodeId, RequestId, Role, Snapshot
from huton.core.replica import (
    CheckpointPersisted,
    LocalReadReady,
    Overtaken,
    PeerReachable,
    Receive,
    SnapshotPersisted,
    Submit,
)
from huton.core.statemachine import RESERVED_PREFIX
from huton.core.wire.forwarding import ForwardReads, ForwardWrites, OutcomeStatus, WriteAnswers, WriteOutcome
from huton.errors import CommandFailed, NoLeader, OutcomeUnknown, Overloaded
from tests.core.replica.cluster import Cluster
from tests.core.storage.dict_state import DictState

ENVELOPE_BYTES = 25
"""The bytes that the session envelope adds to a command."""


def others(cluster: Cluster, name: NodeId) -> list[NodeId]:
    return [other for other in cluster.names if other != name]


@pytest.mark.parametrize("size", [1, 3, 5])
def test_every_member_takes_writes_and_reads(size: int) -> None:
    """A request may go to any member; followers forward it to the leader."""
    cluster = Cluster(size)
    cluster.elect()

    for name in cluster.names:
        cluster.submit(name, 1, b"from " + name.encode())
        cluster.read(name, 2)
    cluster.deliver()

    for name in cluster.names:
        assert cluster.result(name, 1) == b"did from " + name.encode()
        assert isinstance(cluster.answer(name, 2), LocalReadReady)


def test_a_read_sees_every_write_that_was_answered_before_it() -> None:
    """Thesis §6.4: a linearizable read waits until its read index is applied on the node that serves it."""
    cluster = Cluster(3)
    leader = cluster.elect()
    follower = others(cluster, leader)[0]
    cluster.submit(leader, 1, b"written")
    cluster.deliver(frozenset({leader, others(cluster, leader)[1]}))
    assert cluster.result(leader, 1) == b"did written"

    cluster.read(follower, 2)
    assert cluster.answer(follower, 2) is None
    for _ in range(10):
        cluster.tick()
        cluster.deliver()

    assert isinstance(cluster.answer(follower, 2), LocalReadReady)
    assert cluster.nodes[follower].state.get(b"written") is not None


def test_requests_wait_for_a_leader() -> None:
    """Requests that are submitted before the first election complete after it."""
    cluster = Cluster(3)
    for name in cluster.names:
        cluster.submit(name, 1, b"early " + name.encode())
        cluster.read(name, 2)

    cluster.elect()
    cluster.deliver()

    for name in cluster.names:
        assert cluster.result(name, 1) == b"did early " + name.encode()
        assert isinstance(cluster.answer(name, 2), LocalReadReady)


def test_without_a_leader_requests_end_at_their_deadline() -> None:
    """Nothing can have been written, so the error is ``NoLeader``. It comes after the 5 s timeout."""
    cluster = Cluster(3)
    alone = cluster.names[0]
    cluster.submit(alone, 1, b"lost")
    cluster.read(alone, 2)

    for _ in range(95):
        cluster.tick()
        cluster.deliver(frozenset({alone}))
    assert cluster.answer(alone, 1) is None
    for _ in range(10):
        cluster.tick()
        cluster.deliver(frozenset({alone}))

    assert isinstance(cluster.result(alone, 1), NoLeader)
    assert isinstance(cluster.result(alone, 2), NoLeader)
    assert cluster.machines[alone].applied == []


def test_a_failing_command_changes_nothing_and_the_next_one_works() -> None:
    """A failed command gives its caller a typed error, and counts as applied on every replica."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.submit(leader, 1, b"fail")
    cluster.submit(leader, 2, b"next")
    cluster.deliver()

    error = cluster.result(leader, 1)
    assert isinstance(error, CommandFailed)
    assert error.code == "machine-error"
    assert cluster.result(leader, 2) == b"did next"
    for name in cluster.names:
        assert cluster.nodes[name].state.get(b"never") is None


def test_a_forwarded_write_fails_for_its_own_caller() -> None:
    """The error of a forwarded command travels back to the member that was asked."""
    cluster = Cluster(3)
    follower = others(cluster, cluster.elect())[0]
    cluster.submit(follower, 1, b"fail")
    cluster.deliver()

    error = cluster.result(follower, 1)
    assert isinstance(error, CommandFailed)
    assert str(error) == "ValueError: as asked"


def test_partitioned_leader_reports_an_unknown_outcome() -> None:
    """The appended entry may or may not commit, so the write times out with ``OutcomeUnknown``."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    cluster.submit(leader, 1, b"perhaps")
    cluster.elect(keep=frozenset(others(cluster, leader)))
    for _ in range(110):
        cluster.tick()
        cluster.deliver(frozenset(others(cluster, leader)))

    assert isinstance(cluster.result(leader, 1), OutcomeUnknown)


def test_writes_appended_by_a_lost_leader_are_retried_and_applied_once() -> None:
    """The next leader already has the entries, so the session returns the cached results."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    follower, third = others(cluster, leader)
    cluster.submit(leader, 1, b"mine")
    cluster.submit(follower, 1, b"forwarded")
    # Both entries reach the third member's disk, but the leader gets no acknowledgement.
    while cluster.nodes[third].status().durable_index < cluster.nodes[leader].status().last_index:
        to, event = cluster.queue.pop(0)
        if not (isinstance(event, Receive) and to == leader and isinstance(event.message, AppendEntriesReply)):
            cluster.step(to, event)
    assert cluster.answer(leader, 1) is cluster.answer(follower, 1) is None
    cluster.elect(keep=frozenset(others(cluster, leader)))
    for _ in range(3):
        cluster.tick()
        cluster.deliver()

    assert cluster.result(leader, 1) == b"did mine"
    assert cluster.result(follower, 1) == b"did forwarded"
    for machine in cluster.machines.values():
        assert sorted(machine.applied) == [b"forwarded", b"mine"]


def test_follower_retries_after_reconnecting_to_its_leader() -> None:
    """A forwarded write or read may have been lost with the connection."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    cluster.submit(follower, 1, b"patient")
    cluster.read(follower, 2)
    cluster.queue.clear()

    cluster.step(follower, PeerUnreachable(leader))
    for _ in range(3):
        cluster.tick()
        cluster.deliver()
    assert cluster.answer(follower, 1) is cluster.answer(follower, 2) is None, "no retry before reconnecting"
    cluster.step(follower, PeerReachable(leader))
    cluster.deliver()

    assert cluster.result(follower, 1) == b"did patient"
    assert isinstance(cluster.answer(follower, 2), LocalReadReady)


def test_overtaken_write_is_never_applied() -> None:
    """Its message was lost, and a retry would take effect after later writes."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    cluster.submit(follower, 1, b"old")
    cluster.queue.clear()
    cluster.submit(follower, 2, b"young")
    cluster.deliver()
    cluster.step(follower, PeerUnreachable(leader))
    cluster.step(follower, PeerReachable(leader))
    cluster.deliver()

    assert cluster.result(follower, 2) == b"did young"
    assert isinstance(cluster.result(follower, 1), Overloaded)
    assert cluster.machines[leader].applied == [b"young"]


def test_overtaken_write_fails_before_its_timeout() -> None:
    """The leader accepts attempts only in order, so applying a later write shows that the earlier one is lost."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    cluster.submit(follower, 1, b"old")
    cluster.queue.clear()
    cluster.submit(follower, 2, b"young")
    cluster.deliver()
    assert cluster.result(follower, 2) == b"did young"

    cluster.tick()
    cluster.deliver()

    assert isinstance(cluster.result(follower, 1), Overtaken)


def test_result_of_a_lost_reply_is_read_from_the_local_state() -> None:
    """The write was applied, but its reply is lost or arrives after that of a later write."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    cluster.submit(follower, 1, b"old")
    while cluster.queue:
        to, event = cluster.queue.pop(0)
        if not (isinstance(event, Receive) and isinstance(event.message, WriteAnswers)):
            cluster.step(to, event)
    cluster.submit(follower, 2, b"young")
    cluster.deliver()
    cluster.tick()
    cluster.deliver()

    assert (cluster.result(follower, 1), cluster.result(follower, 2)) == (b"did old", b"did young")


def test_requests_wait_while_the_link_to_the_leader_is_broken() -> None:
    """Writes sent to a crashed leader would have an unknown outcome, so they wait for the next leader."""
    cluster = Cluster(3)
    leader = cluster.elect()
    follower = others(cluster, leader)[0]
    cluster.queue.clear()
    cluster.step(follower, PeerUnreachable(leader))
    cluster.submit(follower, 1, b"patient")
    cluster.read(follower, 2)
    assert cluster.queue == []

    cluster.elect(keep=frozenset(others(cluster, leader)))
    for _ in range(3):
        cluster.tick()
        cluster.deliver(frozenset(others(cluster, leader)))

    assert cluster.result(follower, 1) == b"did patient"
    assert isinstance(cluster.answer(follower, 2), LocalReadReady)


def test_requests_wait_until_the_leader_can_be_reached() -> None:
    """The leader's messages use a separate connection, so they do not show that the follower can send to it."""
    cluster = Cluster(3)
    leader = cluster.elect()
    follower = others(cluster, leader)[0]
    cluster.step(follower, PeerUnreachable(leader))
    cluster.elect()
    cluster.submit(follower, 1, b"patient")
    cluster.read(follower, 2)
    for _ in range(3):
        cluster.tick()
        cluster.deliver()
    assert cluster.answer(follower, 1) is cluster.answer(follower, 2) is None

    cluster.step(follower, PeerReachable(leader))
    cluster.deliver()

    assert cluster.result(follower, 1) == b"did patient"
    assert isinstance(cluster.answer(follower, 2), LocalReadReady)


@pytest.mark.parametrize("more", [False, True], ids=["alone", "with later reads"])
def test_lost_read_request_is_retried(more: bool) -> None:
    """Reads have no side effects, so they are retried until their timeout, even while later reads succeed."""
    cluster = Cluster(3)
    follower = others(cluster, cluster.elect())[0]
    cluster.read(follower, 1)
    cluster.queue.clear()

    for number in range(60):
        if more:
            cluster.read(follower, 2 + number)
        cluster.tick()
        cluster.deliver()

    assert isinstance(cluster.answer(follower, 1), LocalReadReady)


def test_duplicated_forwarded_write_is_applied_once() -> None:
    """D5: the network may duplicate messages."""
    cluster = Cluster(3)
    leader = cluster.elect()
    follower = others(cluster, leader)[0]
    cluster.submit(follower, 1, b"once")
    doubled = [item for item in cluster.queue if isinstance(item[1], Receive)]
    assert any(isinstance(event.message, ForwardWrites) for _, event in doubled if isinstance(event, Receive))
    cluster.queue.extend(doubled)
    cluster.deliver()
    cluster.queue.extend(doubled)
    cluster.deliver()

    assert cluster.result(follower, 1) == b"did once"
    assert all(machine.applied.count(b"once") == 1 for machine in cluster.machines.values())


def test_forwarded_write_that_arrives_in_a_later_term_is_not_accepted() -> None:
    """The write names its intended term. Its caller timed out long ago and would not expect it to take effect."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    follower, third = others(cluster, leader)
    cluster.submit(follower, 1, b"late")
    late = [item for item in cluster.queue if isinstance(item[1], Receive)]
    cluster.queue.clear()
    # The follower is isolated until the write times out. Meanwhile the leader is re-elected in a later term.
    first_term = cluster.nodes[leader].status().term
    while cluster.leader() != leader or cluster.nodes[leader].status().term == first_term:
        while cluster.leader() is not None:
            cluster.tick()
            cluster.deliver(frozenset())
        cluster.elect(keep=frozenset({leader, third}))
    while cluster.answer(follower, 1) is None:
        cluster.tick()
        cluster.deliver(frozenset({leader, third}))
    assert isinstance(cluster.result(follower, 1), OutcomeUnknown)
    assert cluster.leader() == leader
    cluster.queue.extend(late)
    cluster.deliver()

    assert all(b"late" not in machine.applied for machine in cluster.machines.values())


def test_a_refused_write_waits_for_the_next_leader() -> None:
    """A deposed leader rejects the write, and the follower retries it without the caller noticing."""
    cluster = Cluster(3)
    leader = cluster.elect()
    follower, third = others(cluster, leader)
    cluster.submit(follower, 1, b"patient")
    forwarded = [item for item in cluster.queue if isinstance(item[1], Receive)]
    cluster.queue.clear()
    # The leader is cut off until it steps down; the forwarded write reaches it only then.
    while cluster.nodes[leader].status().role is Role.LEADER:
        cluster.now += 50_000_000
        cluster.step(leader, Timeout())
        cluster.queue.clear()
    cluster.queue.extend(forwarded)
    cluster.deliver()
    assert cluster.answer(follower, 1) is None
    cluster.elect()
    cluster.deliver()

    assert cluster.result(follower, 1) == b"did patient"
    assert cluster.machines[third].applied.count(b"patient") == 1


def test_writes_of_one_member_take_effect_in_the_order_in_which_it_got_them() -> None:
    """Redis pipelines rely on this."""
    cluster = Cluster(3)
    leader = cluster.elect()
    for name in (leader, others(cluster, leader)[0]):
        for id in range(1, 21):
            cluster.submit(name, id, name.encode() + b" %02d" % id)
    cluster.deliver()

    for name in (leader, others(cluster, leader)[0]):
        mine = [command for command in cluster.machines[leader].applied if command.startswith(name.encode())]
        assert mine == sorted(mine)
        assert len(mine) == 20


def test_forwarded_writes_travel_in_messages_of_bounded_size() -> None:
    """Frames between peers have a size limit, so many large writes are split into several messages, in order."""
    cluster = Cluster(3, requests_max=1000)
    follower = others(cluster, cluster.elect())[0]
    cluster.open_sessions()
    requests = tuple((RequestId(id), b"%02d" % id * 50_000) for id in range(1, 12))
    cluster.step(follower, Submit(requests))
    sizes = [
        sum(len(command) - ENVELOPE_BYTES for _, command in send.message.requests)
        for name, send in cluster.sent
        if name == follower and isinstance(send.message, ForwardWrites)
    ]
    assert sizes == [200_000, 200_000, 200_000, 200_000, 200_000, 100_000]
    cluster.deliver()

    assert [cluster.result(follower, id) for id, _ in requests] == [b"did " + command for _, command in requests]


def test_too_many_reads_are_refused_and_writes_wait() -> None:
    """``requests_max`` limits both: excess reads fail, and excess writes are queued."""
    cluster = Cluster(3, requests_max=10)
    name = cluster.names[0]
    for id in range(1, 12):
        cluster.submit(name, id, b"%d" % id)
        cluster.read(name, 100 + id)
    assert isinstance(cluster.result(name, 111), Overloaded)

    cluster.elect()
    cluster.deliver()

    assert [cluster.result(name, id) for id in range(1, 12)] == [b"did %d" % id for id in range(1, 12)]


def test_checkpoint_starts_once_the_overlay_is_large() -> None:
    """Applied changes are written in the background, sorted, one checkpoint at a time."""
    cluster = Cluster(1, overlay_bytes_max=4000)
    name = cluster.elect()
    for id in range(1, 40):
        cluster.submit(name, id, b"%03d" % (100 - id) * 10)
    cluster.deliver()

    (checkpoint,) = cluster.checkpoints[name]
    session, *keys = [key for key, _ in checkpoint.changes]
    assert session.startswith(RESERVED_PREFIX)
    assert keys == sorted(keys)
    assert checkpoint.snapshot.index == cluster.nodes[name].status().applied - (40 - 1 - len(keys))

    cluster.step(name, CheckpointPersisted(checkpoint.snapshot))
    for id in range(40, 80):
        cluster.submit(name, id, b"%03d" % id * 10)
    cluster.deliver()
    assert len(cluster.checkpoints[name]) == 2


def fill_overlay(cluster: Cluster, leader: NodeId) -> int:
    """Write until *leader* blocks on its checkpoint; return the id of the last write."""
    for id in range(1, 500):
        cluster.submit(leader, id, b"%05d" % id * 10)
        cluster.deliver()
        if cluster.answer(leader, id) is None:
            return id
    raise AssertionError("the overlay never filled up")


def test_writes_wait_while_the_disk_is_behind_with_checkpoints() -> None:
    """At 4 times the checkpoint size the leader accepts no more writes, but reads continue."""
    cluster = Cluster(3, overlay_bytes_max=500)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    last = fill_overlay(cluster, leader)
    cluster.submit(leader, last + 1, b"one more")
    cluster.submit(follower, 1, b"forwarded")
    cluster.read(follower, 2)
    cluster.deliver()
    assert cluster.answer(leader, last + 1) is cluster.answer(follower, 1) is None
    assert isinstance(cluster.answer(follower, 2), LocalReadReady)

    cluster.finish_checkpoint(leader)
    cluster.finish_checkpoint(follower)
    cluster.deliver()

    assert cluster.result(leader, last + 1) == b"did one more"
    assert cluster.result(follower, 1) == b"did forwarded"


def test_writes_blocked_by_a_checkpoint_time_out() -> None:
    """The leader's own write fails as overloaded. The follower cannot know the outcome of its forwarded write."""
    cluster = Cluster(3, overlay_bytes_max=500)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    last = fill_overlay(cluster, leader)
    cluster.submit(leader, last + 1, b"one more")
    cluster.submit(follower, 1, b"forwarded")
    for _ in range(110):
        cluster.tick()
        cluster.deliver()
    assert isinstance(cluster.result(leader, last + 1), Overloaded)
    assert isinstance(cluster.result(follower, 1), OutcomeUnknown)

    while cluster.done.get(leader, 0) < len(cluster.checkpoints[leader]):
        cluster.finish_checkpoint(leader)
        cluster.deliver()

    assert not {b"one more", b"forwarded"} & {*cluster.machines[leader].applied}


def test_leader_limits_the_forwarded_queue_per_member() -> None:
    """Early versions forward all their writes at once. The rejected ones were not written, and never will be."""
    cluster = Cluster(3, overlay_bytes_max=500, requests_bytes_max=100)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    fill_overlay(cluster, leader)
    term = cluster.nodes[leader].status().term
    requests = tuple((RequestId(1000 + number), bytes(100)) for number in range(7))
    cluster.sent.clear()

    cluster.step(leader, Receive(follower, ForwardWrites(term=term, epoch=1000, requests=requests)))

    (answers,) = [send.message for _, send in cluster.sent if isinstance(send.message, WriteAnswers)]
    assert answers.answers == tuple(
        (RequestId(id), WriteOutcome(OutcomeStatus.OVERLOADED)) for id in (1004, 1005, 1006)
    )


def test_members_alternate_when_capacity_is_short() -> None:
    """A member with many writes does not starve the others."""
    cluster = Cluster(3, requests_max=1000, uncommitted_bytes_max=100, requests_bytes_max=100)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = others(cluster, leader)[0]
    cluster.step(leader, Submit(tuple((RequestId(id), b"%03d" % id * 30) for id in range(1, 51))))
    cluster.step(follower, Submit(tuple((RequestId(id), b"f%02d" % id * 30) for id in range(1, 51))))
    cluster.deliver()

    applied = cluster.machines[leader].applied
    assert len(applied) == 100
    ahead = 0
    for command in applied:
        ahead += -1 if command.startswith(b"f") else 1
        assert abs(ahead) <= 6


def test_applying_pauses_while_the_disk_is_behind_with_checkpoints() -> None:
    """When the leader's disk is faster, a slow follower must not accumulate all the changes in memory."""
    cluster = Cluster(3, overlay_bytes_max=2000, requests_max=1000)
    leader = cluster.elect()
    slow, quick = others(cluster, leader)
    for id in range(1, 301):
        cluster.submit(leader, id, b"%05d" % id * 10)
        cluster.deliver()
        for name in (leader, quick):
            if len(cluster.checkpoints[name]) > cluster.done.get(name, 0):
                cluster.finish_checkpoint(name)
    assert all(isinstance(cluster.result(leader, id), bytes) for id in range(1, 301))
    status = cluster.nodes[slow].status()
    assert len(cluster.checkpoints[slow]) == 1
    assert status.applied < 100 < status.durable_index == cluster.nodes[leader].status().last_index
    assert len(cluster.machines[slow].applied) < 100

    while cluster.done.get(slow, 0) < len(cluster.checkpoints[slow]):
        cluster.finish_checkpoint(slow)
        cluster.tick()
        cluster.deliver()

    assert cluster.machines[slow].applied == cluster.machines[leader].applied


def test_the_old_state_is_frozen_while_a_snapshot_is_written() -> None:
    """The log has already been replaced, so it no longer knows the configurations and terms of the old entries.

    A checkpoint would store the snapshot's configuration with the old state, and a crash would leave it on the disk.
    """
    cluster = Cluster(3, overlay_bytes_max=2000, requests_max=1000)
    leader = cluster.elect()
    slow, quick = others(cluster, leader)
    for id in range(1, 101):
        cluster.submit(leader, id, b"%05d" % id * 10)
        cluster.deliver()
        for name in (leader, quick):
            if len(cluster.checkpoints[name]) > cluster.done.get(name, 0):
                cluster.finish_checkpoint(name)
    node = cluster.nodes[slow]
    before = node.status()
    assert before.applied < before.commit_index
    snapshot = Snapshot(Index(500), before.term, node.cluster_time, before.configuration)
    effects = node.step(cluster.now, SnapshotReceived(leader, before.term, snapshot, 1))
    [write] = [effect for effect in effects if isinstance(effect, PersistSnapshot)]

    cluster.finish_checkpoint(slow)
    cluster.step(slow, DiskSpaceChanged(has_space=False))

    assert len(cluster.checkpoints[slow]) == 1
    assert node.status().applied == before.applied
    cluster.step(slow, SnapshotPersisted(write.seq, DictState()))
    assert node.status().applied == snapshot.index


def test_checkpoint_starts_even_if_the_state_does_not_grow() -> None:
    """Rewriting one key only grows the log that a restart has to replay."""
    cluster = Cluster(1, overlay_bytes_max=1000)
    name = cluster.elect()
    for id in range(1, 101):
        cluster.submit(name, id, b"fail" if id % 2 else b"same")
        cluster.deliver()
        if len(cluster.checkpoints[name]) > cluster.done.get(name, 0):
            cluster.finish_checkpoint(name)

    metas = [checkpoint.snapshot.index for checkpoint in cluster.checkpoints[name]]
    assert 1 <= len(metas) <= 3
    assert metas[0] < 80


def test_checkpoint_starts_immediately_on_a_full_disk() -> None:
    """The log can only be compacted up to the checkpoint."""
    cluster = Cluster(1)
    name = cluster.elect()
    cluster.submit(name, 1, b"x")
    cluster.deliver()
    assert cluster.checkpoints[name] == []

    cluster.step(name, DiskSpaceChanged(has_space=False))

    (checkpoint,) = cluster.checkpoints[name]
    assert checkpoint.snapshot.index == cluster.nodes[name].status().applied
    cluster.step(name, CheckpointPersisted(checkpoint.snapshot))
    assert len(cluster.checkpoints[name]) == 1


def test_failed_sync_fails_all_requests_and_halts_the_replica() -> None:
    """D6: any sync error is ``PersistFailed`` and ends the process."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    cluster.submit(leader, 1, b"x")
    cluster.read(leader, 2)

    cluster.step(leader, PersistFailed(1, "EIO"))

    assert isinstance(cluster.result(leader, 1), OutcomeUnknown)
    assert isinstance(cluster.result(leader, 2), NoLeader)
    assert cluster.nodes[leader].deadline() is None
    with pytest.raises(RuntimeError):
        cluster.submit(leader, 3, b"y")


def test_a_write_is_durable_on_a_majority_before_its_answer() -> None:
    """With default settings, the result comes only after two of the three members have synced the entry."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.deliver()
    cluster.submit(leader, 1, b"safe")
    held = [item for item in cluster.queue if isinstance(item[1], Persisted)]
    cluster.queue = [item for item in cluster.queue if item not in held]
    while cluster.queue:
        to, event = cluster.queue.pop(0)
        if isinstance(event, Persisted):
            held.append((to, event))
        else:
            cluster.step(to, event)
    assert cluster.answer(leader, 1) is None
    assert len(held) == 3

    cluster.step(*held[0])
    cluster.deliver()
    assert cluster.answer(leader, 1) is None
    cluster.step(*held[1])
    cluster.deliver()
    assert cluster.result(leader, 1) == b"did safe"


def test_outdated_copy_of_a_member_catches_up_with_the_same_leader() -> None:
    """An operator admitted the copy, so the leader resends entries that the previous process had acknowledged."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    cluster.submit(leader, 1, b"x")
    cluster.deliver()
    term = cluster.nodes[leader].status().term
    copy = others(cluster, leader)[0]

    cluster.restart_with_initial_disk(copy)
    for _ in range(4):
        cluster.tick()
        cluster.deliver()

    assert cluster.machines[copy].applied[-1] == b"x"
    assert (cluster.leader(), cluster.nodes[leader].status().term) == (leader, term)


def test_reads_are_batched_into_one_round() -> None:
    """Thesis §6.4: all reads that wait share one round of heartbeats."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.deliver()
    cluster.sent.clear()
    follower = others(cluster, leader)[0]
    for id in range(1, 11):
        cluster.read(leader, id)
    cluster.read(follower, 1)
    cluster.deliver()

    questions = [send for name, send in cluster.sent if name == leader]
    assert len(questions) <= 2 * 2 + 2, "at most two rounds to two followers, and one answer each"
    assert sum(isinstance(send.message, ForwardReads) for _, send in cluster.sent) == 1


def test_persist_effects_keep_their_order() -> None:
    """D2: Persists come with consecutive sequence numbers, in list order."""
    cluster = Cluster(1)
    name = cluster.names[0]
    seqs = []
    node = cluster.nodes[name]
    for id in range(1, 6):
        cluster.tick(1100)
        for effect in node.step(cluster.now, Submit(((RequestId(id), b"x"),))):
            if isinstance(effect, Persist):
                seqs.append(effect.seq)
                cluster.queue.append((name, Persisted(effect.seq)))
        cluster.deliver()
    assert seqs == sorted(seqs)
