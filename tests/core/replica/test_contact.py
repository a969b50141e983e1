"""When a member is in contact with its cluster, and how watchers learn that it is not."""

from __future__ import annotations

import pytest

from huton.core.raft.events import PeerUnreachable
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import NodeId
from huton.core.replica import Receive
from tests.core.replica.cluster import MS, Cluster


def in_contact(cluster: Cluster) -> set[NodeId]:
    return {name for name, node in cluster.nodes.items() if node.contact.is_in_contact(cluster.now)}


def run(cluster: Cluster, ms: int, connected: frozenset[NodeId] | None = None) -> None:
    for _ in range(ms // 50):
        cluster.tick()
        cluster.deliver(connected)


def test_a_new_member_has_no_contact_until_there_is_a_leader() -> None:
    cluster = Cluster(3)
    cluster.tick()
    assert not in_contact(cluster)
    cluster.elect()
    assert in_contact(cluster) == set(cluster.names)
    run(cluster, 20_000)
    assert in_contact(cluster) == set(cluster.names)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_cut_off_member_loses_contact_and_regains_it(role: str) -> None:
    cluster = Cluster(3)
    leader = cluster.elect()
    cut_off = next(name for name in cluster.names if (name == leader) == (role == "leader"))
    majority = frozenset(cluster.names) - {cut_off}
    timeout_ms = cluster.nodes[cut_off].contact.timeout_ns // MS

    run(cluster, timeout_ms - 500, majority)
    assert cut_off in in_contact(cluster)
    run(cluster, 600, majority)
    assert in_contact(cluster) == majority
    run(cluster, 3_000)
    assert cut_off in in_contact(cluster)


def run_without_entries(cluster: Cluster, ms: int, starved: NodeId) -> None:
    """Like ``run``, but drop the entries that are sent to *starved*. It still receives heartbeats."""
    for _ in range(ms // 50):
        cluster.tick()
        while cluster.queue:
            to, event = cluster.queue.pop(0)
            message = event.message if isinstance(event, Receive) else None
            if not (to == starved and isinstance(message, AppendEntries) and message.entries):
                cluster.step(to, event)


def test_a_follower_that_gets_only_heartbeats_loses_contact_once_it_is_behind() -> None:
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    starved = next(name for name in cluster.names if name != leader)
    timeout_ms = cluster.nodes[starved].contact.timeout_ns // MS
    run_without_entries(cluster, 2 * timeout_ms, starved)
    cluster.submit(leader, 1, b"missed")

    run_without_entries(cluster, timeout_ms - 500, starved)
    assert starved in in_contact(cluster)
    run_without_entries(cluster, 1_000, starved)
    assert cluster.nodes[starved].status().leader == leader
    assert in_contact(cluster) == set(cluster.names) - {starved}
    run(cluster, 3_000)
    assert starved in in_contact(cluster)


def test_a_leader_with_a_minority_loses_contact() -> None:
    """Its follower does too, once the leader has stepped down."""
    cluster = Cluster(5)
    leader = cluster.elect()
    run(cluster, 8_000, frozenset({leader, next(name for name in cluster.names if name != leader)}))
    assert not in_contact(cluster)


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("connections_break", [False, True])
def test_an_election_does_not_interrupt_contact(seed: int, connections_break: bool) -> None:
    cluster = Cluster(3, seed=seed)
    leader = cluster.elect()
    others = frozenset(cluster.names) - {leader}
    for name in sorted(others) if connections_break else ():
        cluster.step(name, PeerUnreachable(leader))
    for _ in range(160):
        run(cluster, 50, others)
        assert in_contact(cluster) >= others


def test_a_single_voter_keeps_contact_through_a_pause() -> None:
    cluster = Cluster(1)
    cluster.elect()
    cluster.now += 60_000 * MS
    assert in_contact(cluster)


def test_watchers_are_woken_when_contact_expires() -> None:
    cluster = Cluster(3)
    leader = cluster.elect()
    watchers = next(node for name, node in cluster.nodes.items() if name != leader).watchers
    watcher = watchers.add(b"users", b"")
    watchers.dispatch(cluster.now)
    expiry = watchers.deadline()
    assert expiry is not None

    watchers.dispatch(expiry - 1)
    assert (watchers.in_contact, watcher.consume_wakeup()) == (True, False)
    watchers.dispatch(expiry)
    assert (watchers.in_contact, watcher.consume_wakeup(), watchers.deadline()) == (False, True, None)
