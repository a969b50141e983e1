"""Raise the cluster's data version, the format of its log and state, at most to the newest that all members can read.

The version never decreases. Each follower's replies tell the leader which version that follower can read. During a
rolling upgrade the cluster keeps serving. Afterwards the leader raises the version by itself as far as its
configuration says, and further on request.
"""

from __future__ import annotations

import attrs

from huton.core.raft.effects import ChangeFinished, FailureReason
from huton.core.raft.events import ChangeMembers
from huton.core.raft.membership import append_configuration, handle_change_members, is_change_in_progress
from huton.core.raft.quorum import vote_result
from huton.core.raft.state import RaftState


def maybe_upgrade_data_version(state: RaftState) -> None:
    """Leader: append an entry that raises the data version, if a newer one is due and all members can read it."""
    configuration, due = state.configuration, state.config.due_version
    wanted = state.config.data_version if due is None else due
    if configuration.version >= wanted or state.disk_full or is_change_in_progress(state):
        return
    version = min(wanted, _readable_version(state))
    if version > configuration.version:
        append_configuration(state, attrs.evolve(configuration, version=version))


def handle_change(state: RaftState, now: int, event: ChangeMembers) -> None:
    """Leader: change the members, or raise the data version to the one that *event* asks for."""
    configuration = state.configuration
    if not event.data_version:
        handle_change_members(state, now, event)
    elif is_change_in_progress(state):
        state.effects.append(ChangeFinished(event.id, FailureReason.CHANGE_PENDING))
    elif event.data_version <= configuration.version:
        state.effects.append(ChangeFinished(event.id))
    elif state.disk_full:
        state.effects.append(ChangeFinished(event.id, FailureReason.STORAGE_FULL))
    elif event.data_version > _readable_version(state):
        reason = FailureReason.CHANGE_PENDING if _awaits_first_reply(state) else FailureReason.DATA_VERSION_TOO_OLD
        state.effects.append(ChangeFinished(event.id, reason))
    else:
        append_configuration(state, attrs.evolve(configuration, version=event.data_version))
        state.change_request = event.id


def _readable_version(state: RaftState) -> int:
    """Return the newest data version that all members are known to read, or 0.

    The leader does not wait for a member that has been silent for ``absent_ns``. That member must be upgraded before it
    returns, or it is refused. Nor does the leader wait for any member to confirm ``data_version_min``.
    """
    readable = state.config.data_version
    present = {state.id: True}
    for peer, progress in state.progress.items():
        if state.cluster_time - progress.last_contact_at < state.config.absent_ns:
            present[peer] = True
            readable = min(readable, max(progress.data_version, state.config.data_version_min))
    return readable if vote_result(state.quorums, present) is True else 0


def _awaits_first_reply(state: RaftState) -> bool:
    """Return whether a follower has yet to report its version, and is not overdue."""
    return any(
        not progress.data_version and state.cluster_time - progress.last_contact_at < state.config.election_timeout_ns
        for progress in state.progress.values()
    )
