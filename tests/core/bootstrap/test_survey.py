"""When an empty node may propose a cluster, and which one it joins. ``tests/sim/faults/`` runs whole fleets."""

from __future__ import annotations

import pytest

from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    AddressProbed,
    BootstrapTimeout,
    DialedAs,
    JoinCluster,
    MessageReceived,
    PeerSeen,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.core.bootstrap.join import JoinProtocol
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.bootstrap.single_node import NO_PEERS_WAIT_NS as NOW
from huton.core.bootstrap.survey import FORGET_CLUSTER_NS, REPLY_TTL_NS, SECOND_CLUSTER_WAIT_NS, PeerSurvey
from huton.core.raft.types import Member
from huton.core.wire.bootstrap import BootstrapNotice, BootstrapProposal, encode_bootstrap

A, B = Member("a#1", "127.0.0.2:1"), Member("b#2", "127.0.0.3:1")
C = Member("c#3", "127.0.0.4:1")
FIRST, SECOND, RECOVERED = b"lineage1\0\0random", b"lineage2\0\0random", b"lineage1\0\1others"
LATER = 100 * REPLY_TTL_NS


def survey_of_a(known: tuple[Member, ...] = (A,), pledged: bytes | None = None) -> PeerSurvey:
    survey = PeerSurvey(A.id)
    survey.observe(0, AddressesResolved((A.address, B.address)))
    for member in (A, B):
        survey.observe(0, AddressProbed(member.address, member))
    survey.observe(
        0, MessageReceived(B.id, BootstrapNotice(member=B, expect=2, known=known, pledged=pledged, proposer=None))
    )
    return survey


@pytest.mark.parametrize(("known", "pledged", "expected"), [((A,), None, True), ((), None, False), ((A,), b"x", False)])
def test_a_peer_yields_if_it_lists_the_node_and_has_promised_nothing(
    known: tuple[Member, ...], pledged: bytes | None, expected: bool
) -> None:
    assert survey_of_a(known, pledged).may_propose(NOW, []) is expected


def test_a_node_that_the_name_does_not_list_must_yield_too() -> None:
    assert not survey_of_a().may_propose(NOW, ["c#3"])


def test_replies_count_only_after_the_first_wait_and_while_they_are_recent() -> None:
    assert [survey_of_a().is_clear(now) for now in (NOW - 1, NOW, REPLY_TTL_NS + 1)] == [False, True, False]


def test_a_cluster_at_an_address_that_left_the_name_is_not_joined() -> None:
    survey = survey_of_a()
    survey.observe(0, AddressProbed("127.0.0.4:1", B, b"other"))

    assert not survey.has_found_cluster


def new_node(*events, promise=None):
    """Return A, whose peers are B and C, and what it does after *events*."""
    node = BootstrapProtocol(member=A, expect=3, promise=promise, new_cluster_id=lambda: FIRST, autopilot=True)
    node.step(0, AddressesResolved((B.address, C.address)))
    return node, [effect for event in events for effect in node.step(0, event)]


def found(member, cluster_id):
    return AddressProbed(member.address, member, cluster_id)


def asked(node, now, *events):
    """Return the nodes to which a joining *node* sends requests."""
    effects = [effect for event in (*events, BootstrapTimeout()) for effect in node.step(now, event)]
    return {effect.to for effect in effects if isinstance(effect, SendMessage)}


@pytest.mark.parametrize(
    ("second", "joined"), [(FIRST, [FIRST]), (None, [FIRST]), (RECOVERED, [RECOVERED]), (SECOND, [])]
)
def test_a_node_joins_only_if_the_addresses_agree(second, joined) -> None:
    _, effects = new_node(found(B, FIRST), found(C, second))

    assert effects == list(map(JoinCluster, joined))


MEMBER = Member("d#4", "127.0.0.5:1")
"""A member that the peers do not list."""


@pytest.mark.parametrize(
    ("expected", "second", "joined"),
    [
        ("a#lost", found(C, None), {FIRST}),
        ("other#lost", found(C, None), set()),
        ("a#lost", AddressProbed(C.address, None), set()),
        ("a#lost", found(C, SECOND), {SECOND}),
    ],
)
def test_a_node_joins_the_cluster_that_expects_its_name_if_all_its_peers_are_empty(expected, second, joined) -> None:
    node, effects = new_node(DialedAs(expected, MEMBER, FIRST), found(B, None), second)
    effects += node.step(NOW, BootstrapTimeout())

    assert {effect.cluster_id for effect in effects if isinstance(effect, JoinCluster)} == joined


def test_a_cluster_that_no_longer_dials_the_node_is_not_joined() -> None:
    node, _ = new_node(DialedAs("a#lost", MEMBER, FIRST))
    node.step(LATER, found(B, None))
    node.step(LATER, found(C, None))

    assert node.survey.is_clear(LATER)


def test_the_cluster_that_expects_the_node_outlasts_a_new_lookup() -> None:
    survey = survey_of_a()
    survey.observe(NOW, DialedAs("a#lost", MEMBER, FIRST))
    survey.observe(NOW, AddressesResolved((A.address, B.address)))

    assert survey.choose_cluster(NOW) == FIRST


def test_an_address_that_hangs_delays_the_join_only_briefly() -> None:
    node, _ = new_node(found(B, FIRST))

    assert JoinCluster(FIRST) in node.step(SECOND_CLUSTER_WAIT_NS, BootstrapTimeout())


@pytest.mark.parametrize("way_out", [AddressesResolved((B.address,)), found(C, None)])
def test_an_operator_ends_a_conflict_and_a_short_outage_does_not(way_out) -> None:
    node, _ = new_node(found(B, FIRST), found(C, SECOND))

    assert node.step(LATER, AddressProbed(C.address, None)) == []
    assert f"{SECOND.hex()} at {C.address}: set cluster_id" in node.describe_obstacle(LATER)
    assert "or stop one of them" in node.describe_obstacle(LATER)
    assert node.step(LATER, way_out) == [JoinCluster(FIRST)]


def test_a_conflict_ends_when_one_cluster_stays_silent_while_the_other_replies() -> None:
    """An interruption of the silence starts it again, and so does an outage of both, which may be this node's own."""
    node, _ = new_node(found(B, FIRST), found(C, SECOND))
    silent_b, silent_c = AddressProbed(B.address, None), AddressProbed(C.address, None)
    rounds = [[silent_c], [found(C, SECOND), silent_c], [silent_b, silent_c], [silent_b, silent_c]]

    for number, events in enumerate(rounds):
        assert [effect for event in events for effect in node.step(number * LATER, event)] == []
    back_at = len(rounds) * LATER
    assert node.step(back_at, found(B, FIRST)) + node.step(back_at, silent_c) == []

    assert node.step(back_at + FORGET_CLUSTER_NS - 1, silent_c) == []
    assert node.step(back_at + FORGET_CLUSTER_NS, silent_c) == [JoinCluster(FIRST)]


def test_a_promise_ends_when_its_cluster_has_been_recovered() -> None:
    a, b = (Member(f"{name}#{'0' * 32}", "127.0.0.9:1") for name in "xy")
    promise = encode_bootstrap(BootstrapProposal(cluster_id=FIRST, proposer=a.id, members=(a, b)))
    node, effects = new_node(found(B, SECOND), found(C, None), promise=promise)
    assert effects == []
    assert "delete its data directory" in node.describe_obstacle(0)

    assert node.step(0, found(B, RECOVERED)) == [SavePromise(None)]
    assert JoinCluster(RECOVERED) in node.step(0, Saved())


@pytest.mark.parametrize(
    ("events", "advice"),
    [
        ((found(B, None),), "127.0.0.4:1, where a cluster may already exist. Start a node there"),
        ((AddressesResolved((B.address,)), found(B, None), PeerSeen(B)), "2 replied. Start more, or lower expect"),
        ((found(B, None), found(C, None), PeerSeen(B), PeerSeen(C)), "the same peers and expect"),
        (
            (found(B, None), found(C, None), PeerSeen(MEMBER, FIRST), DialedAs("other#lost", MEMBER, FIRST)),
            "add 127.0.0.5:1 to peers",
        ),
        ((found(B, FIRST), AddressesResolved((C.address,))), "gone for good, restart this node"),
    ],
)
def test_a_blocked_bootstrap_names_the_way_out(events, advice) -> None:
    assert advice in new_node(*events)[0].describe_obstacle(0)


@pytest.mark.parametrize(
    ("cluster_id", "is_pinned", "expected"),
    [(RECOVERED, False, {C.id}), (RECOVERED, True, {B.id}), (SECOND, False, {B.id})],
)
def test_a_joining_node_follows_a_recovery_unless_it_is_pinned(cluster_id, is_pinned, expected) -> None:
    node = JoinProtocol(A, FIRST, is_pinned=is_pinned)
    assert asked(node, 0, PeerSeen(B, FIRST)) == {B.id}

    assert asked(node, NOW, PeerSeen(C, cluster_id)) == expected


def test_a_joining_node_looks_again_if_its_cluster_leaves_the_name() -> None:
    survey = new_node(found(B, FIRST), found(C, None))[0].survey
    node = JoinProtocol(A, FIRST, survey=survey)
    assert asked(node, 0, PeerSeen(B, FIRST)) == {B.id}

    assert asked(node, NOW, found(C, SECOND), PeerSeen(C, SECOND)) == set()
    assert asked(node, LATER, AddressesResolved((C.address,)), PeerSeen(C, SECOND)) >= {C.id}
    assert node.peers() == (C,)


@pytest.mark.parametrize(("second", "expected"), [(FIRST, {B.id, C.id}), (SECOND, set())])
def test_a_node_with_join_asks_nobody_until_the_addresses_agree(second, expected) -> None:
    node = JoinProtocol(A, survey=PeerSurvey(A.id))
    events = PeerSeen(B, FIRST), PeerSeen(C, second), AddressesResolved((B.address, C.address)), found(B, FIRST)
    assert asked(node, 0, *events) == set()

    assert asked(node, 0, found(C, second)) == expected
