"""The rules for when a member counts as in contact with its cluster, and for when its watchers are woken."""

from __future__ import annotations

from typing import Final

from huton.raft.cluster_clock import NEVER
from huton.raft.events import PeerRestarted, PeerUnreachable, SnapshotReceived, Timeout
from huton.raft.messages import AppendEntries
from huton.raft.types import LEADER
from huton.replica import Replica
from huton.replica.contact import TIMEOUT_NS_MIN
from huton.replica.watchers import COALESCE_NS, COALESCE_THRESHOLD_NS, Watchers
from huton.sim.observation.raft_copies import RaftStep
from huton.sim.reference_quorum import is_quorum
from huton.sim.violation import require
from huton.sim.workloads.kv import BUCKET

__all__ = ["ContactRules", "WakeupRules"]


class ContactRules:
    """Follows one process. A run is rarely long enough to lose contact, so the rules check when that would happen."""

    def __init__(self, replica: Replica) -> None:
        self._contact: Final = replica.contact
        self._contact_at: int | None = None
        self._behind: tuple[int, int] | None = None

    def check(self, step: RaftStep) -> None:
        """Raise ``BrokenStepRule`` if *step* breaks a rule."""
        state, now, cause, contact = step.state, step.now, step.cause, self._contact
        if type(step.input) is AppendEntries and step.input.term == state.current_term:
            if step.input.leader_commit <= state.commit_index:
                self._behind = None
            elif self._behind is None or self._behind[0] != state.commit_index:
                self._behind = state.commit_index, now
        silence_ns, before = contact.silence_ns(now), self._contact_at
        if silence_ns is None:
            require(
                before is None and state.role is not LEADER and type(cause) is not AppendEntries,
                "a leader or its message gives contact",
            )
            return
        contact_at = self._contact_at = now - silence_ns
        if state.role is LEADER and not state.other_voters:
            require(not silence_ns, "a sole voter is always in contact")
            self._contact_at = None
        elif type(cause) in (AppendEntries, SnapshotReceived):
            require(not silence_ns, "a message from the leader is contact")
        elif before is not None:
            is_passive = LEADER not in (step.old.role, state.role) and type(cause) not in (
                PeerUnreachable,
                PeerRestarted,
            )
            require(contact_at == before if is_passive else contact_at >= before, "contact changes only for a cause")
            if type(cause) is Timeout and step.keeps_leading and step.old.clock_offset == step.new.clock_offset:
                _check_leader(step, state.cluster_time - silence_ns, has_advanced=contact_at > before)
        if type(cause) in (AppendEntries, Timeout) and state.role is not LEADER:
            is_stuck = self._behind is not None and self._behind[0] == state.commit_index
            ends_at = min(contact_at, self._behind[1] if self._behind and is_stuck else now) + contact.timeout_ns
            require(contact.timeout_ns >= TIMEOUT_NS_MIN, "an election must not interrupt contact")
            require(contact.is_in_contact(ends_at - 1), "contact must last for its whole timeout")
            require(not contact.is_in_contact(ends_at), "a member that is cut off or stuck must lose contact")


def _check_leader(step: RaftStep, contact_at: int, *, has_advanced: bool) -> None:
    def has_quorum_since(time: int) -> bool:
        replied = [peer for peer, each in step.old.followers.items() if each.last_contact_at >= time]
        return is_quorum(step.old.configuration, [step.state.id, *replied])

    require(not has_quorum_since(contact_at + 1), "the replies of a quorum are contact")
    require(not has_advanced or has_quorum_since(contact_at), "a leader's contact needs the replies of a quorum")


class WakeupRules:
    """Watches one process's changes with two watchers that read at once. Clients poll, which hides a lost wake-up.

    These watchers have their own ``Watchers``, so they do not affect the run.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica: Final = replica
        self._interval_ns: Final = replica.config.progress_notify_interval_ns
        self._watchers: Final = Watchers(replica.history, lambda: replica.revision, self._interval_ns, replica.contact)
        self._idle: Final = self._watchers.add(b"no bucket", b"")
        self._busy: Final = self._watchers.add(BUCKET, b"")
        self._period_ends_at = self._read_at = self._sleeps_until = 0
        self._told_revision = replica.revision

    def check(self, now: int) -> None:
        """Dispatch the changes of a step, and raise ``BrokenStepRule`` unless exactly the right watchers are woken."""
        watchers, idle, replica = self._watchers, self._idle, self._replica
        was_in_contact = watchers.in_contact
        watchers.dispatch(now)
        if not was_in_contact or not watchers.in_contact:
            require(watchers.in_contact == replica.contact.is_in_contact(now), "watchers must know of contact")
        is_cut_off = was_in_contact and not watchers.in_contact
        require(idle.consume_wakeup() == (is_cut_off or idle.compacted or idle.progress_due), "a wake-up needs news")
        if now < self._period_ends_at:
            require(not idle.progress_due, "an idle watcher must get one notification in each interval")
        else:
            if self._period_ends_at:
                require(idle.progress_due or self._told_revision == replica.revision, "an idle watcher must advance")
                self._told_revision = replica.revision
            self._period_ends_at = now + self._interval_ns
            self._check_resuming()
        idle.reset()
        self._check_busy_watcher(now)
        if not self._sleeps_until:
            deadline = watchers.deadline()
            require(
                (deadline is not None) == watchers.in_contact and now < (deadline or NEVER), "contact needs a timer"
            )

    def _check_resuming(self) -> None:
        first, last = self._replica.history.compacted_revision, self._replica.revision
        for since in (first - 1, first, last, last + 1):
            watcher = self._watchers.add(BUCKET, b"", since)
            require(
                watcher.compacted != (since in range(first, last + 1)), "a watch resumes exactly within the history"
            )
            require(not watcher.has_more or since < last, "a watch that resumes at the end has no changes")
            self._watchers.remove(watcher)

    def _check_busy_watcher(self, now: int) -> None:
        busy = self._busy
        is_woken = busy.consume_wakeup()
        if now < self._sleeps_until:
            require(not is_woken, "a busy watcher must get several changes with one wake-up")
            return
        self._sleeps_until = 0
        require(is_woken or not (busy.has_more or busy.compacted), "a change must wake its watcher")
        if is_woken:
            busy.reset()
            self._watchers.coalesce_if_busy(busy)
            if now < self._read_at + COALESCE_THRESHOLD_NS:
                self._sleeps_until = now + COALESCE_NS
            self._read_at = now
