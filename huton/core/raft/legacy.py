"""Fast failover in a mixed-version cluster, where the election needs the vote of a member that runs an older version.

A member that runs an older version rejects all pre-votes for a whole election timeout after its last contact with the
leader. A rejection during that time says nothing about how the member would vote, so the candidate counts it as a
grant. The older member would also ignore an ordinary vote request, so the candidate marks its request as part of a
leadership transfer. If the older member has the longer log, it denies the vote, and the candidate asks that member to
campaign instead.

The rules for granting votes are unchanged. The cost is one unnecessary election if a single newer member loses contact
with the leader without seeing a broken connection.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft.leader_transfer import LEADER_TRANSFER_SINCE
from huton.core.raft.messages import PreVoteReply, TimeoutNow
from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId

FAST_FAILOVER_SINCE: Final = 5
"""The data version (format of log and state) by which a candidate recognizes members with fast failover.

A member that can read this version considers a silent leader failed after ``silence_ns``. Older members wait for a
whole election timeout.
"""


def grant_legacy_pre_vote(state: RaftState, now: int, voter: NodeId, refusal: PreVoteReply) -> bool:
    """Pre-candidate: return whether to count the pre-vote *refusal* from *voter* as a grant.

    An older version refuses all pre-votes for an election timeout after its last contact with the leader, so its
    refusal during that time says nothing about how it would vote.
    """
    if voter == state.suspected_leader:
        state.suspected_leader = None  # The leader is alive.
    if (
        state.suspected_leader is None
        or now - state.leader_contact_at >= state.config.election_timeout_ns
        or refusal.removed_at
    ):
        return False
    if not refusal.data_version < FAST_FAILOVER_SINCE <= state.config.data_version:
        return False
    if state.configuration.version < LEADER_TRANSFER_SINCE:
        return False
    state.legacy_grants.append(voter)
    return True


def yield_to_legacy_voter(state: RaftState, voter: NodeId) -> None:
    """Candidate: ask a *voter* that runs an older version, and has just denied its vote, to campaign itself.

    This only applies if ``grant_legacy_pre_vote`` counted the voter's pre-vote refusal as a grant. The voter may have a
    longer log than this node, and so be able to win. The candidate asks at most one voter, because two campaigns would
    split the vote.
    """
    if voter in state.legacy_grants:
        state.legacy_grants.clear()
        state.send_when_durable(voter, TimeoutNow(term=state.current_term))
