"""Faults that send an admin request to the leader at a chosen moment.

Simulated operators act at random times, and so rarely hit a short window such as a joint configuration. These faults
can be triggered by the event that opens the window. The leader may refuse the request.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from huton.core.raft.events import ChangeMembers, TransferLeadership
from huton.core.raft.types import DATA_VERSION, Member, MemberRole
from huton.sim.checks.versions import DataVersionReadable
from huton.sim.fault_kinds import Fault

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


NEXT_ROLES: Final[dict[MemberRole | None, tuple[MemberRole | None, ...]]] = {
    None: (MemberRole.JOINING, MemberRole.JOINING, MemberRole.LEARNER, MemberRole.LEARNER, MemberRole.VOTER, None),
    MemberRole.JOINING: (MemberRole.VOTER, None),
    MemberRole.LEARNER: (MemberRole.VOTER, MemberRole.VOTER, MemberRole.VOTER, None),
    MemberRole.VOTER: (MemberRole.LEARNER, MemberRole.LEARNER, None),
}
"""The roles from which a node's next role is drawn, by its current role. None stands for a non-member."""


def hand_over(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Ask the leader to transfer leadership to *member*. If *member* is the leader, it usually picks the target."""
    leader = world.leader()
    if leader is None:
        return False
    picks = member is leader and world.rng.chance(0.8, "hand over", fault.id)
    request = TransferLeadership(leader.new_request(lambda outcome: None), None if picks else world.ids[member.name])
    leader.receive(request, "operators")
    return True


def raise_version(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Ask *member* to raise the held data version to any of the later ones."""
    check = world.checks.find(DataVersionReadable)
    if check is None or member.replica is None or not world.options.holds_version:
        return False
    version = world.rng.between(
        min(world.options.data_version + 1, DATA_VERSION), DATA_VERSION, "raise version", fault.id
    )
    check.requested.append(version)
    id = member.new_request(partial(check.on_request_ended, member, version))
    member.receive(ChangeMembers(id, data_version=version), "operators")
    return True


def reconfigure(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Ask the leader to change the role of *member*, and that of each other node with the probability ``amount``."""
    leader = world.leader()
    # Clients and checks expect membership changes only in runs with operators.
    if leader is None or leader.replica is None or not world.options.operators:
        return False
    roles = {item.id: item.part for item in leader.replica.raft.state.configuration.members}
    put, remove = [], []
    for node in world.members.values():
        id = world.ids[node.name]
        if node is member or world.rng.chance(fault.amount, "reconfigure", fault.id, node.name):
            # The roles of a joint configuration are not listed, because the leader refuses any change of it.
            choices = NEXT_ROLES.get(roles.get(id), (None,))
            role = None if node.lost_reason else world.rng.choice(choices, "role", fault.id, node.name)
            if role is None:
                remove.append(id)
            else:
                put.append(Member(id, world.links.address(node), role))
    leader.receive(ChangeMembers(leader.new_request(lambda outcome: None), tuple(put), tuple(remove)), "operators")
    return True
