"""The liveness checks expect a removal notice only where the protocol can deliver one."""

from __future__ import annotations

import attrs
import pytest

from huton.core.kv.commands import encode_command
from huton.core.kv.values.strings import Set
from huton.core.raft.events import ChangeMembers
from huton.core.raft.types import DATA_VERSION, Member, MemberRole
from huton.sim import liveness
from huton.sim.options import SECOND
from huton.sim.world import World
from tests.sim.worlds import calm_schedule


@pytest.fixture
def world(monkeypatch):
    """Three members without clients, at 2 s. At 6 s, every removed member is cut off from the leader."""
    monkeypatch.setattr(liveness, "ISOLATE_REMOVED_PROBABILITY", 1.0)
    schedule = calm_schedule(
        duration_ns=12 * SECOND, operators=1, data_version=DATA_VERSION, build_version=DATA_VERSION
    )
    world = World(attrs.evolve(schedule, calls=()))
    run_until(world, 2 * SECOND)
    return world


def run_until(world, time):
    while world.now < time:
        world.step()


def roles(world):
    leader = world.leader()
    return leader, *(member for member in world.members.values() if member is not leader)


def change(world, leader, *, put=(), remove=()):
    learners = tuple(Member(world.ids[node.name], world.links.address(node), MemberRole.LEARNER) for node in put)
    ids = tuple(world.ids[node.name] for node in remove)
    leader.receive(ChangeMembers(leader.new_request(lambda outcome: None), learners, ids))


def write(member, value):
    member.submit(encode_command(Set(b"bucket", b"key", value)), lambda outcome: None)


def remove_while_down(world):
    """Remove a follower that is down, run until the faults end, and return (leader, follower, removed node)."""
    leader, follower, removed = roles(world)
    removed.crash()
    change(world, leader, remove=[removed])
    run_until(world, world.options.heal_at_ns)
    assert not world.network.is_connected(leader.name, removed.name)
    return leader, follower, removed


def test_a_removed_member_stays_cut_off_while_a_follower_can_notify_it(world):
    leader, _, removed = remove_while_down(world)

    world.run()

    assert world.event_counts["removed"]
    assert not world.network.is_connected(leader.name, removed.name)


def test_a_removed_member_reaches_the_leader_once_the_last_follower_is_removed(world):
    leader, follower, removed = remove_while_down(world)
    change(world, leader, remove=[follower])

    world.run()

    assert world.network.is_connected(leader.name, removed.name)


def test_a_removed_member_reaches_the_leader_once_it_is_added_again(world):
    leader, _, removed = remove_while_down(world)
    change(world, leader, put=[removed])

    world.run()

    assert removed.replica.raft.state.applied == leader.replica.raft.state.applied


def test_no_notice_is_expected_while_the_removed_member_has_a_configuration_beyond_the_committed_log(world):
    """A deposed leader must ignore a notice that precedes its last configuration, even if no other member has that."""
    old, first, second = roles(world)
    write(old, b"opens a session")
    run_until(world, 3 * SECOND)
    world.network.cut(
        "test", [link for node in (first, second) for link in ((old.name, node.name), (node.name, old.name))]
    )
    for number in range(10):
        write(old, b"%d" % number)
    moved = Member(world.ids[first.name], "elsewhere:7420", MemberRole.VOTER)
    old.receive(ChangeMembers(old.new_request(lambda outcome: None), (moved,), ()))
    run_until(world, 5 * SECOND)
    change(world, world.leader(), remove=[old])

    world.run()

    assert old.name not in world.serving_members()
    assert old.replica.raft.state.log.configurations.newest_index > world.leader().replica.raft.state.commit_index
    assert not world.event_counts["removed"]
