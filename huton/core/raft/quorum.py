"""Majority decisions, as pure functions.

The functions take one set of voters, or two in a joint configuration, where each set needs its own majority.

Source: Raft paper §5.2 (votes), Figure 2 "Rules for Servers, Leaders" (commitment), §6 (two sets).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from huton.core.raft.types import NodeId


def majority(voters: Collection[NodeId]) -> int:
    """Return the size of a majority of *voters*."""
    return len(voters) // 2 + 1


def acknowledged_by_majority[Number: int](
    quorums: Sequence[Collection[NodeId]], acknowledged: Mapping[NodeId, Number], default: Number
) -> Number:
    """Return the highest number that a majority of each of the *quorums* has acknowledged.

    Used for rounds of leadership confirmation and for match indexes. For the latter the result is only a *candidate*
    for the commit index: the caller still checks that its entry is from the current term.

    Args:
        quorums: sets of voters; at least one, and none empty.
        acknowledged: the highest number that each voter has acknowledged, which implies all lower ones.
        default: the number for a voter that is missing from *acknowledged*.

    Source: Raft paper, Figure 2, "Rules for Servers, Leaders"; thesis §3.6.2 and §6.4.
    """
    if len(quorums) > 1:
        return min(acknowledged_by_majority((voters,), acknowledged, default) for voters in quorums)
    voters = quorums[0]
    ascending = sorted([acknowledged.get(voter, default) for voter in voters])
    return ascending[len(ascending) - majority(voters)]


def vote_result(quorums: Sequence[Collection[NodeId]], votes: Mapping[NodeId, bool]) -> bool | None:
    """Return True if the election is won, False if it can no longer be won, and None if it is still undecided.

    To win, the candidate needs the votes of a majority in each of the *quorums*.

    Args:
        quorums: sets of voters; at least one, and none empty.
        votes: each node's reply; replies from non-voters are ignored.

    Source: Raft paper §5.2.
    """
    if len(quorums) > 1:
        results = [vote_result((voters,), votes) for voters in quorums]
        return False if False in results else None if None in results else True
    voters = quorums[0]
    needed = majority(voters)
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    if granted >= needed:
        return True
    if refused > len(voters) - needed:
        return False
    return None
