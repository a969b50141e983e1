"""The Raft core: a handler table, ``step(now, event) -> effects`` and ``deadline()``.

The core is pure and deterministic: it uses no clock, randomness or I/O, so the same events in the same order produce
the same effects. The driver passes time in as ``now`` and randomness as the ``timeouts`` function.

Source: Raft paper (extended version), Figure 2; thesis chapters 3, 6 and 9.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import attr

from huton.core.raft.apply import apply_committed, handle_applied
from huton.core.raft.cluster_clock import GAP_NS_MIN, ClusterClock
from huton.core.raft.copies import confirm_if_caught_up, unconfirmed_voters
from huton.core.raft.data_version import handle_change
from huton.core.raft.disk_full import defer, handle_disk_space_changed
from huton.core.raft.effects import ConfigurationChanged, DropSnapshot, Effect, MessageRefused, RoleChanged
from huton.core.raft.election import (
    campaign,
    count_self_vote,
    handle_pre_vote,
    handle_pre_vote_reply,
    handle_request_vote,
    handle_timeout_now,
    handle_vote_reply,
    observe_term,
    on_leader_unreachable,
    tick_leader,
)
from huton.core.raft.events import (
    Applied,
    CaughtUp,
    ChangeMembers,
    Checkpointed,
    CommitLearned,
    DiskSpaceChanged,
    Event,
    LogRead,
    PeerRestarted,
    PeerUnreachable,
    PersistDeferred,
    Persisted,
    PersistFailed,
    Propose,
    ReadIndex,
    Receive,
    SnapshotReceived,
    SnapshotSent,
    Timeout,
    TransferLeadership,
)
from huton.core.raft.follower import (
    acknowledge_durable,
    fail_duplicate_leader,
    handle_append_entries,
    handle_commit_learned,
    reject_stale_leader,
)
from huton.core.raft.follower_commit import announce_durable_index, commit_with_leader, handle_leader_durable
from huton.core.raft.leader_transfer import handle_transfer_leadership, reject_transfer
from huton.core.raft.log import RaftLog
from huton.core.raft.membership import (
    handle_removal_notice,
    has_caught_up,
    is_change_in_progress,
    is_quorum_full,
    notify_non_members,
    reject_change,
)
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    Stored,
    TimeoutNow,
)
from huton.core.raft.progress import Progress
from huton.core.raft.reads import confirm_read_rounds, read_index, reject_reads
from huton.core.raft.replication import (
    handle_append_reply,
    handle_log_read,
    handle_peer_restarted,
    handle_peer_unreachable,
    handle_propose,
    maybe_commit,
    proposal_capacity_bytes,
    reject_proposals,
    replicate,
)
from huton.core.raft.snapshots import (
    compact,
    finish_restoring,
    handle_checkpointed,
    handle_snapshot,
    handle_snapshot_sent,
)
from huton.core.raft.sole_member import commit_durable, is_idle_sole_member
from huton.core.raft.state import RaftState, new_state
from huton.core.raft.types import (
    CANDIDATE,
    COMMAND,
    LEADER,
    CommitMark,
    Entry,
    EntryKind,
    Index,
    NodeId,
    RaftConfig,
    RaftStatus,
    RecoveredState,
    Role,
    Term,
)
from huton.core.raft.validation import NUMBER_BITS, validate_message, validate_snapshot

__all__ = ["HANDLERS", "Raft"]

Handler = Callable[[RaftState, int, Any], None]


def ignore(state: RaftState, now: int, event: Event) -> None:
    """Ignore an event that does not concern the current role."""


def persisted(state: RaftState, now: int, event: Persisted) -> None:
    """Handle a completed disk write: release the messages, votes and commits that were waiting for that write.

    This handler is the same for all roles.
    """
    state.effects.extend(state.durability.on_persisted(now, event.seq))
    if state.role is CANDIDATE:
        count_self_vote(state, now)
    if state.restoring is not None:
        finish_restoring(state)
    if state.role is LEADER:
        maybe_commit(state)
        if state.durable_subscribers:
            announce_durable_index(state)
        if state.clock.gap_index:
            confirm_read_rounds(state)
    else:
        acknowledge_durable(state)
        if state.leader_durable_index > state.commit_index:
            commit_with_leader(state)
    if state.commit_index > state.applying_index:
        apply_committed(state)


def caught_up(state: RaftState, now: int, event: CaughtUp) -> None:
    """Handle the end of a ``CatchUp``, for which a copied disk and removal notices may be waiting."""
    state.is_catching_up = False
    confirm_if_caught_up(state, event)
    notify_non_members(state, now, event)


def halt(state: RaftState, now: int, event: PersistFailed) -> None:
    """Fail all pending requests and stop permanently, because the disk's contents are unknown after a failed sync.

    Source: rule D6 in docs/internals/disk.md.
    """
    state.become_follower(now, state.current_term, None)
    state.halted = True


# fmt: off
HANDLERS: Final[Mapping[type, tuple[Handler, Handler, Handler, Handler]]] = {
    # event              follower               pre-candidate          candidate              leader
    Timeout:            (campaign,              campaign,              campaign,              tick_leader),
    Propose:            (reject_proposals,      reject_proposals,      reject_proposals,      handle_propose),
    ReadIndex:          (reject_reads,          reject_reads,          reject_reads,          read_index),
    ChangeMembers:      (reject_change,         reject_change,         reject_change,         handle_change),
    TransferLeadership: (reject_transfer,       reject_transfer,       reject_transfer, handle_transfer_leadership),
    Persisted:          (persisted,             persisted,             persisted,             persisted),
    PersistFailed:      (halt,                  halt,                  halt,                  halt),
    PersistDeferred:    (defer,                 defer,                 defer,                 defer),
    DiskSpaceChanged:   (handle_disk_space_changed,) * 4,
    Applied:            (handle_applied,        handle_applied,        handle_applied,        handle_applied),
    CommitLearned:      (handle_commit_learned, ignore,                ignore,                ignore),
    CaughtUp:           (caught_up,             caught_up,             caught_up,             caught_up),
    LogRead:            (handle_log_read,       handle_log_read,       handle_log_read,       handle_log_read),
    Checkpointed:       (handle_checkpointed,   handle_checkpointed,   handle_checkpointed,   handle_checkpointed),
    SnapshotReceived:   (handle_snapshot,       handle_snapshot,       handle_snapshot,       fail_duplicate_leader),
    SnapshotSent:       (ignore,                ignore,                ignore,                handle_snapshot_sent),
    PeerUnreachable:    (on_leader_unreachable, ignore,                ignore,                handle_peer_unreachable),
    PeerRestarted:      (on_leader_unreachable, ignore,                ignore,                handle_peer_restarted),
    # Receive events are dispatched on the message type, after the terms have been compared.
    PreVote:            (handle_pre_vote,       handle_pre_vote,       handle_pre_vote,       handle_pre_vote),
    PreVoteReply:       (handle_removal_notice, handle_pre_vote_reply, handle_removal_notice, ignore),
    RequestVote:        (handle_request_vote,   handle_request_vote,   handle_request_vote,   handle_request_vote),
    RequestVoteReply:   (ignore,                ignore,                handle_vote_reply,     ignore),
    AppendEntries:      (handle_append_entries, handle_append_entries, handle_append_entries, fail_duplicate_leader),
    AppendEntriesReply: (ignore,                ignore,                ignore,                handle_append_reply),
    Stored:             (handle_leader_durable, ignore,                ignore,                ignore),
    TimeoutNow:         (handle_timeout_now,    ignore,                ignore,                ignore),
}
# fmt: on

CLUSTER_TIME_CEILING: Final = (1 << NUMBER_BITS) - 1

ROLE_COLUMN: Final = {Role.FOLLOWER: 0, Role.PRE_CANDIDATE: 1, Role.CANDIDATE: 2, Role.LEADER: 3}


class Raft:
    """The Raft core of one cluster member.

    Args:
        config: the member's id and settings.
        recovered: the state recovered from storage, all of it synced.
        timeouts: returns a randomised election timeout in nanoseconds, at least
            ``config.election_timeout_ns``; the only source of randomness.
        frees_space: returns whether a command frees disk space, and so must be accepted when the disk is full.

    Attributes:
        state: private to ``huton.core.raft``; drivers use the read-only properties instead. Only tests and the
            simulator's white-box checks and recorder may access it.
        clock: relates cluster time to this member's clock. The driver restores it before the first step.
    """

    def __init__(
        self,
        config: RaftConfig,
        recovered: RecoveredState,
        timeouts: Callable[[], int],
        frees_space: Callable[[bytes], bool],
    ) -> None:
        self.state: Final = new_state(config, recovered, timeouts, frees_space)
        self.clock: Final[ClusterClock] = self.state.clock
        self._announced_role: RoleChanged | None = None
        self._configuration = self.state.configuration

    @property
    def config(self) -> RaftConfig:
        """This member's id and settings."""
        return self.state.config

    @property
    def role(self) -> Role:
        """The current role."""
        return self.state.role

    @property
    def current_term(self) -> Term:
        """The latest term that this member has seen."""
        return self.state.current_term

    @property
    def leader(self) -> NodeId | None:
        """The leader of the current term, or None if it is unknown."""
        return self.state.leader

    @property
    def log(self) -> RaftLog:
        """The log and its configurations. Callers must not modify it."""
        return self.state.log

    @property
    def commit_index(self) -> Index:
        """The highest entry known to be committed."""
        return self.state.commit_index

    @property
    def commit_mark(self) -> CommitMark:
        """The value to store for ``RecoveredState.commit_mark``, which needs no sync. Any thread may read it."""
        return self.state.commit_mark

    @property
    def is_unconfirmed(self) -> bool:
        """Whether this member must still start with ``RecoveredState.is_copy``; see ``huton.core.raft.copies``."""
        return self.state.is_unconfirmed

    @property
    def unconfirmed_voters(self) -> tuple[NodeId, ...]:
        """The voters that were unconfirmed in this member's latest campaign, and this member if it is unconfirmed."""
        return tuple(unconfirmed_voters(self.state))

    @property
    def applied(self) -> Index:
        """The highest entry applied to the state machine."""
        return self.state.applied

    @property
    def checkpoint_index(self) -> Index:
        """The highest entry in a durable checkpoint."""
        return self.state.checkpoint_index

    @property
    def cluster_time(self) -> int:
        """The cluster time (the replicated clock), in nanoseconds.

        The leader advances this clock, and followers keep the last value that they received.
        """
        return self.state.cluster_time

    @property
    def counts_downtime(self) -> bool:
        """Whether time passes without a leader."""
        return self.state.counts_downtime

    def offer_data_version(self, version: int, due_version: int) -> None:
        """Change these fields of the ``RaftConfig``. *version* must not be below the cluster's version."""
        self.state.config = attr.evolve(self.state.config, data_version=version, due_version=due_version)

    @property
    def trusted_clock_offset(self) -> int | None:
        """Cluster time minus this member's clock, or None unless that clock alone decides how much time has passed."""
        return self.clock.offset if self.state.keeps_time_alone else None

    @property
    def may_read_alone(self) -> bool:
        """Whether this node can serve a linearizable read from its applied state without asking other members.

        That requires all of the following:

        - This node is the leader, and the only voter in every configuration in its log. No other member can then be
          elected or commit anything.
        - The applied state includes the writes of earlier terms.
        - The applied state includes every entry that a learner may have applied.

        The answer is valid until the next call to ``step``, because adding a voter takes a configuration entry, and
        only ``step`` can send that entry to other members.
        """
        state = self.state
        configurations, applied = state.log.configurations, state.applied
        return (
            configurations.only_voter == state.config.id
            and configurations.newest_index <= applied
            and state.role is LEADER
            and state.log.term_at(applied) == state.current_term
            and state.commit_index <= applied
        )

    def time_after_gap(self, now: int) -> int:
        """Sole voter: return the cluster time after the latest restart or pause, even if it is not applied yet.

        Return 0 if the applied state needs no such correction. Any thread may call this method.
        """
        state, clock = self.state, self.clock
        pause_ns = now - (state.stepped_at or 0)
        if state.role is LEADER and (pause_ns <= GAP_NS_MIN or pause_ns <= state.config.election_timeout_ns):
            return clock.gap_time if clock.gap_index > state.applied else 0
        if state.log.configurations.only_voter != state.config.id or not state.counts_downtime:
            return 0
        return clock.estimate(now)

    @property
    def stepped_at(self) -> int | None:
        """The time that was passed as ``now`` to the last ``step`` call, or None before the first call."""
        return self.state.stepped_at

    @property
    def disk_full(self) -> bool:
        """Whether the disk is full, so that only commands that free space are accepted."""
        return self.state.disk_full

    @property
    def accepts_only_deletes(self) -> bool:
        """Leader: whether its own disk is full, or those of too many voters."""
        return self.state.disk_full or is_quorum_full(self.state)

    @property
    def is_reserve_exhausted(self) -> bool:
        """Whether the disk is so full that even a small command may not fit."""
        return self.state.log_full or (self.state.disk_full and self.state.reserve_bytes <= 0)

    @property
    def log_full(self) -> bool:
        """Whether only the space for membership changes is left on the disk."""
        return self.state.log_full

    @property
    def has_pending_write(self) -> bool:
        """Whether a disk write has started and not completed."""
        return self.state.durability.oldest_pending_since() is not None

    @property
    def is_restoring(self) -> bool:
        """Whether a received snapshot has replaced the log, and has yet to replace the state."""
        return self.state.restoring is not None

    @property
    def quorums(self) -> tuple[tuple[NodeId, ...], ...]:
        """The sets of voters that each need a majority: two in a joint configuration, otherwise one."""
        return self.state.quorums

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """Every member except this one."""
        return self.state.peers

    @property
    def other_voters(self) -> tuple[NodeId, ...]:
        """Every voter except this one."""
        return self.state.other_voters

    @property
    def leader_contact_at(self) -> int:
        """Follower: when the last message from a leader arrived, or 0 if none has."""
        return self.state.leader_contact_at

    @property
    def leader_durable_index(self) -> Index:
        """Follower: the highest entry that the current leader has announced as durable on the leader's disk."""
        return self.state.leader_durable_index

    @property
    def announced_durable_index(self) -> Index:
        """Leader: the highest log index that this node has announced to a follower as stored on the leader's disk."""
        return self.state.announced_durable_index

    @property
    def progress(self) -> Mapping[NodeId, Progress]:
        """Leader: each follower's replication progress; empty in other roles. Callers must not modify it."""
        return self.state.progress

    @property
    def pending_read_round(self) -> int | None:
        """Leader: the heartbeat round that must confirm leadership before waiting reads are served, or None."""
        return self.state.read_rounds[0].round if self.state.read_rounds else None

    @property
    def proposal_capacity_bytes(self) -> int:
        """Leader: the remaining capacity for new commands, in bytes. The last accepted command may exceed it."""
        return proposal_capacity_bytes(self.state)

    @property
    def heartbeat_deadline(self) -> int:
        """Leader: when the next heartbeat is due."""
        return self.state.heartbeat_deadline

    @property
    def quorum_deadline(self) -> int:
        """Leader: the time of the next check that a quorum of voters is still replying."""
        return self.state.quorum_deadline

    @property
    def is_changing_members(self) -> bool:
        """Leader: whether a new membership change would have to wait."""
        return is_change_in_progress(self.state)

    @property
    def is_idle_sole_member(self) -> bool:
        """Whether this member leads without peers, and has nothing in progress."""
        return is_idle_sole_member(self.state)

    def has_caught_up(self, peer: NodeId) -> bool:
        """Leader: return whether the member *peer* keeps pace with the log."""
        return has_caught_up(self.state, peer)

    def step(self, now: int, event: Event) -> list[Effect]:
        """Process *event* at *now* (monotonic nanoseconds) and return the effects for the driver to execute.

        The driver may start every effect immediately, in list order (rule D1 in docs/internals/disk.md).

        Raises:
            SafetyViolation: a guarantee of Figure 3 is broken; the node must stop.
            RuntimeError: the core has halted after ``PersistFailed``.
        """
        state = self.state
        if state.halted:
            raise RuntimeError("the node has halted after a disk failure; restart it")
        if now != state.stepped_at:
            _advance_clock(state, now)
        if type(event) is Receive:
            _receive(state, now, event)
        elif type(event) is SnapshotReceived:
            _receive_snapshot(state, now, event)
        else:
            HANDLERS[type(event)][ROLE_COLUMN[state.role]](state, now, event)
        if state.durability.appended or state.disk_full:
            compact(state)
        if state.progress:  # Only a leader has followers.
            replicate(state)
        return self._collect_effects(now)

    def may_commit_alone(self, now: int) -> bool:
        """Return whether the next entry may be committed as in the module ``sole_member``. If so, advance the clock."""
        state = self.state
        # Only ``step`` compacts the log, by up to ``compact_entries``. It must do so faster than the log grows.
        if not (is_idle_sole_member(state) and state.applied % ((state.config.compact_entries + 3) // 2)):
            return False
        if now - (state.stepped_at or 0) > state.config.election_timeout_ns:
            return False  # A pause may need an entry of its own.
        _advance_clock(state, now)
        return True

    def next_entry(self, command: bytes) -> Entry:
        """Return the entry for *command*, which the driver makes durable before it calls ``commit_alone``."""
        state = self.state
        return Entry(state.current_term, COMMAND, state.cluster_time, command)

    def commit_alone(self, entry: Entry) -> Index:
        """Commit the durable *entry*, and return its index. ``finish_alone`` or ``Applied`` must follow."""
        commit_durable(self.state, entry)
        return self.state.commit_index

    def finish_alone(self) -> None:
        """Record that the entry from ``commit_alone`` has been applied."""
        state = self.state
        state.applied = state.applying_index
        if state.log.can_evict:
            state.log.evict(state.applied, state.applied)

    def deadline(self) -> int | None:
        """Return when the driver must send ``Timeout`` next, or None for never (the core has halted)."""
        state = self.state
        if state.halted:
            return None
        if state.role is LEADER:
            deadline = min(state.heartbeat_deadline, state.quorum_deadline)
            if state.pending_change is not None:
                deadline = min(deadline, state.pending_change.deadline)
            return deadline if state.transfer is None else min(deadline, state.transfer.deadline)
        return state.election_deadline

    def status(self) -> RaftStatus:
        """Return an immutable view of this member."""
        state = self.state
        return RaftStatus(
            id=state.id,
            role=state.role,
            term=state.current_term,
            voted_for=state.voted_for,
            leader=state.leader,
            commit_index=state.commit_index,
            applied=state.applied,
            first_index=Index(state.log.base_index + 1),
            last_index=state.log.last_index,
            last_term=state.log.last_term,
            durable_index=state.durability.index,
            configuration=state.configuration,
            match_index=tuple((peer, progress.match_index) for peer, progress in state.progress.items()),
        )

    def may_send_snapshot(self, term: Term) -> bool:
        """Return whether the checkpoint that the driver has just opened may be sent for a ``SendSnapshot`` of *term*.

        In a later term, the checkpoint may hold entries that were not in this member's log while it led *term*. They
        could contradict the AppendEntries of *term* that the receiver has yet to handle.
        """
        return self.state.current_term == term

    def follower_silence_ns(self) -> tuple[tuple[NodeId, int], ...]:
        """Return the nanoseconds since each follower's last reply. Empty unless this member is the leader."""
        state = self.state
        return tuple(
            [(peer, max(0, state.cluster_time - progress.last_contact_at)) for peer, progress in state.progress.items()]
        )

    def disk_full_members(self) -> tuple[NodeId, ...]:
        """Return the members whose disks are full. Only a leader knows about members other than itself."""
        state = self.state
        full = [peer for peer, progress in state.progress.items() if progress.disk_full]
        return (state.id, *full) if state.disk_full else tuple(full)

    def _collect_effects(self, now: int) -> list[Effect]:
        """Collect the step's effects: disk writes first, then the others in order."""
        state, announced = self.state, self._announced_role
        effects, state.effects = state.effects, []
        if state.durability.dirty:
            effects = [
                *state.durability.flush(now, state.current_term, state.voted_for, state.log.last_index),
                *effects,
            ]
        if (
            announced is None
            or state.role is not announced.role
            or state.leader != announced.leader
            or state.current_term != announced.term
        ):
            self._announced_role = state.role_effect()
            effects.append(self._announced_role)
        newest = state.log.configurations.newest
        if newest is not self._configuration:
            self._configuration = newest
            effects.append(ConfigurationChanged(newest))
        return effects


def _advance_clock(state: RaftState, now: int) -> None:
    """Advance cluster time, the replicated clock, if this node is the leader.

    Entries are stamped with cluster time. It advances by at most one election timeout per step, so a jump of one
    member's clock expires nothing early.
    """
    if state.config.counts_downtime:
        if state.stepped_at is not None and now - state.stepped_at > state.config.election_timeout_ns:
            _handle_pause(state, now, now - state.stepped_at)
        state.clock.suspended_after = now + state.config.suspend_ns
    if state.stepped_at is None:
        # First event: start the election timer. A sole voter campaigns immediately.
        state.reset_election_timer(now)
        if state.quorums == ((state.id,),):
            state.election_deadline = now
    elif state.role is LEADER:
        elapsed = min(max(now - state.stepped_at, 0), state.config.election_timeout_ns)
        # Cluster time stops at its ceiling: nothing expires any more, but the cluster keeps working.
        state.cluster_time = min(state.cluster_time + elapsed, CLUSTER_TIME_CEILING)
    state.stepped_at = now


def _handle_pause(state: RaftState, now: int, pause_ns: int) -> None:
    """Handle a pause of the process or the machine that was longer than an election timeout."""
    clock, timeout_ns = state.clock, state.config.election_timeout_ns
    if state.role is LEADER and state.keeps_time_alone:
        state.cluster_time = min(state.cluster_time + pause_ns, CLUSTER_TIME_CEILING)
        for progress in state.progress.values():
            progress.last_contact_at += pause_ns
        if pause_ns > GAP_NS_MIN:
            state.append([Entry(state.current_term, EntryKind.NOOP, state.cluster_time, b"")])
            state.mark_gap()
        state.stepped_at = now
    elif now > clock.suspended_after and state.counts_downtime:
        clock.stale_below = state.cluster_time + timeout_ns
        if state.role is LEADER:
            # Only a majority can confirm that this much time has passed, which it does in an election.
            state.become_follower(now, state.current_term, None)
    elif state.role is LEADER:
        clock.observe(now, state.current_term, state.cluster_time + timeout_ns)


def _receive(state: RaftState, now: int, event: Receive[Message]) -> None:
    message = event.message
    problem = validate_message(state, message)
    if problem is not None:
        state.effects.append(MessageRefused(event.sender, *problem))
        return
    if message.term != state.current_term:
        if not observe_term(state, now, event):
            return
        if isinstance(message, AppendEntries) and message.term < state.current_term:
            reject_stale_leader(state, event.sender, message)
            return
    HANDLERS[type(message)][ROLE_COLUMN[state.role]](state, now, event)


def _receive_snapshot(state: RaftState, now: int, event: SnapshotReceived) -> None:
    """Validate a received snapshot, and become a follower if its sender has a higher term than this node.

    A snapshot from the leader of an earlier term is dropped.
    """
    problem = validate_snapshot(state, event)
    if problem is not None:
        state.effects.append(DropSnapshot(event.source, redundant=False))
        state.effects.append(MessageRefused(event.sender, *problem))
        return
    if event.term < state.current_term:
        state.effects.append(DropSnapshot(event.source, redundant=False))
        return
    if event.term > state.current_term:
        state.become_follower(now, event.term, event.sender)
    HANDLERS[SnapshotReceived][ROLE_COLUMN[state.role]](state, now, event)
