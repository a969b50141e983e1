"""Commit an entry in one step if the leader is the only member, and has nothing else in progress.

The driver makes the entry durable first, and tells the core afterwards. The result is the state that ``Propose``,
``Persisted`` and ``Applied`` would produce. If the driver does not write the entry, there is nothing to undo.
"""

from __future__ import annotations

from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, Entry


def is_idle_sole_member(state: RaftState) -> bool:
    """Return whether this member leads without peers, has applied its whole log, and has an idle disk with space.

    The log ends with an entry of this term, because a leader starts with a no-op. With that entry applied, no proposal,
    read or membership change waits for a commit.
    """
    return (
        not state.progress
        and state.role is LEADER
        and state.applied == state.log.last_index
        and state.durability.durable_seq == state.durability.seq
        and not state.disk_full
    )


def commit_durable(state: RaftState, entry: Entry) -> None:
    """Append *entry*, which is already durable. The only member is a quorum, so this also commits it."""
    log = state.log
    log.append((entry,))
    state.durability.index = state.commit_index = state.applying_index = log.last_index
