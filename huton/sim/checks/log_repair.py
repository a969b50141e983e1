"""Check that a follower replaces every log entry that conflicts with the leader's entries or snapshot."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.effects import DropSnapshot, Persist
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import AppendEntries
from huton.core.raft.state import RaftState
from huton.core.replica import Receive
from huton.sim.base_check import Check
from huton.sim.run_state import ObservedRaftState

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


class ConflictingEntriesTruncated(Check):
    """A follower deletes an entry that conflicts with the leader's log, and all later entries."""

    name = "tail-replaced"
    source = "Raft paper, Figure 2, AppendEntries RPC, receiver 3"

    def on_truncate(self, member: SimMember, state: RaftState, previous: ObservedRaftState, persist: Persist) -> None:
        event = self.run_state.event
        if isinstance(event, Receive) and isinstance(event.message, AppendEntries):
            last = event.message.prev_log_index + len(event.message.entries)
            if state.log.last_index > last:
                raise self.violation(
                    f"{member.name} replaces entry {persist.truncate_from}, but keeps its old entries after {last}"
                )


class SnapshotReplacesLog(Check):
    """A snapshot replaces a follower's whole log, unless the log already contains the snapshot's last entry."""

    name = "snapshot-taken"
    source = "Raft paper, Figure 13, receiver 6 and 7"
    event_types = (SnapshotReceived,)

    def on_event(self, member: SimMember, state: RaftState, event: SnapshotReceived) -> None:
        snapshot, log = event.snapshot, state.log
        # The same snapshot can arrive again while it is being restored.
        installs = state.restoring is snapshot and DropSnapshot not in [type(each) for each in self.run_state.effects]
        if installs and log.last_index != snapshot.index:
            raise self.violation(
                f"{member.name} installs the snapshot at entry {snapshot.index}, but keeps its log up to "
                f"{log.last_index}: the snapshot must replace the whole log"
            )
        # The log may continue past that entry, and a leader may rely on the later entries.
        if installs and member.disk.idle and member.storage.durable_term_at(snapshot.index) == snapshot.term:
            raise self.violation(
                f"{member.name} installs the snapshot at entry {snapshot.index}, although its log has that entry "
                "and must therefore be kept"
            )
        needless = any(isinstance(effect, DropSnapshot) and effect.redundant for effect in self.run_state.effects)
        if needless and log.term_at(snapshot.index) not in (None, snapshot.term):
            raise self.violation(
                f"{member.name} discards the snapshot at entry {snapshot.index}, although its own entry there differs"
            )
