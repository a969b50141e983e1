"""The log of recent cluster events, and the latency histogram."""

from __future__ import annotations

from typing import Any

from huton._runtime.node.histogram import BOUNDS_NS, LatencyHistogram
from huton._runtime.node.logs.events import EVENTS_MAX, EventLog
from huton.core.raft.effects import RoleChanged
from huton.core.raft.types import Configuration, Member, MemberRole, NodeId, Role, Term


class FakeClock:
    """A wall clock that advances by 1 s on each read."""

    def __init__(self) -> None:
        self.time = 0

    def utc(self) -> int:
        self.time += 1_000_000_000
        return self.time


def configuration(*parts: Any) -> Configuration:
    """Return a configuration of n1, n2, ... with the given roles; None omits a member."""
    members = [Member(NodeId(f"n{number}#0"), "h:1", part) for number, part in enumerate(parts, 1) if part]
    return Configuration(tuple(members))


def new_event_log(*parts: MemberRole) -> EventLog:
    clock: Any = FakeClock()
    event_log = EventLog(clock)
    event_log.on_configuration_changed(configuration(*parts))
    return event_log


def event_texts(event_log: EventLog) -> list[str]:
    return [event.text for event in event_log.events()]


def test_leader_is_recorded_once_per_term() -> None:
    """A node may see the same leader several times in one term."""
    event_log = new_event_log(MemberRole.VOTER)
    for term, leader in ((1, None), (1, "n1#0"), (1, "n1#0"), (1, None), (1, "n1#0"), (2, None), (3, "n2#0")):
        event_log.on_role_changed(RoleChanged(Role.FOLLOWER, Term(term), None if leader is None else NodeId(leader)))

    assert event_texts(event_log) == [
        "n1 became leader in term 1",
        "n1 is no longer the leader",
        "n1 is no longer the leader",
        "n2 became leader in term 3",
    ]
    assert event_log.elections == 2


def test_membership_changes_are_recorded() -> None:
    """The initial members and the internal steps between voting roles produce no events."""
    event_log = new_event_log(MemberRole.VOTER, MemberRole.VOTER)
    for parts in (
        (MemberRole.VOTER, MemberRole.VOTER, MemberRole.JOINING),
        (MemberRole.VOTER, MemberRole.RETIRING, MemberRole.ENTERING),
        (MemberRole.VOTER, None, MemberRole.VOTER),
    ):
        event_log.on_configuration_changed(configuration(*parts))

    assert event_texts(event_log) == [
        "n3 joined and will vote once it has caught up",
        "n3 is a voting member",
        "n2 is no longer a member",
    ]


def test_outages_are_recorded_unless_brief() -> None:
    """Non-members and first connections produce no events."""
    event_log = new_event_log(MemberRole.VOTER, MemberRole.VOTER, MemberRole.VOTER)
    n2, n3 = NodeId("n2#0"), NodeId("n3#0")
    event_log.on_peer_reachable(n2)
    event_log.on_peer_unreachable(n2)
    event_log.on_peer_reachable(n2)
    assert not event_texts(event_log)
    for peer in (n2, n3, NodeId("unknown#0")):
        event_log.on_peer_unreachable(peer)
    assert list(event_log.unreachable_since) == [n2, n3]
    assert event_texts(event_log)[0] == "n2 became unreachable"
    event_log.on_peer_unreachable(n2)
    event_log.on_peer_reachable(n2)
    event_log.on_configuration_changed(configuration(MemberRole.VOTER, MemberRole.VOTER))

    assert not event_log.unreachable_since
    assert event_texts(event_log) == ["n2 is reachable again after 4 seconds", "n3 is no longer a member"]


def test_event_log_is_bounded() -> None:
    """A cluster may be unstable for weeks."""
    event_log = new_event_log(MemberRole.VOTER)
    for term in range(1, 2 * EVENTS_MAX):
        event_log.on_role_changed(RoleChanged(Role.FOLLOWER, Term(term), NodeId("n1#0")))

    assert len(event_log.events()) == EVENTS_MAX
    assert event_texts(event_log)[-1] == f"n1 became leader in term {2 * EVENTS_MAX - 1}"


def test_histogram_upper_bounds_are_inclusive() -> None:
    """This matches the ``le`` label of Prometheus."""
    durations = LatencyHistogram()
    for number, bound in enumerate(BOUNDS_NS):
        durations.add(bound)
        durations.add(bound + 1, count=2)
        assert durations.counts[number] == (1 if number == 0 else 3)
    durations.add(-1)
    durations.add(1 << 60)

    assert durations.counts[0] == 2
    assert durations.counts[-1] == 3
