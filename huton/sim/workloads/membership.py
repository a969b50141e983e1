"""The membership workload: simulated operators change the membership and transfer leadership at random.

The operators run concurrently, and add, remove and replace members. Their requests may be refused or invalid, but must
never cause harm. When the faults end, the operators stop, or each makes one final valid request that must succeed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.core.raft.effects import ChangeFinished
from huton.core.raft.events import ChangeMembers, TransferLeadership
from huton.core.raft.types import Configuration, Member, MemberRole, NodeId
from huton.sim.liveness import format_pending_work
from huton.sim.rng import UINT32_RANGE
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import RequestOutcome, SimMember


THINK_NS: Final = 250_000_000

RETRY_NS: Final = 50_000_000
"""The delay before a refused request is retried."""

ADMIN_GRACE_NS: Final = 2_000_000_000
"""The extra time that an operator's request gets beyond the request timeout, so that a joining node can catch up."""

ADMIN_ACTIONS: Final = (
    "add",
    "add",
    "add",
    "replace",
    "replace",
    "remove",
    "exchange",
    "exchange",
    "learn",
    "vote",
    "hand over",
)
"""The actions from which a simulated operator picks at random.

Adding a member is listed most often, so that a cluster that loses members gains new ones.
"""


class OperatorClient:
    """An operator that makes random membership changes and leadership transfers.

    Attributes:
        name: o1, o2, ...
        open: the number of unanswered requests.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self._world = world
        self.name = f"o{number}"
        self._count = 0
        self._final_request_scheduled = False
        self.open = 0
        self._schedule_next()
        if world.script.is_scripted and world.options.last_orders:
            # The final request is never scripted, because it depends on the membership at that time.
            world.call_at(world.options.heal_at_ns + 1, self._schedule_final_request)

    def _schedule_next(self) -> None:
        if self._world.script.is_scripted:
            return
        self._count += 1
        numbers = self._world.rng.numbers("operator", self.name, self._count)
        self._world.call_later(THINK_NS * numbers[0] // UINT32_RANGE + 1, lambda: self._start_next(numbers))

    def _start_next(self, numbers: tuple[int, ...]) -> None:
        world = self._world
        if world.healed:
            if world.options.last_orders and not self._final_request_scheduled:
                self._schedule_final_request()
            return
        # Send 3 out of 4 requests to the leader.
        target = world.leader() if numbers[1] % 4 else world.members[world.all_names[numbers[1] % len(world.all_names)]]
        if target is None or target.replica is None:
            self._schedule_next()
            return
        self._send_request(target, numbers)

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*, as scripted in the run's schedule; see ``ScriptedClient.perform``."""
        self._count = number
        self._send_request(member, self._world.rng.numbers(draw_key, self.name, number))

    def _send_request(self, target: SimMember, numbers: tuple[int, ...]) -> None:
        """Choose a random action, and send the request to *target*."""
        world = self._world
        assert target.replica is not None
        world.script.record_call(self.name, "operator", self._count, target)
        id = target.new_request(self._on_done)
        self.open += 1
        actions = ADMIN_ACTIONS + 3 * ("hand over",) if world.options.careless else ADMIN_ACTIONS
        action = actions[numbers[2] % len(actions)]
        if action == "hand over":
            to = None if numbers[3] % 2 else world.ids[world.all_names[numbers[4] % len(world.all_names)]]
            target.receive(TransferLeadership(id, to), "operators")
            return
        put, remove = self._choose_change(target.replica.raft.state.configuration, action, numbers[3:])
        target.receive(ChangeMembers(id, put, remove), "operators")

    def _choose_change(
        self, configuration: Configuration, action: str, numbers: tuple[int, ...]
    ) -> tuple[tuple[Member, ...], tuple[NodeId, ...]]:
        """Return the members to add or update in *configuration*, and the ids to remove."""
        world = self._world
        members = [member.id for member in configuration.members]
        lost = [id for id in members if world.members[world.names[id]].lost_reason]
        free = [id for name, id in world.ids.items() if id not in members and not world.members[name].lost_reason]
        first, second = members[numbers[0] % len(members)], members[numbers[1] % len(members)]
        up = [id for id in members if world.members[world.names[id]].replica is not None]
        if world.options.careless and len(up) < len(members) and numbers[4] % 4:
            leader = world.leader()
            return (), tuple(id for id in up if leader is None or world.ids[leader.name] != id)
        new = (
            [
                self._make_member(
                    free[numbers[2] % len(free)], MemberRole.JOINING if numbers[3] % 4 else MemberRole.LEARNER
                )
            ]
            if free
            else []
        )
        if action == "add":
            return tuple(new), ()
        if action == "replace":
            return tuple(new), (lost[0] if lost else first,)
        if action == "remove":
            return (), (lost[0] if lost else first,)
        if action == "exchange":
            learners = [
                self._make_member(member.id, MemberRole.VOTER) for member in configuration.members if member.part > 3
            ]
            return tuple(member for member in learners if member.id not in (first, second)), tuple(
                {first: 1, second: 1}
            )
        return (self._make_member(first, MemberRole.LEARNER if action == "learn" else MemberRole.VOTER),), ()

    # ------------------------------------------------------------------ after healing

    def _schedule_final_request(self) -> None:
        world, self._final_request_scheduled = self._world, True
        world.call_later(max(0, world.healed_at + world.options.grace_ns // 2 - world.now), self._start_final_request)

    def _start_final_request(self) -> None:
        """Start the operator's last request, after the faults have ended, and retry the request until it succeeds.

        The request adds a fault-free node that is not yet a member. If there is no such node, it transfers leadership.
        """
        world = self._world
        if world.quorum_lost:
            return
        members = world.checks.run_state.possible_configurations()[0].members
        healthy = [world.ids[name] for name in world.healthy_quorum]
        free = [id for id in healthy if id not in [member.id for member in members]]
        if free or self._can_transfer_leadership():
            self.open += 1
            self._retry_until_done(
                free[0] if free else None, world.now + world.options.request_timeout_ns + ADMIN_GRACE_NS
            )

    def _retry_until_done(self, joining_id: NodeId | None, deadline: int) -> None:
        world, leader = self._world, self._world.leader()

        def retry() -> None:
            if world.now > deadline and leader is not None and leader.name not in world.healthy_quorum:
                # A permanently faulty leader can serve clients, but its fault may block this request.
                self.open -= 1
                return
            if world.now > deadline:
                what = "transfer leadership" if joining_id is None else f"add {world.names[joining_id]}"
                raise Violation(
                    "orders", f"the request to {what} did not complete in time; {format_pending_work(world)}"
                )
            world.call_later(RETRY_NS, lambda: self._retry_until_done(joining_id, deadline))

        def on_done(outcome: RequestOutcome) -> None:
            # A transfer is done once it succeeds. For an addition, the retry checks whether the node is a voter.
            if isinstance(outcome, ChangeFinished) and outcome.reason is None and joining_id is None:
                self.open -= 1
            else:
                retry()

        if self._is_voter(joining_id) if joining_id is not None else not self._can_transfer_leadership():
            # The node is a voter, or a concurrent change has left no transfer target.
            self.open -= 1
        elif leader is None or leader.name not in world.healthy_quorum:
            retry()
        elif joining_id is None:
            leader.receive(TransferLeadership(leader.new_request(on_done), None), "operators")
        else:
            leader.receive(
                ChangeMembers(leader.new_request(on_done), (self._make_member(joining_id, MemberRole.JOINING),), ()),
                "operators",
            )

    def _can_transfer_leadership(self) -> bool:
        """Return whether at least two voters are free of faults, so that a leadership transfer has a target."""
        return sum(self._is_voter(self._world.ids[name]) for name in self._world.healthy_quorum) > 1

    def _is_voter(self, id: NodeId) -> bool:
        members = self._world.checks.run_state.possible_configurations()[0].members
        return any(member.id == id and member.part is MemberRole.VOTER for member in members)

    def _make_member(self, id: NodeId, role: MemberRole) -> Member:
        world = self._world
        return Member(id, world.links.address(world.members[world.names[id]]), role)

    def _on_done(self, outcome: RequestOutcome) -> None:
        self.open -= 1
        self._schedule_next()
