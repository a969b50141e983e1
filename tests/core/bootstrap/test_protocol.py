"""The bootstrap protocol in a small simulation with message loss, duplication, reordering, crashes and restarts."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton.core.bootstrap.driver_interface import (
    Bootstrapped,
    BootstrapReport,
    BootstrapTimeout,
    Effect,
    Event,
    Excluded,
    MessageReceived,
    PeerSeen,
    SaveClusterInfo,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.raft.types import DATA_VERSION, Configuration, Member, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.core.wire.bootstrap import (
    BootstrapAborted,
    BootstrapDecided,
    BootstrapExcluded,
    BootstrapMessage,
    BootstrapNotice,
    BootstrapProposal,
    decode_bootstrap,
    encode_bootstrap,
)
from huton.errors import CorruptRecord

SECOND = 1_000_000_000


def member(name: str, incarnation: int = 1) -> Member:
    return Member(NodeId(f"{name}#{incarnation:032x}"), f"{name}.test:7420")


A, B, C, D = (member(name) for name in "abcd")


@attrs.define
class Disk:
    """The state of one node that survives a crash."""

    cluster_info: ClusterInfo | None = None
    promise: bytes | None = None


class World:
    """Bootstrapping nodes on an unreliable network, with a check of the protocol's invariant."""

    def __init__(self, size: int, random: Random, *, expect: int | None = None) -> None:
        self.random = random
        self.now = 0
        self.expect = expect or size
        self.members = [member(name) for name in "abcdefg"[:size]]
        self.disks = {one.id: Disk() for one in self.members}
        self.nodes: dict[NodeId, BootstrapProtocol | BootstrapResponder] = {}
        self.writes: dict[NodeId, SavePromise | SaveClusterInfo] = {}
        self.network: list[tuple[NodeId, NodeId, BootstrapMessage]] = []
        self.cluster_infos: dict[bytes, Configuration] = {}
        for one in self.members:
            self.start(one)

    def start(self, one: Member) -> None:
        disk = self.disks[one.id]
        if disk.cluster_info is not None:
            self.nodes[one.id] = BootstrapResponder(one, disk.cluster_info)
            return
        self.nodes[one.id] = BootstrapProtocol(
            member=one, expect=self.expect, promise=disk.promise, new_cluster_id=lambda: self.random.randbytes(16)
        )

    def crash(self, one: Member) -> None:
        self.nodes.pop(one.id, None)
        write = self.writes.pop(one.id, None)
        # A pending write may or may not have reached the disk.
        if write is not None and self.random.random() < 0.5:
            self.put_on_disk(one.id, write)

    def step(self, node: NodeId, event: Event) -> None:
        protocol = self.nodes.get(node)
        if protocol is None:
            return
        for effect in protocol.step(self.now, event):
            self.execute(node, effect)

    def execute(self, node: NodeId, effect: Effect) -> None:
        match effect:
            case SavePromise() | SaveClusterInfo():
                assert node not in self.writes, "one write at a time"
                self.writes[node] = effect
            case SendMessage(to, message):
                assert to != node
                # Encode and decode, so that only valid wire messages are sent.
                self.network.append((node, to, decode_bootstrap(encode_bootstrap(message))))
            case Bootstrapped(cluster_info):
                assert self.disks[node].cluster_info == cluster_info, "bootstrapped only once durable"
                (me,) = (one for one in cluster_info.configuration.members if one.id == node)
                self.nodes[node] = BootstrapResponder(me, cluster_info)
            case BootstrapReport():
                pass

    def put_on_disk(self, node: NodeId, write: SavePromise | SaveClusterInfo) -> None:
        disk = self.disks[node]
        assert disk.cluster_info is None, "a member of a cluster writes nothing more"
        if isinstance(write, SavePromise):
            assert write.promise is None or disk.promise is None, "at most one promise"
            disk.promise = write.promise
        else:
            disk.cluster_info, disk.promise = write.cluster_info, None
            self.cluster_infos[write.cluster_info.cluster_id] = write.cluster_info.configuration

    def finish_write(self, node: NodeId) -> None:
        write = self.writes.pop(node, None)
        if write is not None:
            self.put_on_disk(node, write)
            self.step(node, Saved())

    def deliver(self, position: int) -> None:
        sender, to, message = self.network.pop(position)
        self.step(to, MessageReceived(sender, message))

    def handshake(self, one: Member, other: Member) -> None:
        """Simulate a handshake, in which each node sees the other."""
        if one.id in self.nodes and other.id in self.nodes:
            self.step(one.id, PeerSeen(other))
            self.step(other.id, PeerSeen(one))

    def check(self) -> None:
        """Assert that no node is in two clusters, and that all members of a cluster have the same configuration."""
        belongs: dict[NodeId, bytes] = {}
        for cluster_id, configuration in self.cluster_infos.items():
            assert len(configuration.members) == self.expect
            for one in configuration.members:
                assert belongs.setdefault(one.id, cluster_id) == cluster_id, "one node, two clusters"
        for node, disk in self.disks.items():
            if disk.cluster_info is not None:
                assert disk.cluster_info.configuration == self.cluster_infos[disk.cluster_info.cluster_id]
                assert belongs[node] == disk.cluster_info.cluster_id

    def chaos(self, steps: int) -> None:
        """Perform *steps* random actions. The fault rate varies between runs."""
        random = self.random
        badness = random.choice((0.2, 1.0, 4.0))
        kinds = ("deliver", "write", "time", "meet", "start", "lose", "double", "crash")
        weights = (60.0, 25.0, 8.0, 8.0, 8.0, 4 * badness, 4 * badness, 1 * badness)
        pauses = (SECOND // 20, SECOND // 2, 3 * SECOND, 11 * SECOND)
        for kind in random.choices(kinds, weights, k=steps):
            one = random.choice(self.members)
            match kind:
                case "deliver" if self.network:
                    self.deliver(random.randrange(len(self.network)))
                case "lose" if self.network:
                    self.network.pop(random.randrange(len(self.network)))
                case "double" if self.network:
                    self.network.append(random.choice(self.network))
                case "write":
                    self.finish_write(one.id)
                case "time":
                    self.advance_time(random.choices(pauses, (90, 8, badness, badness / 2))[0])
                case "meet":
                    self.handshake(one, random.choice(self.members))
                case "crash":
                    self.crash(one)
                case "start" if one.id not in self.nodes:
                    self.start(one)
            self.check()

    def advance_time(self, duration: int) -> None:
        self.now += duration
        for node in list(self.nodes):
            self.step(node, BootstrapTimeout())

    def heal(self, until: Callable[[], bool]) -> int:
        """Run without faults, for at most a minute, until *until* is true; return the number of 50 ms rounds."""
        for one in self.members:
            if one.id not in self.nodes:
                self.start(one)
        for round_ in range(1200):
            if until():
                return round_
            if round_ % 10 == 0:
                # Every node has the first one as its seed, and the first one dials back.
                for one in self.members[1:]:
                    self.handshake(one, self.members[0])
            for node in list(self.writes):
                self.finish_write(node)
            # Deliver all messages from before this round. Every node can reach every other.
            arriving, self.network = self.network, []
            self.random.shuffle(arriving)
            for sender, to, message in arriving:
                self.step(to, MessageReceived(sender, message))
            self.advance_time(SECOND // 20)
            self.check()
        raise AssertionError("no bootstrap within a minute without faults")

    def all_bootstrapped(self) -> bool:
        return all(disk.cluster_info is not None for disk in self.disks.values())


def make_world(size: int, *, seed: int = 1, expect: int | None = None) -> World:
    return World(size, Random(seed), expect=expect)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(size=st.integers(1, 5), seed=st.integers(0, 2**32), steps=st.integers(0, 800))
def test_cluster_bootstraps_exactly_once(size: int, seed: int, steps: int) -> None:
    """No fault causes a second cluster, and bootstrap completes once the faults stop."""
    world = make_world(size, seed=seed)

    world.chaos(steps)
    world.heal(world.all_bootstrapped)

    assert len({disk.cluster_info for disk in world.disks.values()}) == 1


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(seed=st.integers(0, 2**32), steps=st.integers(0, 800))
def test_more_nodes_than_expected_form_one_cluster(seed: int, steps: int) -> None:
    """Five nodes that each expect three members bootstrap exactly one cluster."""
    world = make_world(5, seed=seed, expect=3)

    world.chaos(steps)
    world.heal(lambda: len(world.cluster_infos) >= 1)

    assert len(world.cluster_infos) == 1


def test_single_node_bootstrap_sends_no_messages() -> None:
    """`--bootstrap` means `expect 1`: the node needs only its own promise and decision."""
    world = make_world(1)

    world.advance_time(1)
    world.finish_write(A.id)
    world.finish_write(A.id)

    cluster_info = world.disks[A.id].cluster_info
    assert cluster_info is not None
    assert cluster_info.configuration == Configuration((A,), DATA_VERSION)
    assert world.network == []


def test_proposal_is_sent_only_after_it_is_durable() -> None:
    """A proposer that forgot its proposal could not abort it."""
    world = make_world(2)
    world.handshake(A, B)
    world.advance_time(1)

    while not world.writes:
        world.deliver(0)

    assert list(world.writes) == [A.id], "the smallest name proposes"
    assert not any(isinstance(message, BootstrapProposal) for _, _, message in world.network)
    world.finish_write(A.id)
    assert any(isinstance(message, BootstrapProposal) for _, _, message in world.network)


def test_promise_is_announced_only_after_it_is_durable() -> None:
    """A crash could still undo the pending write."""
    node = protocol(B)
    proposal = BootstrapProposal(cluster_id=b"p" * 16, proposer=A.id, members=(A, B, C))

    assert saves(node.step(1, MessageReceived(A.id, proposal))) == [SavePromise(encode_bootstrap(proposal))]
    node.step(2, PeerSeen(A))
    before = node.step(3 * SECOND, BootstrapTimeout())
    after = node.step(4 * SECOND, Saved())

    assert [is_promise(effect.message) for effect in before if isinstance(effect, SendMessage)] == [False]
    assert {is_promise(effect.message) for effect in after if isinstance(effect, SendMessage)} == {True}


def test_lost_node_is_replaced_in_a_new_proposal() -> None:
    """The stuck proposal times out, and the remaining nodes bootstrap without the lost one."""
    world = make_world(3, expect=2)
    world.crash(C)
    world.handshake(A, B)
    world.advance_time(1)
    while not world.writes:
        world.deliver(0)
    world.finish_write(A.id)
    world.crash(B)
    world.members.remove(B)
    del world.disks[B.id]

    world.heal(world.all_bootstrapped)

    assert [configuration.members for configuration in world.cluster_infos.values()] == [(A, C)]


def test_decision_requires_all_promises() -> None:
    """The proposer writes the cluster id only when every member has promised."""
    world = make_world(3)
    silent = C.id
    for _ in range(150):
        for one in (B, C):
            world.handshake(A, one)
        for node in list(world.writes):
            world.finish_write(node)
        world.network = [entry for entry in world.network if not (entry[0] == silent and is_promise(entry[2]))]
        for _ in range(len(world.network)):
            world.deliver(0)
        world.advance_time(SECOND // 20)

    assert world.disks[silent].promise is not None or world.disks[B.id].promise is not None, "the attempt was made"
    assert world.cluster_infos == {}


def is_promise(message: BootstrapMessage) -> bool:
    return isinstance(message, BootstrapNotice) and message.pledged is not None


def promised_node(node: Member, *members: Member) -> tuple[BootstrapProtocol, BootstrapProposal]:
    """Return *node* with a stored promise to a proposal of *members* by the first of them, and that proposal."""
    proposal = BootstrapProposal(cluster_id=b"p" * 16, proposer=members[0].id, members=members)
    return protocol(node, expect=len(members), promise=encode_bootstrap(proposal)), proposal


def protocol(node: Member, *, expect: int = 3, promise: bytes | None = None) -> BootstrapProtocol:
    return BootstrapProtocol(member=node, expect=expect, promise=promise, new_cluster_id=lambda: b"fresh cluster id")


def notice(node: Member, *, expect: int = 3, proposal: BootstrapProposal | None = None) -> BootstrapNotice:
    return BootstrapNotice(
        member=node,
        expect=expect,
        known=(),
        pledged=proposal.cluster_id if proposal else None,
        proposer=proposal.proposer if proposal else None,
    )


def test_promise_is_kept_until_its_proposer_aborts() -> None:
    """Other proposals, aborts from other nodes and timeouts do not release it."""
    node, proposal = promised_node(C, A, B, C)
    other = BootstrapProposal(cluster_id=b"q" * 16, proposer=B.id, members=(B, C, D))

    assert saves(node.step(1, MessageReceived(B.id, other))) == []
    assert saves(node.step(2, MessageReceived(B.id, BootstrapAborted(cluster_id=proposal.cluster_id)))) == []
    assert saves(node.step(3, MessageReceived(A.id, BootstrapAborted(cluster_id=other.cluster_id)))) == []
    assert saves(node.step(100 * SECOND, BootstrapTimeout())) == []
    assert saves(node.step(100 * SECOND, MessageReceived(A.id, BootstrapAborted(cluster_id=proposal.cluster_id)))) == [
        SavePromise(None)
    ]


def test_restarted_proposer_aborts_its_undecided_proposal() -> None:
    """It has forgotten the promises that it received, and its address may have changed."""
    node, proposal = promised_node(A, A, B, C)

    assert saves(node.step(1, BootstrapTimeout())) == [SavePromise(None)]
    late = node.step(2, MessageReceived(B.id, notice(B, proposal=proposal)))
    aborted = SendMessage(B.id, BootstrapAborted(cluster_id=proposal.cluster_id))
    assert aborted not in late, "not before the abort is durable"
    assert aborted in node.step(3, Saved())


def test_proposer_with_lost_disk_is_reported() -> None:
    """The proposer may have decided; only an operator can know that it did not."""
    node, _ = promised_node(C, A, B, C)

    effects = node.step(1, PeerSeen(member("a", 2)))

    assert saves(effects) == []
    assert any(isinstance(effect, BootstrapReport) and effect.urgent and A.id in effect.text for effect in effects)


def test_promised_node_learns_the_decision_from_any_member() -> None:
    """The proposer may be down for a long time after its decision."""
    node, proposal = promised_node(C, A, B, C)

    effects = node.step(
        1, MessageReceived(B.id, BootstrapDecided(cluster_id=proposal.cluster_id, members=proposal.members))
    )

    assert saves(effects) == [SaveClusterInfo(ClusterInfo(proposal.cluster_id, Configuration((A, B, C))))]


def test_decision_without_matching_promise_is_refused() -> None:
    """A rolled-back data directory must not act as the member that it once was."""
    node = protocol(C)

    effects = node.step(1, MessageReceived(A.id, BootstrapDecided(cluster_id=b"p" * 16, members=(A, B, C))))

    assert saves(effects) == []
    assert any(
        isinstance(effect, BootstrapReport) and effect.urgent and "rolled back" in effect.text for effect in effects
    )


def test_cluster_members_never_promise() -> None:
    """They reply to a notice with their own cluster id instead."""
    node = BootstrapResponder(B, ClusterInfo(b"x" * 16, Configuration((B,))))
    proposal = BootstrapProposal(cluster_id=b"p" * 16, proposer=A.id, members=(A, B, C))

    assert node.step(1, MessageReceived(A.id, proposal)) == []
    assert SendMessage(A.id, BootstrapExcluded(cluster_id=b"x" * 16)) in node.step(2, MessageReceived(A.id, notice(A)))


def test_responder_does_not_dial_a_replaced_initial_member() -> None:
    """After a restart it uses the last known members, or the initial members if it knows no others."""
    cluster_info = ClusterInfo(b"x" * 16, Configuration((A, B, C)))

    assert BootstrapResponder(A, cluster_info).peers() == (B, C)
    assert BootstrapResponder(A, cluster_info, (A,)).peers() == (B, C)
    node = BootstrapResponder(A, cluster_info, (A, B, D))
    assert node.peers() == (B, D)
    node.set_configuration(0, Configuration((A, B, D)))
    assert node.peers() == (B, D)


@pytest.mark.parametrize(
    ("sender", "proposer", "members"),
    [
        (A, A, ()),
        (A, A, (A, B)),
        (A, A, (A, C, D)),
        (B, A, (A, B, C)),
        (C, C, (A, B, C)),
        (A, A, (A, C, B)),
        (A, A, (A, B, B)),
        (A, A, (A, attrs.evolve(B, address="elsewhere.test:1"), C)),
    ],
)
def test_invalid_proposal_gets_no_promise(sender: Member, proposer: Member, members: tuple[Member, ...]) -> None:
    """A valid one has the expected size, is sorted, includes this node and address, and comes from its first member."""
    proposal = BootstrapProposal(cluster_id=b"p" * 16, proposer=proposer.id, members=members)

    assert saves(protocol(B).step(1, MessageReceived(sender.id, proposal))) == []


def test_proposer_with_larger_id_yields() -> None:
    """Of two conflicting proposals, the one from the smaller id survives, so that bootstrap makes progress."""
    node = protocol(B)
    node.step(0, BootstrapTimeout())
    for one in (C, D):
        node.step(1, MessageReceived(one.id, notice(one)))
    node.step(2, Saved())
    assert node.has_promised

    smaller = BootstrapProposal(cluster_id=b"p" * 16, proposer=A.id, members=(A, C, D))
    assert saves(node.step(3, MessageReceived(C.id, notice(C, proposal=smaller)))) == [SavePromise(None)]


def test_different_expect_values_are_reported() -> None:
    """The operator gets a warning instead of a silent wait."""
    node = protocol(A, expect=2)

    effects = node.step(1, MessageReceived(B.id, notice(B, expect=3)))

    assert saves(effects) == []
    assert any(
        isinstance(effect, BootstrapReport) and "expects 3 members, but this node expects 2" in effect.text
        for effect in effects
    )


@pytest.mark.parametrize("when", ["itself", "known", "member"])
def test_duplicate_name_is_refused(when: str) -> None:
    """The name may be taken by the node itself, by a discovered node or by a cluster member."""
    bootstrapped = ClusterInfo(b"x" * 16, Configuration((A, B)))
    node = BootstrapResponder(A, bootstrapped) if when == "member" else protocol(A)
    name = "a" if when == "itself" else "b"
    if when == "known":
        node.step(1, PeerSeen(B))

    refusal = node.name_conflict(2, member(name, 2).id)

    assert refusal is not None
    assert f"the name '{name}' is taken" in refusal
    assert node.name_conflict(2, member(name, 1).id) is None


def test_name_is_free_again_once_its_node_is_gone() -> None:
    """A data directory that is recreated before bootstrap is a new node with the old name."""
    node = protocol(A)
    node.step(0, MessageReceived(B.id, notice(B)))
    again = member("b", 2)

    assert node.name_conflict(5 * SECOND, again.id) is None
    node.step(5 * SECOND, PeerSeen(again))

    assert node.peers() == (again,)


def test_invalid_stored_promise_raises_corrupt_record() -> None:
    """The node never guesses what it promised."""
    with pytest.raises(CorruptRecord):
        protocol(A, promise=b"nonsense")
    with pytest.raises(CorruptRecord):
        protocol(A, promise=encode_bootstrap(BootstrapAborted(cluster_id=b"p" * 16)))


def saves(effects: list[Effect]) -> list[Effect]:
    return [effect for effect in effects if isinstance(effect, SavePromise | SaveClusterInfo)]


def test_excluded_node_stops_after_timeout() -> None:
    """It stops after 10 s in which all reachable nodes belong to a cluster without it."""
    node = BootstrapProtocol(member=B, expect=2, promise=None, new_cluster_id=lambda: b"x" * 16)
    node.step(0, PeerSeen(A))
    ends = []
    for second in range(20):
        node.step(second * SECOND, MessageReceived(A.id, BootstrapExcluded(cluster_id=b"x" * 16)))
        ends += [second for effect in node.step(second * SECOND, BootstrapTimeout()) if isinstance(effect, Excluded)]

    assert ends[0] == 10


@pytest.mark.parametrize(("me", "other"), [(B, C), (C, B)], ids=["proposer", "acceptor"])
def test_excluded_nodes_form_no_second_cluster(me: Member, other: Member) -> None:
    """After a restore, the empty nodes would otherwise serve an empty database beside the restored one."""
    node = BootstrapProtocol(member=me, expect=2, promise=None, new_cluster_id=lambda: b"y" * 16)
    proposal = BootstrapProposal(cluster_id=b"y" * 16, proposer=B.id, members=(B, C))
    effects = []
    for second in range(11):
        for event in (
            PeerSeen(A),
            MessageReceived(A.id, BootstrapExcluded(cluster_id=b"x" * 16)),
            MessageReceived(other.id, notice(other, expect=2)),
            MessageReceived(other.id, proposal),
            BootstrapTimeout(),
        ):
            effects += node.step(second * SECOND, event)

    assert not saves(effects)
    (end,) = [effect for effect in effects if isinstance(effect, Excluded)]
    assert "autopilot=True" in end.text
    assert "autopilot=True" in node.describe_obstacle(10 * SECOND)
