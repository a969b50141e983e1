"""A caller gets a write's result only after its own member has applied the write."""

from __future__ import annotations

import pytest

from huton.core.raft.events import Persisted
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.types import Index, NodeId, RequestId
from huton.core.replica import Answer, ClientWrite, Submit
from huton.core.replica.requests.read_your_writes import APPLY_TIMEOUT_NS, BACKOFF_NS, ReadYourWrites
from huton.core.replica.requests.router import FOLLOWER_COMMIT_WRITES_MAX
from huton.core.replica.sessions.client import ClientSession
from huton.core.replica.sessions.table import CLIENT_SESSION_ID_BASE
from huton.core.wire.forwarding import OutcomeStatus, WriteAnswers
from huton.errors import NoLeader, SessionExpired, command_failed
from tests.core.replica.cluster import Cluster

DONE = Answer(RequestId(1), b"done")


def cluster_with_slow_disk() -> tuple[Cluster, NodeId]:
    """Return a cluster, and a follower in it."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    return cluster, next(name for name in cluster.names if name != leader)


def deliver_except_syncs(cluster: Cluster, slow: NodeId) -> list[tuple[NodeId, Persisted]]:
    """Deliver all pending and resulting events, except the disk syncs of *slow*, which are returned."""
    held = []
    while cluster.queue:
        to, event = cluster.queue.pop(0)
        if to == slow and isinstance(event, Persisted):
            held.append((to, event))
        else:
            cluster.step(to, event)
    return held


@pytest.mark.parametrize(
    ("writes", "answered"), [(1, 1), (FOLLOWER_COMMIT_WRITES_MAX, FOLLOWER_COMMIT_WRITES_MAX), (20, 0)]
)
def test_follower_commit_completes_a_few_writes_before_the_leader_gets_acks(writes: int, answered: int) -> None:
    cluster = Cluster(3, versions=(7, 7), follower_commit=True)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = next(name for name in cluster.names if name != leader)
    ids = range(1, writes + 1)
    cluster.step(follower, Submit(tuple((RequestId(id), b"own %d" % id) for id in ids)))
    late = []
    while cluster.queue:
        to, event = cluster.queue.pop(0)
        if isinstance(getattr(event, "message", None), AppendEntriesReply):
            late.append((to, event))
        else:
            cluster.step(to, event)
    assert not cluster.machines[leader].applied
    assert sum(cluster.answer(follower, id) is not None for id in ids) == answered

    cluster.queue += late
    cluster.deliver()
    assert all(isinstance(cluster.result(follower, id), bytes) for id in ids)  # Exactly one result each.


def test_follower_returns_the_result_after_applying_the_write() -> None:
    """The other two members have committed the write, but this follower's disk is slower."""
    cluster, follower = cluster_with_slow_disk()
    cluster.submit(follower, 1, b"own")
    held = deliver_except_syncs(cluster, follower)
    assert cluster.answer(follower, 1) is None

    for to, event in held:
        cluster.step(to, event)

    assert cluster.result(follower, 1) == b"did own"
    assert cluster.nodes[follower].state.get(b"own") is not None


def test_lagging_member_releases_the_result_after_a_second() -> None:
    """The write is committed regardless of the local disk. Later writes do not wait until the member catches up."""
    cluster, follower = cluster_with_slow_disk()
    cluster.submit(follower, 1, b"first")
    held = deliver_except_syncs(cluster, follower)
    while cluster.answer(follower, 1) is None:
        cluster.tick()
        held += deliver_except_syncs(cluster, follower)
    assert cluster.result(follower, 1) == b"did first"
    assert cluster.nodes[follower].state.get(b"first") is None

    cluster.submit(follower, 2, b"second")
    held += deliver_except_syncs(cluster, follower)
    assert cluster.result(follower, 2) == b"did second"

    cluster.queue += held
    cluster.deliver()
    cluster.submit(follower, 3, b"third")
    held = deliver_except_syncs(cluster, follower)
    assert cluster.answer(follower, 3) is None, "results must be held again after catching up"


def test_command_failure_is_held_but_a_rejection_is_not() -> None:
    """A caller whose compare failed must be able to read the newer value. A rejected write leaves nothing to read."""
    read_your_writes = ReadYourWrites()
    failed = Answer(RequestId(2), command_failed("compare-failed", "the key is at another revision"))
    refused = Answer(RequestId(3), NoLeader("no leader"))
    answers = [DONE, failed, refused]

    read_your_writes.hold(0, Index(5), Index(4), answers)

    assert answers == [refused]
    read_your_writes.on_applied(Index(4))
    assert read_your_writes.results == []
    read_your_writes.on_applied(Index(5))
    assert read_your_writes.results == [DONE, failed]


def test_results_are_held_for_at_most_a_second() -> None:
    read_your_writes = ReadYourWrites()
    read_your_writes.hold(7, Index(5), Index(4), [DONE])
    assert read_your_writes.deadline() == 7 + APPLY_TIMEOUT_NS

    read_your_writes.expire(6 + APPLY_TIMEOUT_NS)
    assert read_your_writes.results == []
    read_your_writes.expire(7 + APPLY_TIMEOUT_NS)

    assert read_your_writes.results == [DONE]
    assert read_your_writes.deadline() is None


def test_results_are_held_again_after_the_backoff() -> None:
    """A memory error corrupted the awaited index, which must not disable read-your-writes permanently."""
    read_your_writes = ReadYourWrites()
    read_your_writes.hold(0, Index(1 << 47), Index(4), [DONE])
    read_your_writes.expire(APPLY_TIMEOUT_NS)
    read_your_writes.results.clear()

    for now, waits in ((APPLY_TIMEOUT_NS + 1, False), (APPLY_TIMEOUT_NS + BACKOFF_NS, True)):
        answers = [DONE]
        read_your_writes.hold(now, Index(6), Index(5), answers)
        assert (answers == []) is waits


def test_held_results_are_released_when_the_disk_fails() -> None:
    """The writes are committed regardless."""
    read_your_writes = ReadYourWrites()
    read_your_writes.hold(0, Index(5), Index(4), [DONE])

    read_your_writes.release_all()

    assert read_your_writes.results == [DONE]


def test_omitted_results_are_read_from_the_local_state() -> None:
    """The same commands produce the same results locally, so a lagging member must wait to apply them."""
    cluster = Cluster(3, versions=(5, 5), results_bytes_max=100)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = next(name for name in cluster.names if name != leader)
    cluster.step(follower, Submit(((RequestId(1), b"long" * 100), (RequestId(2), b"short"))))
    cluster.submit(leader, 1, b"long" * 100)
    held = deliver_except_syncs(cluster, follower)
    cluster.now += 2 * APPLY_TIMEOUT_NS
    cluster.tick()
    held += deliver_except_syncs(cluster, follower)
    assert cluster.answer(follower, 1) is None

    cluster.queue += held
    cluster.deliver()

    assert cluster.result(follower, 1) == cluster.result(leader, 1) == b"did " + b"long" * 100
    assert cluster.result(follower, 2) == b"did short"
    sent = [effect.message for _, effect in cluster.sent if isinstance(effect.message, WriteAnswers)]
    assert all(len(outcome.data) <= 100 for message in sent for _, outcome in message.answers)


def test_outcome_of_a_write_that_was_not_applied_is_never_omitted() -> None:
    """No session stores that outcome. The sender needs it to repeat the write safely in a new session."""
    cluster = Cluster(3, versions=(5, 5), results_bytes_max=0)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = next(name for name in cluster.names if name != leader)
    for node in cluster.nodes.values():
        node.sessions.member_sessions.clear()

    cluster.submit(follower, 1, b"own")
    cluster.deliver()

    assert cluster.result(follower, 1) == b"did own"


def test_write_whose_omitted_outcome_is_not_stored_is_retried_promptly() -> None:
    """The write shares an entry with one that was applied. Its retry must not wait for an election timeout."""
    cluster = Cluster(3, versions=(5, 5), results_bytes_max=0)
    leader = cluster.elect()
    cluster.open_sessions()
    follower = next(name for name in cluster.names if name != leader)
    expired = ClientWrite(ClientSession(CLIENT_SESSION_ID_BASE + 1, 0, remote=True), 1, b"late")

    cluster.step(follower, Submit(((RequestId(1), b"own"), (RequestId(2), expired))))
    cluster.deliver()
    cluster.tick(100)
    cluster.deliver()

    assert cluster.result(follower, 1) == b"did own"
    assert isinstance(cluster.result(follower, 2), SessionExpired)


def test_results_are_not_omitted_for_older_versions() -> None:
    """Older members cannot look up omitted results."""
    cluster = Cluster(3, versions=(4, 5), results_bytes_max=0)
    leader = cluster.elect()
    follower = next(name for name in cluster.names if name != leader)
    cluster.submit(follower, 1, b"own")
    cluster.deliver()

    assert cluster.result(follower, 1) == b"did own"
    sent = [effect.message for _, effect in cluster.sent if isinstance(effect.message, WriteAnswers)]
    assert sent
    assert all(outcome.status is OutcomeStatus.DONE for message in sent for _, outcome in message.answers)
