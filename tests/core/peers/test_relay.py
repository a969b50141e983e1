"""Relaying through a third member when two members cannot reach each other."""

from __future__ import annotations

import pytest

from huton.core.raft.messages import AppendEntriesReply
from tests.core.peers.world import CLUSTER, SECOND, FakeNode, PeerWorld

APART = frozenset("ab")


def partitioned_world(seed: int = 1, names: str = "abc") -> PeerWorld:
    """Return a world in which the link between a and b is cut in both directions."""
    world = PeerWorld(seed, names)
    world.start()
    world.run(1)
    world.cuts = {APART}
    return world


def exchange(world: PeerWorld) -> tuple[int, int]:
    """Send one message each way between a and b; return how many messages each received."""
    a, b = world.nodes["a"], world.nodes["b"]
    before = len(a.received), len(b.received)
    a.acknowledge(b, 1)
    b.acknowledge(a, 2)
    world.run(1)
    return len(a.received) - before[0], len(b.received) - before[1]


def can_reach(node: FakeNode, other: FakeNode) -> bool:
    return other.disk.member.id in node.reachable


@pytest.mark.parametrize("seed", range(1, 11))
def test_third_member_relays_messages(seed: int) -> None:
    """Once the broken link is detected, each message arrives once, with its original sender."""
    world = partitioned_world(seed)
    exchange(world)
    world.run(10)
    a, b = world.nodes["a"], world.nodes["b"]
    assert (a.reaches(), b.reaches()) == (("c",), ("c",))
    assert can_reach(a, b)
    assert can_reach(b, a)

    assert exchange(world) == (1, 1)
    sender, message = a.received[-1]
    assert sender == b.disk.member.id
    assert isinstance(message, AppendEntriesReply)
    assert message.index == 2


@pytest.mark.parametrize("seed", range(1, 11))
def test_reply_to_relayed_message_is_relayed(seed: int) -> None:
    """The leader detects the broken link first. The follower need not wait until it detects it too."""
    world = partitioned_world(seed)
    a, b = world.nodes["a"], world.nodes["b"]
    cut_at, heard = world.now, len(a.received)
    while len(a.received) == heard:
        assert world.now < cut_at + 3.5 * SECOND
        before = len(b.received)
        a.acknowledge(b, 1)
        world.run(0.1)
        if len(b.received) > before:
            assert "a" in b.reaches()
            b.acknowledge(a, 2)


def test_relaying_works_for_a_node_that_just_joined() -> None:
    """The other members' links to it date from before it had a cluster id."""
    world = PeerWorld()
    world.start()
    b = world.nodes["b"]
    b.cluster_id = None
    world.run(1)
    b.cluster_id = CLUSTER
    b.process.peers.redial_all(world.now)
    b.process.execute_effects()
    world.run(1)

    world.cuts = {APART}
    exchange(world)
    world.run(10)

    assert exchange(world) == (1, 1)


def test_direct_link_is_used_again_after_it_recovers() -> None:
    """Messages still arrive after the relay is killed."""
    world = partitioned_world()
    exchange(world)
    world.run(10)
    world.cuts = set()
    world.streams.retransmit_all()
    world.run(5)
    assert world.nodes["a"].reaches() == ("b", "c")

    world.nodes["c"].kill()
    world.run(1)
    assert exchange(world) == (1, 1)


def test_messages_use_all_relays_until_none_is_left() -> None:
    """So a stalled relay blocks nothing. Without any relay, the peer is unreachable."""
    world = partitioned_world(names="abcd")
    exchange(world)
    world.run(10)
    a, b = world.nodes["a"], world.nodes["b"]
    for name, copies in (("c", 2), ("d", 1)):
        assert exchange(world) == (copies, copies)
        world.nodes[name].kill()
        world.run(1)

    assert exchange(world) == (0, 0)
    assert not can_reach(a, b)
    assert not can_reach(b, a)


def test_restart_of_relayed_peer_is_learned_through_gossip() -> None:
    """The peer cannot send a handshake, but the promises of its previous process must no longer count."""
    world = partitioned_world()
    exchange(world)
    world.run(10)
    a, b = world.nodes["a"], world.nodes["b"]
    assert not a.restarts
    b.kill()
    world.run(1)
    world.start("b")
    world.run(1)

    assert a.restarts == [b.disk.member.id]


def test_message_is_relayed_at_most_once() -> None:
    """In a chain of four nodes the ends cannot reach each other, and no message loops."""
    world = PeerWorld(names="abcd")
    world.cuts = {frozenset("ac"), frozenset("ad"), frozenset("bd")}
    world.start()
    world.run(10)

    assert not can_reach(world.nodes["a"], world.nodes["d"])
    assert can_reach(world.nodes["a"], world.nodes["c"])
