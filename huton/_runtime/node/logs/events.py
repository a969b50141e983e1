"""Recent cluster events for operators: leader changes, membership changes and outages."""

from __future__ import annotations

from collections import deque
from typing import Final

import attrs

from huton._runtime.eventloop.env import Clock
from huton._util.system.loggers import get_logger
from huton.core.raft.effects import RoleChanged
from huton.core.raft.types import LEADER, Configuration, Decision, DecisionKind, MemberRole, NodeId
from huton.core.replica import DisputeChanged, StatesDiffer
from huton.core.wire.handshake import member_name

log = get_logger("huton.node")

EVENTS_MAX: Final = 50
"""The maximum number of events in the event log. When the log is full, the oldest event is dropped."""

OUTAGE_MIN_NS: Final = 2_000_000_000
"""A peer must be disconnected for this long to count as an outage, because brief disconnections are common."""

ROLE_DESCRIPTIONS: Final = {
    MemberRole.LEARNER: "is a learner (non-voting)",
    MemberRole.JOINING: "joined and will vote once it has caught up",
    MemberRole.LEAVING: "is being removed",
}
"""Maps each non-voting role to the text that the event log shows when a member gets that role."""

DECISION_DESCRIPTIONS: Final = {
    DecisionKind.PROMOTE: "promoted {member}, because the cluster had too few voters",
    DecisionKind.REPLACE_SILENT: "gave {member} the vote of {replaces}, which was silent",
    DecisionKind.REPLACE_STOPPING: "gave {member} the vote of {replaces}, which was stopping",
    DecisionKind.REMOVE_SILENT: "removed the learner {member}, which was silent for too long",
    DecisionKind.REMOVE_FOR_SPACE: "removed the silent learner {member} to leave space for new members",
}


def describe_decision(decision: Decision) -> str:
    """Describe what autopilot did, in a sentence without a subject or a full stop."""
    replaces = decision.replaces and member_name(decision.replaces)
    text = DECISION_DESCRIPTIONS[decision.kind]
    if not decision.member:
        text = "made {replaces} a learner, because the cluster had too many voters"
    elif decision.kind is DecisionKind.PROMOTE and replaces:
        text = "gave {member} the vote of {replaces}, which was out of disk space"
    return text.format(member=member_name(decision.member), replaces=replaces)


@attrs.frozen
class ClusterEvent:
    """One entry of the event log.

    Attributes:
        at: nanoseconds since the Unix epoch, by this node's clock.
        text: a sentence without a full stop.
    """

    at: int
    text: str


class EventLog:
    """The cluster events that a node has observed since it started.

    Args:
        clock: provides the timestamps.

    Attributes:
        elections: the number of completed elections observed.
        decisions: the number of autopilot's decisions observed.
        differences: how often another member's state was found to differ from this member's.
        unreachable_since: when each unreachable member was lost, in nanoseconds since the Unix epoch.
    """

    def __init__(self, clock: Clock) -> None:
        self.elections = 0
        self.decisions = 0
        self.differences = 0
        self.unreachable_since: Final[dict[NodeId, int]] = {}
        self._clock = clock
        self._events: deque[ClusterEvent] = deque(maxlen=EVENTS_MAX)
        self._last_leader_term = 0
        self._leader: NodeId | None = None
        self._members: dict[NodeId, MemberRole] = {}
        self._decisions: tuple[Decision, ...] = ()
        self._is_leader = False

    def events(self) -> list[ClusterEvent]:
        """Return the events, oldest first."""
        latest = self._clock.utc() - OUTAGE_MIN_NS
        outages = [
            ClusterEvent(since, f"{member_name(peer)} became unreachable")
            for peer, since in self.unreachable_since.items()
            if since <= latest
        ]
        return sorted([*self._events, *outages], key=lambda event: event.at)

    def _record(self, text: str) -> None:
        self._events.append(ClusterEvent(self._clock.utc(), text))

    def on_role_changed(self, effect: RoleChanged) -> None:
        """Record a change of leader."""
        if effect.leader is not None and effect.term > self._last_leader_term:
            self._last_leader_term = effect.term
            self.elections += 1
            self._record(f"{member_name(effect.leader)} became leader in term {effect.term}")
        elif effect.leader is None and self._leader is not None:
            self._record(f"{member_name(self._leader)} is no longer the leader")
        self._leader, self._is_leader = effect.leader, effect.role is LEADER

    def on_configuration_changed(self, configuration: Configuration) -> None:
        """Record membership changes. The first configuration after startup produces no events."""
        members = {member.id: member.part for member in configuration.members}
        previous, self._members = self._members, members
        known, self._decisions = self._decisions, configuration.decisions
        if not previous:
            return
        for decision in configuration.decisions:
            if decision not in known:
                self.decisions += 1
                if self._is_leader:
                    log.info("autopilot %s", describe_decision(decision))
        for node, role in members.items():
            before = previous.get(node)
            if before is None or ROLE_DESCRIPTIONS.get(role) != ROLE_DESCRIPTIONS.get(before):
                self._record(f"{member_name(node)} {ROLE_DESCRIPTIONS.get(role, 'is a voting member')}")
        for node in previous:
            if node not in members:
                self.unreachable_since.pop(node, None)
                self._record(f"{member_name(node)} is no longer a member")

    def on_states_differ(self, effect: StatesDiffer) -> None:
        """Record and log that other members have different states."""
        self.differences += 1
        names = ", ".join(map(member_name, effect.members))
        text = f"the state of this member differs from that of {names} at index {effect.index}"
        if effect.is_outvoted:
            text += ", and a majority of the voters agrees on another state"
        log.error("%s", text)
        self._record(text)

    def on_dispute_changed(self, effect: DisputeChanged) -> None:
        """Record and log that a dispute has begun, has outlived a restart, or has ended."""
        if effect.rivals:
            names = ", ".join(map(member_name, effect.rivals))
            text = f"the state of this member is disputed by {names}"
            log.error("%s. It withholds snapshots until a majority or an operator decides: run huton verify", text)
        else:
            text = "the state of this member is no longer disputed"
            log.warning("%s", text)
        self._record(text)

    def on_peer_unreachable(self, peer: NodeId) -> None:
        """Record that the connection to *peer* was lost."""
        if peer in self._members:
            self.unreachable_since.setdefault(peer, self._clock.utc())

    def on_peer_reachable(self, peer: NodeId) -> None:
        """Record that *peer* is reachable."""
        since = self.unreachable_since.pop(peer, None)
        if since is not None and (outage_ns := self._clock.utc() - since) >= OUTAGE_MIN_NS:
            self._record(f"{member_name(peer)} is reachable again after {outage_ns / 1e9:,.0f} seconds")
