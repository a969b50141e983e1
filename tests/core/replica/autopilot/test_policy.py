"""The autopilot policy, and the records that it leaves in the configuration."""

from __future__ import annotations

import pytest

from huton._runtime.node.logs.events import describe_decision
from huton.core.raft.configurations import BANNED_MAX, DECISIONS_MAX, decode_configuration, encode_configuration
from huton.core.raft.events import ChangeMembers
from huton.core.raft.types import Configuration, Decision, DecisionKind, Member, MemberRole
from huton.core.replica import Receive
from huton.core.replica.autopilot.policy import (
    MEMBERS_KEPT_MAX,
    ClusterView,
    MemberView,
    decide,
    find_obstacle,
    may_stop,
)
from huton.core.wire.autopilot import Phase, PhaseApproved, PhaseReport
from tests.core.replica.cluster import Cluster

DOWN = {"is_up": False, "is_caught_up": False}
STATES = {
    "up": {},
    "quiet": {"silent_ns": 2},
    "late": DOWN | {"silent_ns": 4},
    "restarting": DOWN | {"silent_ns": 4, "is_connected": False},
    "failed": DOWN | {"silent_ns": 5},
    "gone": DOWN | {"silent_ns": 300},
    "lagging": {"is_caught_up": False},
    "stopping": {"is_stopping": True},
    "manual": {"may_vote": False, "expect": 0},
    "unknown": {"may_vote": None, "expect": 0},
    "full": {"is_full": True},
    "five": {"expect": 5},
    "one": {"expect": 1},
    "retired": {"is_stopping": True, "expect": 5},
    "missed": DOWN | {"silent_ns": 3, "earlier_silent_ns": 297},
    "rumored": DOWN | {"silent_ns": 2, "earlier_silent_ns": 900},
}


def view(voters: str, learners: str, expect: int = 3) -> ClusterView:
    """Return a cluster with the voters v0, v1, ... and the learners l0, l1, ... in these states. v0 leads."""

    def members(prefix: str, states: str) -> tuple[MemberView, ...]:
        fields = [{"expect": expect} | STATES[state] for state in states.split()]
        return tuple(MemberView(id=f"{prefix}{n}", **each) for n, each in enumerate(fields))

    both = {"voters": members("v", voters), "learners": members("l", learners)}
    return ClusterView(now=0, expect=expect, timeout_ns=3, failed_ns=5, remove_ns=300, leader="v0", **both)


@pytest.mark.parametrize(
    ("voters", "learners", "expected"),
    [
        ("up up up", "up failed", None),
        ("up up up up up", "up", ("REPLACE_SILENT", "", "v1")),
        ("up up full retired late", "up", ("REPLACE_SILENT", "", "v4")),
        ("up up full retired", "", ("REPLACE_SILENT", "", "v3")),
        ("up up up up up", "five", None),
        ("up up up up unknown", "", None),
        ("up up up manual", "", None),
        ("one up one", "one", None),
        ("up up up", "five", ("PROMOTE", "l0", None)),
        ("full full up", "full up", ("PROMOTE", "l1", "v1")),
        ("full full full", "full", None),
        ("up full late", "up", None),
        ("up full quiet", "up", None),
        ("up up late", "five", None),
        ("up up failed", "full up", ("REPLACE_SILENT", "l1", "v2")),
        ("full full stopping", "full", ("REPLACE_STOPPING", "l0", "v2")),
        ("up", "full up", None),
        ("full full", "full", ("PROMOTE", "l0", None)),
        ("up up missed", "up", ("REPLACE_SILENT", "l0", "v2")),
        ("up up rumored", "up rumored", None),
        ("up up up", "rumored missed", ("REMOVE_SILENT", "l1", None)),
        ("up up restarting", "up", None),
        ("up up gone", "lagging stopping manual unknown restarting", None),
        ("up up failed", "gone lagging up", ("REPLACE_SILENT", "l2", "v2")),
        ("stopping stopping up", "up", ("REPLACE_STOPPING", "l0", "v1")),
        ("stopping", "up", ("REPLACE_STOPPING", "l0", "v0")),
        ("up", "up lagging", None),
        ("up", "up up", ("PROMOTE", "l0", None)),
        ("up up", "up", ("PROMOTE", "l0", None)),
        ("up up up", "failed gone", ("REMOVE_SILENT", "l1", None)),
        ("up up up", "failed " * (MEMBERS_KEPT_MAX - 3), None),
        ("up up up", "failed " * (MEMBERS_KEPT_MAX - 2), ("REMOVE_FOR_SPACE", "l0", None)),
        ("up up up", "restarting " * MEMBERS_KEPT_MAX, None),
    ],
    ids=lambda value: str(value)[:24],
)
def test_decision(voters: str, learners: str, expected: object) -> None:
    decision = decide(view(voters, learners))

    assert (decision and (decision.kind.name, decision.member, decision.replaces)) == expected


@pytest.mark.parametrize(
    ("voters", "learners", "expected"),
    [
        ("up up up", "up", None),
        ("up up up", "lagging", "catch up"),
        ("up up quiet", "up", "a voter to reply"),
        ("up up failed", "up", "a change of voters"),
        ("up up stopping", "up", "a change of voters"),
        ("up up", "up", "a change of voters"),
        ("up", "up", None),
        ("up failed up", "", None),
        ("up unknown late up", "", "a voter to reply"),
        ("up up up", "full", "disk space"),
        ("up up full", "", "disk space"),
        ("up full full", "full", None),
        ("full", "", None),
    ],
)
def test_readiness_of_the_newest_member(voters: str, learners: str, expected: str | None) -> None:
    cluster = view(voters, learners)

    obstacle = find_obstacle(cluster, (cluster.voters + cluster.learners)[-1], waited_ns=1)

    assert expected in obstacle if expected else obstacle == ""


def test_surplus_voter_stops_only_without_its_vote() -> None:
    cluster = view("up up up retired", "")

    assert not may_stop(cluster, cluster.voters[3])


@pytest.mark.parametrize(
    ("decision", "text"),
    [
        (decide(view("up up full", "up")), "gave l0 the vote of v2, which was out of disk space"),
        (decide(view("up up up up", "")), "made v1 a learner, because the cluster had too many voters"),
    ],
)
def test_variants_of_decisions_survive_their_encoding(decision: Decision, text: str) -> None:
    stored = encode_configuration(Configuration((Member("a", "h:1"),), 10, decisions=(decision,)))

    assert describe_decision(decode_configuration(stored).decisions[0]) == text


@pytest.mark.parametrize("learner", STATES)
def test_stopping_voter_waits_only_for_a_possible_successor(learner: str) -> None:
    cluster = view("up up stopping", learner)

    assert may_stop(cluster, cluster.voters[2]) is (
        learner in ("restarting", "failed", "gone", "stopping", "manual", "retired")
    )


def test_leader_without_autopilot_delays_no_member() -> None:
    cluster = Cluster(2, versions=(10, 10))
    leader = cluster.elect()
    [follower] = set(cluster.names) - {leader}

    cluster.step(leader, Receive(follower, PhaseReport(epoch=7, phase=Phase.STARTING)))

    assert cluster.sent[-1][1].message == PhaseApproved(epoch=7, phase=Phase.RUNNING)


@pytest.mark.parametrize(("version", "banned", "decisions"), [(9, 0, 0), (10, BANNED_MAX, DECISIONS_MAX)])
def test_records_are_bounded_and_need_data_version_10(version: int, banned: int, decisions: int) -> None:
    cluster = Cluster(1, versions=(version, version))
    leader = cluster.elect()
    for round in range(40):
        ids = tuple(f"x{round}-{n}" for n in range(7))
        decision = Decision(DecisionKind.PROMOTE, round, ids[0]) if decisions else None
        put = tuple(Member(id, "h:1", MemberRole.LEARNER) for id in ids)
        for change in (ChangeMembers(1, put, decision=decision), ChangeMembers(1, (), ids, ban=True)):
            cluster.step(leader, change)
            cluster.deliver(frozenset({leader}))
    configuration = cluster.nodes[leader].status().configuration

    assert (len(configuration.banned), len(configuration.decisions)) == (banned, decisions)
    assert not banned or (configuration.banned[-1], configuration.decisions[-1].stamp) == ("x39-6", 39)
    assert decode_configuration(encode_configuration(configuration)) == configuration


def test_encoding_of_the_records() -> None:
    members, decision = (Member("a", "h:1"),), Decision(DecisionKind.REPLACE_SILENT, 7, "a", "c")
    head = encode_configuration(Configuration(members, 10))
    tail = b"\0\1\0\1" + b"\0\1b" + b"\2" + (7).to_bytes(8, "big") + b"\0\1a\0\1c"

    assert decode_configuration(head + tail) == Configuration(members, 10, ("b",), (decision,))
    for size in range(1, len(tail)):
        with pytest.raises(ValueError):
            decode_configuration(head + tail[:size])
