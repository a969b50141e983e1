"""Protect committed entries from a member that runs on an old copy of its disk.

Raft assumes that a member keeps every entry that it has acknowledged. An old copy does not, and can help to elect a
leader that lacks committed entries. There are two defences:

- If the driver knows that the disk is a copy, the member is *unconfirmed* until it wins an election or completes a
  linearizable read. Meanwhile its vote counts only if all voters agree. Such an election is still a Raft election.
- Every member remembers an entry that it has applied, its *commit mark*. It stops rather than follow a leader whose log
  contradicts that entry.

The first defence assumes that candidates and deposed leaders have stepped down when the copy starts, and that no
majority is unconfirmed at once. ``specs/Copies.tla`` shows what can happen otherwise.
"""

from __future__ import annotations

from huton.core.raft.events import CaughtUp
from huton.core.raft.messages import AppendEntries
from huton.core.raft.quorum import vote_result
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, NodeId, Role, Snapshot
from huton.errors import SafetyViolation


def record_vote(state: RaftState, voter: NodeId, *, granted: bool, unconfirmed: bool) -> None:
    """Record the reply of *voter* to this node's pre-vote or vote request."""
    state.votes[voter] = granted
    if unconfirmed and voter not in state.unconfirmed_voters:
        state.unconfirmed_voters.append(voter)


def unconfirmed_voters(state: RaftState) -> list[NodeId]:
    """Return the members that this node knows to be unconfirmed, which may include itself."""
    return [state.id, *state.unconfirmed_voters] if state.is_unconfirmed else state.unconfirmed_voters


def election_result(state: RaftState) -> bool | None:
    """Like ``vote_result``, but a win needs a majority of confirmed voters, or all voters, in each set of voters."""
    result = vote_result(state.quorums, state.votes)
    if result is not True:
        return result
    unconfirmed = unconfirmed_voters(state)
    confirmed = {voter: granted for voter, granted in state.votes.items() if voter not in unconfirmed}
    for voters in state.quorums:
        if not (vote_result((voters,), confirmed) or all(state.votes.get(voter) for voter in voters)):
            return None
    return True


def confirm_if_caught_up(state: RaftState, event: CaughtUp) -> None:
    """Confirm this member if it has completed a linearizable read. After a timeout, its leader's next message retries.

    The read began after this process started, so the member has stored and applied every entry that was committed
    before. The leader's commit index would not suffice: the former process may have committed more with the leader
    alone (``huton.core.raft.follower_commit``), which only the read index covers.
    """
    if event.in_time and state.role is Role.FOLLOWER:  # An election counts this member's vote in one way throughout.
        state.is_unconfirmed = False


def check_entries(state: RaftState, message: AppendEntries) -> None:
    """Check that the leader's entries do not conflict with any entry that this node knows to be committed.

    Raft's Leader Completeness property rules out such a conflict. A member that has lost its vote can also elect a
    second leader for a term, whose entries differ from the first leader's in their stamps.

    Raises:
        SafetyViolation: there is a conflict.
    """
    marked, _, marked_stamp = state.commit_mark
    overlap = message.entries[: max(state.commit_index, marked) - message.prev_log_index]
    for index, entry in enumerate(overlap, start=message.prev_log_index + 1):
        term = state.log.term_at(Index(index))
        if term not in (None, entry.term):
            raise _conflict(f"committed entry {index} has term {term}, but the leader's entry has term {entry.term}")
        if (index < marked and entry.stamp > marked_stamp) or (index == marked and entry.stamp != marked_stamp):
            raise _conflict(f"committed entry {index} differs from the leader's entry of the same term")


def check_snapshot(state: RaftState, snapshot: Snapshot) -> None:
    """Check that the log may be replaced with *snapshot*, whose last entry it lacks.

    Raises:
        SafetyViolation: another entry is committed at that index.
    """
    if snapshot.index <= state.commit_mark[0]:
        raise _conflict(f"committed entry {snapshot.index} differs from the last entry of the leader's snapshot")


def _conflict(problem: str) -> SafetyViolation:
    return SafetyViolation(
        f"{problem}. Another member may have started from an old copy of its disk. This member has stopped, and its "
        "data directory may hold the only copy of acknowledged writes: keep it, and see docs/operate/backup.md"
    )
