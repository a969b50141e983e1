"""A reference implementation of quorums during membership changes, independent of the Raft core."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from huton.core.raft.types import Configuration, MemberRole, NodeId

VOTER_ROLE_SETS: Final = (
    (MemberRole.VOTER, MemberRole.ENTERING),
    (MemberRole.VOTER, MemberRole.RETIRING, MemberRole.LEAVING),
)
"""A pair of role sets: (roles that vote in the new configuration, roles that vote in the old configuration).

Both sets select the same members, except during a membership change (joint consensus).
"""


def voter_sets(configuration: Configuration) -> list[list[NodeId]]:
    """Return the (new, old) voters of *configuration*. The two sets differ only during a membership change."""
    return [[member.id for member in configuration.members if member.part in roles] for roles in VOTER_ROLE_SETS]


def is_quorum(configuration: Configuration, ids: Container[NodeId]) -> bool:
    """Return whether *ids* contains a majority of both the new and the old voters, as joint consensus requires."""
    for roles in VOTER_ROLE_SETS:
        margin = 0
        for member in configuration.members:
            if member.part in roles:
                margin += 1 if member.id in ids else -1
        if margin <= 0:
            return False
    return True
