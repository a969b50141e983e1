"""Nodes that are each configured to bootstrap alone must form only one cluster, and none beside an existing one."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    AddressProbed,
    Bootstrapped,
    BootstrapReport,
    BootstrapTimeout,
    DialedAs,
    Effect,
    Event,
    Excluded,
    JoinCluster,
    MessageReceived,
    PeerSeen,
    ProbeAddress,
    RefuseRequests,
    SaveClusterInfo,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.bootstrap.single_node import NO_PEERS_WAIT_NS, PEER_TIMEOUT_NS, SingleNodeBootstrap
from huton.core.bootstrap.stale_identity import DIAL_EXPIRY_NS
from huton.core.peers.dialer import BACKOFF_MAX_NS
from huton.core.raft.types import Configuration, Member, MemberRole, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.core.wire.bootstrap import (
    BootstrapAborted,
    BootstrapExcluded,
    BootstrapNotice,
    BootstrapProposal,
    decode_bootstrap,
    encode_bootstrap,
)

MS = 1_000_000
SECOND = 1000 * MS
OLD = b"an older cluster"


def member(name: str, incarnation: int = 1) -> Member:
    return Member(NodeId(f"{name}#{incarnation:032x}"), f"{name}.test:7420")


A, B, C = map(member, "abc")
PREVIOUS_MEMBER = member("b", 0)
"""The identity of B before it lost its disk."""


def single_node_protocol(
    me: Member, *peers: Member, is_new_address: bool = False, confirmed: bool = False
) -> BootstrapProtocol:
    addresses = [peer.address for peer in peers]
    alone = SingleNodeBootstrap(me, addresses, is_new_address=is_new_address, take_over=confirmed)
    return BootstrapProtocol(
        member=me, expect=1, promise=None, new_cluster_id=lambda: b"a new cluster id", single_node=alone
    )


def effects_of(
    node: BootstrapProtocol | BootstrapResponder,
    *events: Event,
    now: int = 0,
    until: int = 0,
    answers: tuple[AddressProbed, ...] = (),
    notices: tuple[MessageReceived, ...] = (),
) -> list[tuple[int, Effect]]:
    """Step *node* with *events* and then at each deadline up to *until*; return its effects with their times.

    Args:
        answers: the results of probes; other addresses do not reply.
        notices: notices that are delivered again at every deadline.
    """
    effects: list[tuple[int, Effect]] = []
    found = {answer.address: answer for answer in answers}
    pending = [*events, *notices, BootstrapTimeout()]
    while now <= until:
        while pending:
            for effect in node.step(now, pending.pop(0)):
                effects.append((now, effect))
                if isinstance(effect, ProbeAddress):
                    pending.append(
                        found.get(effect.address, AddressProbed(effect.address, None, failure="connection refused"))
                    )
        due = node.deadline()
        if due is None:
            break
        now = max(now + MS, due)
        pending = [*notices, BootstrapTimeout()]
    return effects


def only(effects: list[tuple[int, Effect]], *kinds: type) -> list[tuple[int, Effect]]:
    return [(now, effect) for now, effect in effects if isinstance(effect, kinds)]


def bootstrapped_at(effects: list[tuple[int, Effect]]) -> int | None:
    return next((now for now, _ in only(effects, SavePromise)), None)


def notice(
    sender: Member, *known: Member, expect: int = 1, promised: bytes | None = None, follows: bool = False
) -> MessageReceived:
    proposer = None if promised is None else sender.id
    message = BootstrapNotice(member=sender, expect=expect, known=known, pledged=promised, proposer=proposer)
    return MessageReceived(sender.id, attrs.evolve(message, follows_peers=True) if follows else message)


# ------------------------------------------------------------------ waiting for peers


@pytest.mark.parametrize(
    ("is_new_address", "confirmed", "waits"), [(True, False, 0), (False, True, 0), (False, False, NO_PEERS_WAIT_NS)]
)
def test_node_without_peers_waits_for_previous_members(is_new_address: bool, confirmed: bool, waits: int) -> None:
    """It does not wait with a newly assigned port, or with `take_over`."""
    node = single_node_protocol(A, is_new_address=is_new_address, confirmed=confirmed)

    assert bootstrapped_at(effects_of(node, until=waits)) == waits


def test_redial_backoff_is_shorter_than_the_bootstrap_waits() -> None:
    """The constants are defined in independent packages, but must stay in this order."""
    assert BACKOFF_MAX_NS < NO_PEERS_WAIT_NS < PEER_TIMEOUT_NS < DIAL_EXPIRY_NS


def test_own_address_does_not_count_as_a_peer() -> None:
    """All nodes may get the same address list, even if there is only one node."""
    assert (
        bootstrapped_at(
            effects_of(single_node_protocol(A, A), until=NO_PEERS_WAIT_NS, answers=(AddressProbed(A.address, A),))
        )
        == NO_PEERS_WAIT_NS
    )


def test_node_bootstraps_after_timeout_and_logs_silent_peers() -> None:
    """The timeout is 3 s."""
    node = single_node_protocol(A, A, B, C)
    answers = (AddressProbed(A.address, A), AddressProbed(C.address, None, failure="no route to host"))

    effects = effects_of(node, until=PEER_TIMEOUT_NS, answers=answers)

    assert bootstrapped_at(effects) == PEER_TIMEOUT_NS == 3 * SECOND
    ((_, report),) = only(effects, BootstrapReport)
    assert isinstance(report, BootstrapReport)
    assert f"no reply from {B.address} (connection refused), {C.address} (no route to host)" in report.text


def test_node_stops_if_a_peer_belongs_to_a_cluster() -> None:
    """The error suggests `join`."""
    effects = effects_of(single_node_protocol(A, B, C), until=1, answers=(AddressProbed(C.address, C, OLD),))

    assert bootstrapped_at(effects) is None
    ((_, left_out),) = only(effects, Excluded)
    assert isinstance(left_out, Excluded)
    assert f'start this node with join="{C.address}"' in left_out.text


def test_unsolicited_member_does_not_stop_the_node() -> None:
    """Any node that dials can claim to belong to a cluster."""
    node = single_node_protocol(A)
    said = (PeerSeen(C, OLD), MessageReceived(C.id, BootstrapExcluded(cluster_id=OLD)))

    effects = effects_of(node, *said, until=NO_PEERS_WAIT_NS)

    assert only(effects, Excluded, RefuseRequests) == []
    assert bootstrapped_at(effects) == NO_PEERS_WAIT_NS


HERE = (AddressProbed(A.address, A), AddressProbed(B.address, B))


def test_smallest_name_bootstraps_first() -> None:
    """The other nodes stop and suggest `join`."""
    first, second = single_node_protocol(A, A, B), single_node_protocol(B, A, B)

    effects = effects_of(first, until=PEER_TIMEOUT_NS, answers=HERE, notices=(notice(B, A),))
    assert bootstrapped_at(effects) == NO_PEERS_WAIT_NS
    effects = effects_of(second, until=10 * SECOND, answers=HERE, notices=(notice(A, B),))
    assert bootstrapped_at(effects) is None
    assert len(only(effects, BootstrapReport)) == 2, "one report for the discovery, one for the precedence"

    formed = (AddressProbed(A.address, A, OLD),)
    effects = effects_of(second, now=11 * SECOND, until=11 * SECOND, answers=formed)
    assert f'start this node with join="{A.address}"' in str(only(effects, Excluded))


@pytest.mark.parametrize(
    "notices",
    [(), (notice(B),), (notice(B, A, promised=OLD),)],
    ids=["sent no notice", "has not seen this node", "may have decided"],
)
def test_node_waits_for_a_rival_that_has_not_yielded(notices: tuple[MessageReceived, ...]) -> None:
    """The rival may be about to bootstrap, even if it is overloaded and slow."""
    assert (
        bootstrapped_at(effects_of(single_node_protocol(A, A, B), until=10 * SECOND, answers=HERE, notices=notices))
        is None
    )


def test_node_does_not_wait_for_a_joining_peer() -> None:
    """The joining peer is waiting for this node."""
    here = (AddressProbed(A.address, A), AddressProbed(B.address, B, is_joining=True))

    assert (
        bootstrapped_at(effects_of(single_node_protocol(A, A, B), until=NO_PEERS_WAIT_NS, answers=here))
        == NO_PEERS_WAIT_NS
    )


def test_node_that_yields_does_not_bootstrap() -> None:
    """Listing a smaller name in a notice is a promise, so a node that is already proposing lists none."""
    node = single_node_protocol(B, is_new_address=True)
    told = [effect for _, effect in only(effects_of(node, notice(A), PeerSeen(A)), SendMessage)]
    assert [one.id for one in told[-1].message.known] == [A.id]

    late = single_node_protocol(B, is_new_address=True)
    assert bootstrapped_at(effects_of(late, PeerSeen(A))) == 0
    told = [effect for _, effect in only(effects_of(late, notice(A), now=SECOND, until=SECOND), SendMessage)]
    assert [tell.message.known for tell in told] == [()]


def test_node_stops_waiting_for_a_silent_rival() -> None:
    """This also holds for a rival that is not in `peers`."""
    node = single_node_protocol(B)

    effects = effects_of(node, notice(A), until=10 * SECOND)

    assert bootstrapped_at(effects) == PEER_TIMEOUT_NS


def test_process_stall_does_not_count_as_waiting() -> None:
    """Messages that arrived during the stall are still unread."""
    node = single_node_protocol(B)
    effects_of(node)

    assert bootstrapped_at(effects_of(node, now=PEER_TIMEOUT_NS, until=PEER_TIMEOUT_NS)) is None
    assert (
        bootstrapped_at(
            effects_of(node, DialedAs(PREVIOUS_MEMBER.id, A, OLD), now=PEER_TIMEOUT_NS + 1, until=2 * PEER_TIMEOUT_NS)
        )
        is None
    )


def test_node_that_expects_several_members_is_not_a_rival() -> None:
    """It bootstraps only together with other nodes."""
    assert (
        bootstrapped_at(effects_of(single_node_protocol(B), until=NO_PEERS_WAIT_NS, notices=(notice(A, expect=3),)))
        == NO_PEERS_WAIT_NS
    )


# ------------------------------------------------------------------ without expect


def following_protocol(me: Member, *peers: str, promise: bytes | None = None) -> BootstrapProtocol:
    alone = SingleNodeBootstrap(me, peers, follows_peers=True, needs_peers=peers != (me.address,))
    return BootstrapProtocol(member=me, expect=1, promise=promise, new_cluster_id=lambda: b"n" * 16, single_node=alone)


def test_node_without_expect_joins_a_cluster_at_any_address_of_a_name() -> None:
    """The name itself leads to the node's own address."""
    answers = (AddressProbed("all:7420", A), AddressProbed(A.address, A), AddressProbed(B.address, B, OLD))
    resolved = AddressesResolved((A.address, B.address))

    effects = effects_of(following_protocol(A, "all:7420"), resolved, until=10 * SECOND, answers=answers)

    assert {effect for _, effect in only(effects, JoinCluster, SavePromise)} == {JoinCluster(OLD, MemberRole.JOINING)}


@pytest.mark.parametrize(
    ("peers", "answers", "notices", "awaited"),
    [
        ((B.address,), (), (), f"a reply from {B.address},"),
        ((B.address, C.address), (AddressProbed(B.address, B, is_joining=True),), (), f"a reply from {C.address},"),
        ((B.address, C.address), (AddressProbed(B.address, B),), (notice(B, A, follows=True),), C.address),
        (("all:7420",), (AddressProbed("all:7420", A),), (), "another node"),
    ],
    ids=["silent", "one only joins", "one follows", "a name that lists only itself"],
)
def test_node_without_expect_waits_for_all_its_peers(peers, answers, notices, awaited) -> None:
    node = following_protocol(A, *peers)

    effects = effects_of(node, until=20 * SECOND, answers=answers, notices=notices)

    assert bootstrapped_at(effects) is None
    assert awaited in node.describe_obstacle(20 * SECOND)
    assert "expect=1" in node.describe_obstacle(20 * SECOND)


def test_node_that_names_only_itself_has_no_peer_to_wait_for() -> None:
    assert bootstrapped_at(effects_of(following_protocol(A, A.address), until=PEER_TIMEOUT_NS))


def test_node_without_expect_does_not_choose_between_clusters() -> None:
    node = following_protocol(A, B.address, C.address)
    answers = (AddressProbed(B.address, B, OLD), AddressProbed(C.address, C, b"a second cluster"))

    effects = effects_of(node, AddressesResolved((B.address, C.address)), until=10 * SECOND, answers=answers)

    assert not only(effects, JoinCluster, SavePromise)
    assert "choose between the clusters" in node.describe_obstacle(10 * SECOND)


def test_node_without_expect_waits_while_its_peers_disagree() -> None:
    node = following_protocol(A, B.address)

    effects = effects_of(node, until=10 * SECOND, notices=(notice(B, expect=3), notice(C, expect=5)))

    assert {effect.message.expect for _, effect in only(effects, SendMessage)} == {1}
    assert bootstrapped_at(effects) is None
    assert "3 on some and 5 on others" in node.describe_obstacle(10 * SECOND)


def test_node_without_expect_keeps_its_promise_after_a_restart() -> None:
    """It does not bootstrap alone, although its peers are silent."""
    proposal = BootstrapProposal(cluster_id=OLD, proposer=A.id, members=(A, B, C))
    node = following_protocol(B, A.address, promise=encode_bootstrap(proposal))
    aborted = MessageReceived(A.id, BootstrapAborted(cluster_id=OLD))

    assert bootstrapped_at(effects_of(node, until=10 * SECOND)) is None
    assert only(effects_of(node, aborted, now=11 * SECOND, until=11 * SECOND), SavePromise)
    assert bootstrapped_at(effects_of(node, Saved(), now=12 * SECOND, until=20 * SECOND)) is None


def test_node_without_expect_holds_back_a_lone_node_while_it_stores_its_cluster() -> None:
    proposal = BootstrapProposal(cluster_id=OLD, proposer=A.id, members=(A, B))
    node = following_protocol(B, A.address, promise=encode_bootstrap(proposal))

    effects = effects_of(node, until=SECOND, answers=(AddressProbed(A.address, A, OLD),), notices=(notice(C, B),))

    assert only(effects, SaveClusterInfo)
    told = [effect.message for _, effect in only(effects, SendMessage) if effect.to == C.id]
    assert {(message.expect, message.known) for message in told} == {(1, ())}


def test_node_without_expect_bootstraps_for_a_peer_with_autopilot() -> None:
    """That peer joins the new cluster, so the two need not wait for a third node."""
    node, seen = following_protocol(A, B.address), PeerSeen(B, is_joining=True)
    answers = (AddressProbed(B.address, B, is_joining=True),)

    assert bootstrapped_at(
        effects_of(node, seen, until=PEER_TIMEOUT_NS, answers=answers, notices=(notice(B, expect=3),))
    )


# ------------------------------------------------------------------ stale identity


def test_node_with_lost_disk_does_not_bootstrap() -> None:
    """It refuses requests and suggests `join` or `take_over`, until the old cluster stops dialling it."""
    node = single_node_protocol(B)

    effects = effects_of(node, DialedAs(PREVIOUS_MEMBER.id, A, OLD), until=DIAL_EXPIRY_NS + SECOND)

    (began, refusal), (ended, taken) = only(effects, RefuseRequests)
    assert isinstance(refusal, RefuseRequests)
    assert refusal.reason is not None
    assert f'join="{A.address}"' in refusal.reason
    assert "take_over=True" in refusal.reason
    assert (began, taken) == (0, RefuseRequests(None))
    assert DIAL_EXPIRY_NS < ended == bootstrapped_at(effects)


@pytest.mark.parametrize(
    "event",
    [DialedAs(B.id, A, OLD), DialedAs(C.id, A, OLD)],
    ids=["itself", "another name"],
)
def test_dial_for_another_name_or_this_node_is_no_objection(event: DialedAs) -> None:
    """The address may have belonged to a different member before."""
    assert only(effects_of(single_node_protocol(B), event, until=NO_PEERS_WAIT_NS), RefuseRequests) == []


def make_responder(*members: Member, confirmed: bool = False) -> BootstrapResponder:
    return BootstrapResponder(members[0], ClusterInfo(b"a new cluster id", Configuration(members)), take_over=confirmed)


def test_second_cluster_is_detected_after_bootstrap() -> None:
    """The old cluster may have been unreachable during bootstrap."""
    node = make_responder(B)

    effects = effects_of(node, DialedAs(PREVIOUS_MEMBER.id, A, OLD), until=2 * DIAL_EXPIRY_NS)

    assert [
        effect.reason is None for _, effect in only(effects, RefuseRequests) if isinstance(effect, RefuseRequests)
    ] == [False, True]
    assert node.deadline() is None


def test_requests_are_refused_while_the_old_cluster_dials() -> None:
    """The warning is logged only once."""
    node = make_responder(B)
    effects = []
    for second in range(60):
        effects += effects_of(node, DialedAs(PREVIOUS_MEMBER.id, A if second % 2 else C, OLD), now=second * SECOND)

    assert [type(effect) for _, effect in effects] == [BootstrapReport, RefuseRequests]


@pytest.mark.parametrize(
    "node", [make_responder(B, C), make_responder(B, confirmed=True)], ids=["several", "confirmed"]
)
def test_multi_node_cluster_or_take_over_only_warns(node: BootstrapResponder) -> None:
    """Requests are not refused in either case."""
    effects = effects_of(node, DialedAs(PREVIOUS_MEMBER.id, A, OLD))

    ((_, report),) = effects
    assert isinstance(report, BootstrapReport)
    assert report.urgent
    assert "use only one" in report.text


def test_stale_dial_from_own_cluster_is_ignored() -> None:
    """A replaced member is still dialled until all members have learned of the replacement."""
    node = make_responder(B)

    assert effects_of(node, DialedAs(PREVIOUS_MEMBER.id, A, node.cluster_info.cluster_id)) == []


# ------------------------------------------------------------------ random simulation

DELAY_NS = 300 * MS
"""The maximum message delay, write duration and restart delay."""


@attrs.define(eq=False)
class Node:
    """One machine, whose service manager keeps restarting the node with the same command.

    Attributes:
        expect: None if the node follows its peers.
        joins: the cluster that the node has chosen to join.
    """

    me: Member
    expect: int | None = 1
    joins: bytes | None = None
    run: int = 0
    protocol: BootstrapProtocol | BootstrapResponder | None = None
    cluster_info: ClusterInfo | None = None
    promise: bytes | None = None
    told: str = ""


class World:
    """Nodes that all list each other as peers.

    Messages are delayed, duplicated and lost, but never lost twice in a row.
    """

    def __init__(self, expects: list[int | None], random: Random) -> None:
        self.random = random
        self.now = 0
        nodes = map(Node, map(member, "abcdefgh"), expects, strict=False)
        self.nodes = {node.me.address: node for node in nodes}
        self.founded: list[bytes] = []
        self._due: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = count()
        self._lost: dict[tuple[str, str, type], bool] = {}
        for node in self.nodes.values():
            delay = random.choice((0, SECOND, 5 * SECOND if node.expect == 1 else 12 * SECOND))
            self.after(delay, lambda node=node: self.start(node))

    def after(self, most: int, act: Callable[[], None]) -> None:
        heapq.heappush(self._due, (self.now + self.random.randint(0, most), next(self._numbers), act))

    def run_for(self, until: int) -> None:
        while self._due and self._due[0][0] <= until:
            self.now, _, act = heapq.heappop(self._due)
            act()

    def start(self, node: Node) -> None:
        node.run += 1
        if node.cluster_info is not None:
            node.protocol = BootstrapResponder(node.me, node.cluster_info)
        else:
            node.protocol = BootstrapProtocol(
                member=node.me,
                expect=node.expect or 1,
                promise=node.promise,
                new_cluster_id=lambda: self.random.randbytes(16),
                single_node=SingleNodeBootstrap(
                    node.me, self.nodes, follows_peers=not node.expect, needs_peers=not node.expect
                ),
            )
            self.step(node, AddressesResolved(tuple(self.nodes)))
            for seed in self.nodes.values():
                if node.expect != 1 and seed is not node and seed.protocol is not None:
                    self.step(node, PeerSeen(seed.me, seed.cluster_info and seed.cluster_info.cluster_id))
        self.poll(node, node.run)

    def stop(self, node: Node) -> None:
        node.protocol = None
        self.after(DELAY_NS, lambda: self.start(node))

    def poll(self, node: Node, run: int) -> None:
        """Step *node* with a timeout at each of its deadlines."""
        if node.run == run and node.protocol is not None:
            self.step(node, BootstrapTimeout())
            due = None if node.protocol is None else node.protocol.deadline()
            if due is not None:
                heapq.heappush(self._due, (max(due, self.now + 1), next(self._numbers), lambda: self.poll(node, run)))

    def step(self, node: Node, event: Event) -> None:
        for effect in [] if node.protocol is None else node.protocol.step(self.now, event):
            match effect:
                case SavePromise() | SaveClusterInfo():
                    self.after(DELAY_NS, lambda run=node.run, write=effect: self.save(node, run, write))
                case Bootstrapped(cluster_info):
                    node.protocol = BootstrapResponder(node.me, cluster_info)
                case Excluded(text):
                    node.told = text
                    self.stop(node)
                    return
                case JoinCluster(cluster_id):
                    node.joins, node.protocol = cluster_id, None
                    return
                case ProbeAddress(address):
                    self.probe(node, self.nodes[address])
                case SendMessage(to, message):
                    (target,) = (one for one in self.nodes.values() if one.me.id == to)
                    heard = MessageReceived(node.me.id, decode_bootstrap(encode_bootstrap(message)))
                    self.send(node, target, partial(self.step, target, heard), SendMessage)

    def save(self, node: Node, run: int, write: SavePromise | SaveClusterInfo) -> None:
        if node.run != run:
            return  # The node crashed before the write.
        if isinstance(write, SavePromise):
            node.promise = write.promise
        else:
            node.cluster_info, node.promise = write.cluster_info, None
            self.founded.append(write.cluster_info.cluster_id)
        self.step(node, Saved())

    def probe(self, node: Node, target: Node) -> None:
        run = node.run

        def answer() -> None:
            there = None if target.protocol is None else target.me
            if target.protocol is not None and target is not node:
                self.step(target, PeerSeen(node.me, node.cluster_info and node.cluster_info.cluster_id))
            answered = AddressProbed(
                target.me.address, there, target.cluster_info and target.cluster_info.cluster_id, failure="it is down"
            )
            self.after(DELAY_NS, lambda: node.run == run and self.step(node, answered))

        if not self.send(node, target, answer, ProbeAddress):
            answered = AddressProbed(target.me.address, None, failure="lost")
            self.after(DELAY_NS, lambda: node.run == run and self.step(node, answered))

    def send(self, node: Node, target: Node, arrive: Callable[[], None], kind: type) -> bool:
        """Schedule *arrive* unless the message is lost; return whether it was scheduled."""
        link = (node.me.id, target.me.id, kind)
        self._lost[link] = not self._lost.get(link) and self.random.random() < 0.4
        if self._lost[link]:
            return False
        for _ in range(1 if kind is ProbeAddress or self.random.random() < 0.8 else 2):
            self.after(DELAY_NS, arrive)
        return True


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(size=st.integers(1, 5), seed=st.integers(0, 2**32), crashes=st.integers(0, 5))
def test_only_one_of_many_nodes_bootstraps(size: int, seed: int, crashes: int) -> None:
    """With any start order, message faults and crashes, one cluster forms and all other nodes suggest `join`."""
    world = World([1] * size, Random(seed))
    for _ in range(crashes):
        victim = world.random.choice(list(world.nodes.values()))
        world.after(6 * SECOND, lambda victim=victim: victim.protocol is not None and world.stop(victim))

    world.run_for(14 * SECOND)

    assert len(world.founded) == 1
    (first,) = (node for node in world.nodes.values() if node.cluster_info is not None)
    others = [node for node in world.nodes.values() if node is not first]
    assert all(f'join="{first.me.address}"' in node.told for node in others)


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(data=st.data(), expect=st.integers(2, 3), seed=st.integers(0, 2**32), crashes=st.integers(0, 4))
def test_nodes_without_expect_end_in_one_cluster(data: st.DataObject, expect: int, seed: int, crashes: int) -> None:
    """They complete the cluster that their peers wait for, however many they are."""
    waiting = data.draw(st.integers(0, expect))
    following = data.draw(st.integers(max(1, expect - waiting), 5))
    world = World(data.draw(st.permutations([expect] * waiting + [None] * following)), Random(seed))
    for _ in range(crashes):
        victim = world.random.choice(list(world.nodes.values()))
        world.after(6 * SECOND, lambda victim=victim: victim.protocol is not None and world.stop(victim))

    world.run_for(40 * SECOND)

    (cluster_id,) = set(world.founded)
    assert len(world.founded) == (expect if waiting else following)
    for node in world.nodes.values():
        assert node.expect or node.cluster_info or node.joins == cluster_id


@pytest.mark.slow
@settings(max_examples=10, deadline=None)
@given(expects=st.permutations([None, None, 1]), seed=st.integers(0, 2**32))
def test_nodes_without_expect_join_a_lone_node_whatever_its_name(expects: list[int | None], seed: int) -> None:
    world = World(expects, Random(seed))

    world.run_for(30 * SECOND)

    (cluster_id,) = world.founded
    assert [node.joins for node in world.nodes.values()] == [None if expect else cluster_id for expect in expects]


@pytest.mark.slow
@settings(max_examples=10, deadline=None)
@given(expects=st.permutations([3, 3, None, 1]), seed=st.integers(0, 2**32))
def test_node_that_adopts_an_expect_still_holds_back_a_lone_node(expects: list[int | None], seed: int) -> None:
    """The lone node has `expect=1`, or is a program of release 0.6 without `expect`."""
    world = World(expects, Random(seed))

    world.run_for(30 * SECOND)

    assert len(set(world.founded)) == 1
