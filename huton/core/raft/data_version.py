"""Raise the cluster's data version, the format of its log and state, to the newest that all members can read.

The version never decreases. Each follower's replies tell the leader which version that follower can read. During a
rolling upgrade the cluster keeps serving, and the version rises after the last member has been upgraded.
"""

from __future__ import annotations

import attrs

from huton.core.raft.membership import append_configuration, is_change_in_progress
from huton.core.raft.quorum import vote_result
from huton.core.raft.state import RaftState


def maybe_upgrade_data_version(state: RaftState) -> None:
    """Leader: append an entry that raises the data version (the storage format), if all members can read a newer one.

    The leader does not wait for a member that has been silent for ``absent_ns``. That member must be upgraded before it
    returns, or it is refused.
    """
    configuration = state.configuration
    if configuration.version >= state.config.data_version or state.disk_full or is_change_in_progress(state):
        return
    readable = state.config.data_version
    present = {state.id: True}
    for peer, progress in state.progress.items():
        if state.cluster_time - progress.last_contact_at < state.config.absent_ns:
            present[peer] = True
            readable = min(readable, progress.data_version)
    if readable > configuration.version and vote_result(state.quorums, present) is True:
        append_configuration(state, attrs.evolve(configuration, version=readable))
