"""Counts of the cluster's subscribers, on virtual time."""

import pytest

from huton.core.raft.events import PeerUnreachable
from huton.core.replica import subscriber_count
from huton.core.replica.subscribers import Subscriber
from huton.core.wire.subscriber_count import CensusKind, CensusQuery
from tests.core.replica.cluster import Cluster


def subscribed_cluster(version=10):
    """Return a cluster with one subscriber of the channels a and b on each member, and the members, leader first."""
    cluster = Cluster(3, versions=(version, version))
    leader = cluster.elect()
    for node in cluster.nodes.values():
        for name in (b"a", b"b"):
            Subscriber(node.watchers).subscribe(name, is_pattern=False)
    return cluster, sorted(cluster.names, key=lambda name: name != leader)


def start(cluster, name):
    return cluster.nodes[name].watchers.subscriber_counter.start(CensusKind.CHANNELS, [])


def seconds_until_finished(cluster, count, members):
    for ticks in range(400):
        if count.is_finished:
            return ticks / 20
        cluster.tick(50)
        cluster.deliver(frozenset(members))
    raise AssertionError("the count never ends")


def test_many_counts_with_several_pages_cover_all_members(monkeypatch):
    monkeypatch.setattr(subscriber_count, "PAGE_BYTES", 1)
    cluster, members = subscribed_cluster()
    counts = [start(cluster, members[1]) for _ in range(10)]
    assert seconds_until_finished(cluster, counts[-1], members) < 0.5
    assert [(count.totals, count.missing) for count in counts] == [({b"a": 3, b"b": 3}, {})] * 10


@pytest.mark.parametrize(("asking", "lost"), [(0, 2), (1, 2), (1, 0)])
def test_disconnected_member_is_left_out_only_after_it_has_lost_contact(asking, lost):
    cluster, members = subscribed_cluster()
    asking, lost = members[asking], members.pop(lost)
    for name in members:
        cluster.step(name, PeerUnreachable(lost))
    count = start(cluster, asking)
    seconds_until_finished(cluster, count, members)
    assert (count.totals[b"a"], count.missing) == (2, {})
    assert not cluster.nodes[lost].contact.is_in_contact(cluster.now)
    assert seconds_until_finished(cluster, start(cluster, asking), members) < 0.2


def test_connected_but_silent_member_leaves_the_count_incomplete():
    cluster, members = subscribed_cluster()
    count = start(cluster, members[0])
    seconds_until_finished(cluster, count, members[:2])
    assert list(count.missing) == members[2:]


def test_silent_member_delays_only_the_first_estimate():
    cluster, members = subscribed_cluster()
    for seconds_max in (0.4, 0.2):
        count = cluster.nodes[members[0]].watchers.subscriber_counter.start_estimate(b"a")
        assert seconds_until_finished(cluster, count, members[:2]) < seconds_max
        assert count.totals == {b"a": 2}


def test_older_members_get_no_queries():
    cluster, members = subscribed_cluster(9)
    count, estimate = (
        start(cluster, members[0]),
        cluster.nodes[members[0]].watchers.subscriber_counter.start_estimate(b"a"),
    )
    cluster.tick(200)
    assert (len(count.missing), estimate.totals) == (2, {b"a": 1})
    assert not any(isinstance(effect.message, CensusQuery) for _, effect in cluster.sent)


@pytest.mark.parametrize(("size", "pauses"), [(1, 0), (3, 1)])
def test_long_pause_matters_only_with_other_members(size, pauses):
    cluster = Cluster(size)
    counter = cluster.nodes[cluster.elect()].watchers.subscriber_counter
    cluster.tick(60_000)
    assert counter.pause_count == pauses
