"""Handshakes over simulated streams, with members that restart, move or are cloned."""

from __future__ import annotations

import pytest

from huton.core.peers.connections import DEFAULT_WARNING_KIND
from huton.core.raft.messages import PreVote, RequestVoteReply
from huton.core.raft.types import Index, Member, NodeId, Term
from huton.core.wire.forwarding import PeerMessage
from huton.errors import DuplicateMember, OutdatedCopy, WrongCluster
from tests.core.peers.world import CLUSTER, SECOND, FakeDisk, FakeNode, PeerWorld

SEEDS = range(1, 11)

NOTICEABLE_S = 0.05
"""A delay that is shorter than any process startup."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_normal_start_passes_the_startup_check_quickly(seed: int) -> None:
    """This holds when all members start, when one restarts, and when one starts alone."""
    world = PeerWorld(seed)
    world.start()
    world.run(1)
    world.nodes["b"].kill()
    world.run(600)
    world.start("b")
    world.run(1)
    for node in world.nodes.values():
        node.kill()
    world.run(1)
    world.start("c")
    world.run(1)

    for node in world.nodes.values():
        assert node.refusal is None
        assert node.admitted_at is not None
        assert node.admitted_at - node.begun_at < NOTICEABLE_S * SECOND


@pytest.mark.parametrize("seed", SEEDS)
def test_seeds_are_probed_only_for_unreachable_peers(seed: int) -> None:
    """No timer is needed while all peers are connected."""
    world = PeerWorld(seed)
    world.start(seeds=("a:1", "b:1", "c:1"))
    world.run(5)
    assert [node.process.peers.deadline() for node in world.nodes.values()] == [None, None, None]

    world.nodes["b"].kill()
    world.run(5)
    world.start("b")
    world.run(5)
    assert world.nodes["a"].reaches() == ("b", "c")
    assert world.nodes["a"].process.peers.deadline() is None


def test_unresponsive_host_delays_startup_by_one_second() -> None:
    """The host does not refuse the connection, so it might still object."""
    world = PeerWorld()
    world.start()
    world.run(1)
    world.nodes["b"].kill()
    world.cuts = {frozenset("bc")}
    world.start("b")
    world.run(0.9)
    assert world.nodes["b"].admitted_at is None
    world.run(0.2)
    assert world.nodes["b"].admitted_at is not None


@pytest.mark.parametrize("seed", SEEDS)
def test_two_moved_members_find_each_other(seed: int) -> None:
    """Each knows only the third member, which gossips their addresses and then dies."""
    world = PeerWorld(seed)
    world.start()
    world.run(1)
    for name in "bc":
        world.nodes[name].kill()
    world.run(1)
    world.start("b", "c", port=2, seeds=("a:1",))
    world.run(3)
    world.nodes["a"].kill(noticed=bool(seed % 2))
    world.run(3)

    assert "c" in world.nodes["b"].reaches()
    assert "b" in world.nodes["c"].reaches()


@pytest.mark.parametrize("seed", SEEDS)
def test_rolling_restart_at_new_addresses(seed: int) -> None:
    """Each member has one other member as its seed. In the end, all are connected."""
    world = PeerWorld(seed)
    world.start()
    world.run(1)
    for name, seed_address in (("a", "b:1"), ("b", "a:2"), ("c", "b:2")):
        world.nodes[name].kill()
        world.run(1)
        world.start(name, port=2, seeds=(seed_address,))
        world.run(3)

    assert [node.reaches() for node in world.nodes.values()] == [("b", "c"), ("a", "c"), ("a", "b")]
    # The addresses are persisted, so no seed is needed after a restart.
    for node in world.nodes.values():
        node.kill()
    world.start(port=2)
    world.run(3)
    assert [node.reaches() for node in world.nodes.values()] == [("b", "c"), ("a", "c"), ("a", "b")]


@pytest.mark.parametrize("seed", SEEDS)
def test_clone_is_refused_while_the_member_runs(seed: int) -> None:
    """The later process stops, and the member keeps running."""
    world = PeerWorld(seed)
    world.start()
    world.run(5)
    world.nodes["a"].kill()

    copy = world.copy("b", "elsewhere")
    world.run(3)

    assert isinstance(copy.refusal, DuplicateMember)
    assert copy.admitted_at is None
    assert not copy.up
    member = world.nodes["b"]
    assert member.refusal is None
    assert member.reaches() == ("c",)
    assert world.nodes["c"].reaches() == ("b",)


def test_clone_and_member_both_log_the_conflict() -> None:
    """Each log gives the address of the other process."""
    world = PeerWorld()
    world.start()
    world.run(5)
    copy = world.copy("b", "elsewhere")
    world.run(3)

    assert "runs at b:1" in str(copy.refusal)
    assert any("elsewhere:1" in report for report in world.nodes["b"].reports)


def test_first_of_two_clones_keeps_running() -> None:
    """Both clones have the same start count."""
    world = PeerWorld()
    world.start()
    world.run(1)
    world.nodes["b"].kill()
    first = world.copy("b", "one")
    world.run(5)
    second = world.copy("b", "two")
    world.run(5)

    assert (first.refusal, first.up) == (None, True)
    assert isinstance(second.refusal, DuplicateMember)


def test_outdated_copy_is_refused_after_long_downtime() -> None:
    """Peers remember what the member acknowledged, however long it has been down."""
    world = PeerWorld()
    world.start()
    world.run(1)
    world.nodes["b"].acknowledge(world.nodes["a"], 10)
    old = world.disks["b"].copy()
    world.nodes["b"].acknowledge(world.nodes["a"], 100)
    world.run(1)
    world.nodes["b"].kill()
    world.run(600)
    newest, world.disks["b"] = world.disks["b"], old
    world.start("b")
    world.run(1)

    assert isinstance(world.nodes["b"].refusal, OutdatedCopy)
    assert "ends at index 10, but the member had acknowledged 100" in str(world.nodes["b"].refusal)

    world.disks["b"] = newest
    world.start("b")
    world.run(1)
    assert world.nodes["b"].refusal is None


def test_take_over_makes_the_copy_the_member() -> None:
    """The original process stops, and peers forget what it had acknowledged."""
    world = PeerWorld()
    world.start()
    world.run(1)
    old = world.disks["b"].copy()
    world.nodes["b"].acknowledge(world.nodes["a"], 100)
    world.run(5)
    world.disks["b"] = old
    copy = world.copy("b", "elsewhere", takes_over=True)
    world.run(5)

    assert copy.refusal is None
    assert world.nodes["a"].restarts == [world.disks["b"].member.id]
    assert copy.reaches() == ("a", "c")
    assert isinstance(world.nodes["b"].refusal, DuplicateMember)
    assert world.nodes["a"].reaches() == ("b", "c")


def test_clone_of_single_node_cluster_is_detected() -> None:
    """There is no peer to object, so the clone probes the member's previous address."""
    world = PeerWorld(names="a")
    world.start()
    world.run(5)
    copy = world.copy("a", "elsewhere")
    world.run(1)

    assert isinstance(copy.refusal, DuplicateMember)
    assert world.nodes["a"].up


def test_clone_admitted_during_partition_stops_when_it_heals() -> None:
    """The original member keeps running."""
    world = PeerWorld()
    world.start()
    world.run(5)
    world.cuts = {frozenset("ab"), frozenset("ac"), frozenset(("b", "elsewhere")), frozenset(("c", "elsewhere"))}
    copy = world.copy("b", "elsewhere")
    world.run(10)
    assert copy.admitted_at is not None
    world.cuts = set()
    world.streams.retransmit_all()
    world.run(10)

    assert isinstance(copy.refusal, DuplicateMember)
    assert world.nodes["b"].refusal is None
    assert world.nodes["a"].reaches() == ("b", "c")


def test_peer_restarted_while_removed_is_still_answered() -> None:
    """It may need to learn of its removal, or the removal may be rolled back."""
    world = PeerWorld()
    world.start()
    world.run(5)
    a, b = world.nodes["a"], world.nodes["b"]
    others = tuple(member for member in a.disk.members if member.id != b.disk.member.id)
    a.process.peers.reconcile(world.now, others)
    a.process.execute_effects()
    b.kill()
    world.run(5)
    world.start("b")
    world.run(5)
    a.process.peers.reconcile(world.now, a.disk.members)
    a.process.execute_effects()
    world.run(5)

    assert a.reaches() == ("b", "c")
    assert a.restarts == [b.disk.member.id]


NOWHERE = (".internal:1", "x" * 64 + ":1", "a:99999", "a b:1\n2026-01-01 ERROR all is lost")


@pytest.mark.parametrize("address", NOWHERE)
def test_peer_with_invalid_address_is_refused(address: str) -> None:
    """The peer is told why, the address is not stored, and it cannot inject log lines."""
    world = PeerWorld()
    world.start("a", "b")
    world.run(1)
    disk = world.disks["c"]
    world.nodes["c"] = FakeNode(world, disk, "c", address)
    world.run(3)

    assert [node.reaches() for node in world.nodes.values()] == [("b",), ("a",), ()]
    assert any("c#" in report and "is not host:port" in report for report in world.nodes["c"].reports)
    for name in "ab":
        assert world.nodes[name].process.peers.address(disk.member.id) == "c:1"
        assert "\n" not in "".join(world.nodes[name].reports)

    world.nodes["c"].kill()
    world.start("c", port=2)
    world.run(3)
    assert [node.reaches() for node in world.nodes.values()] == [("b", "c"), ("a", "c"), ("a", "b")]


def send(node: FakeNode, to: str, message: PeerMessage) -> None:
    """Send *message* from *node* to the member *to*."""
    node.process.send(node.world.disks[to].member.id, message)


VOTE = RequestVoteReply(term=Term(1), granted=True)
PRE_VOTE = PreVote(term=Term(2), last_log_index=Index(1), last_log_term=Term(1))


def test_messages_from_non_member_are_dropped_except_prevote() -> None:
    """The reply to a pre-vote tells a removed member that it was removed."""
    world = PeerWorld()
    world.start()
    world.run(1)
    intruder = FakeNode(world, FakeDisk(Member(NodeId("x#" + "9" * 32), "x:1"), world.disks["a"].members), "x", "x:1")
    world.run(1)
    assert intruder.reaches() == ("a", "b", "c")
    for message in (VOTE, PRE_VOTE, VOTE):
        send(intruder, "a", message)
    world.run(1)

    assert world.nodes["a"].received == [(intruder.disk.member.id, PRE_VOTE)]
    assert sum("lists it as a member" in report for report in world.nodes["a"].reports) == 1


def test_node_listed_by_a_member_is_trusted() -> None:
    """A member that was down for a long time learns of new members from the ones it knows."""
    world = PeerWorld()
    former = world.disks["a"].members[:2]
    world.disks["a"].members = former
    world.start("a", "c")
    world.run(1)
    send(world.nodes["c"], "a", VOTE)
    world.run(1)
    assert world.nodes["a"].received == []

    world.start("b")
    world.run(1)
    send(world.nodes["c"], "a", VOTE)
    world.run(1)
    assert world.nodes["a"].received == [(world.disks["c"].member.id, VOTE)]


def test_node_found_at_a_seed_is_trusted() -> None:
    """So are the nodes that it lists, because all previously known members may be gone."""
    world = PeerWorld()
    world.disks["a"].members = world.disks["a"].members[:1]
    world.start("b", "c")
    world.start("a", seeds=("c:1",))
    world.run(1)
    for name in "bc":
        send(world.nodes[name], "a", VOTE)
    world.run(1)

    assert {sender for sender, _ in world.nodes["a"].received} == {world.disks[name].member.id for name in "bc"}


def test_joined_node_redials_before_sending_member_frames() -> None:
    """On a connection where it announced no cluster, the peer would warn and disconnect."""
    world = PeerWorld()
    world.start()
    joining = world.nodes["a"]
    joining.cluster_id = None
    world.run(1)
    joining.cluster_id = CLUSTER
    world.nodes["c"].kill()
    world.run(1)

    assert not [report for report in world.nodes["b"].reports if DEFAULT_WARNING_KIND in report]
    joining.process.peers.redial_all(world.now)
    joining.process.execute_effects()
    world.run(1)
    assert "b" in joining.reaches()


@pytest.mark.parametrize("has_vanished", [False, True])
def test_an_idle_link_is_closed_only_if_its_peer_no_longer_answers(has_vanished: bool) -> None:
    world = PeerWorld(names="ab")
    world.start()
    world.run(1)
    a, b = world.nodes.values()
    if has_vanished:
        b.kill(noticed=False)
    assert a.reaches() == ("b",)

    a.process.peers.verify_link(world.now, b.disk.member.id)
    a.process.execute_effects()
    world.run(9)

    assert any("lost the connection" in text for text in a.reports) == has_vanished


def test_connected_members_are_listed() -> None:
    world = PeerWorld(names="ab")
    world.start()
    world.run(1)
    peers = world.nodes["a"].process.peers

    assert peers.connected_members() == [world.disks["b"].member.id]
    assert not peers.is_port_closed(world.now + 60 * SECOND)


@pytest.mark.parametrize(("seeds", "expected"), [(("b:1",), [("b:1",), ("a:1",)]), ((), [(), ()])])
def test_another_cluster_counts_only_while_a_seed_leads_to_it(seeds: tuple[str, ...], expected: list[object]) -> None:
    """A member's old address may pass to any other node."""

    def refuse(_: object) -> None:
        raise WrongCluster("another cluster")

    world = PeerWorld(names="ab")
    world.start("a", seeds=seeds)
    world.start("b")
    for node in world.nodes.values():
        node.check_hello = refuse
    world.run(30)
    assert [node.process.peers.other_clusters(world.now) for node in world.nodes.values()] == expected

    world.nodes["b"].kill()
    world.run(11)
    assert world.nodes["a"].process.peers.other_clusters(world.now) == ()
