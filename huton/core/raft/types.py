"""Value types of the Raft core: ids, log entries, configurations, snapshots and settings.

Source: Raft paper, Figure 2; thesis chapter 3.
"""

from __future__ import annotations

import enum
from typing import Final, NewType, TypeVar

import attrs

from huton._util.version import DATA_VERSION

__all__ = [
    "DATA_VERSION",
    "INTERNAL_REQUEST_ID",
    "ZERO_INDEX",
    "ZERO_TERM",
    "Configuration",
    "Decision",
    "DecisionKind",
    "Entry",
    "EntryKind",
    "HardState",
    "Index",
    "Member",
    "MemberRole",
    "Message_co",
    "NodeId",
    "RaftConfig",
    "RaftStatus",
    "RecoveredState",
    "RequestId",
    "Role",
    "SizeMark",
    "Snapshot",
    "Term",
    "TermRun",
]

NodeId = NewType("NodeId", str)
"""Identifies one incarnation of one member; opaque to the core.

The other layers build it from the member's name and its incarnation (128 random bits, generated with the data
directory). Votes and acknowledgements from a wiped node therefore never count for the previous owner of the name.
"""

Term = NewType("Term", int)
Index = NewType("Index", int)
RequestId = NewType("RequestId", int)
"""The driver's id for one proposal or read; unique within a process."""

Message_co = TypeVar("Message_co", covariant=True)
"""The payload type of ``Send`` and ``Receive``: a Raft ``Message``, or a wider union outside the core."""

INTERNAL_REQUEST_ID: Final = RequestId(0)
"""The request id of the maintenance entries that the leader writes on its own, for example to expire keys.

One id is enough, because at most one such entry is pending. Autopilot's changes have this id too. Callers never use it.
"""

ZERO_TERM: Final = Term(0)
ZERO_INDEX: Final = Index(0)

CommitMark = tuple[Index, Term, int]
"""The index, term and stamp of an entry that a member has applied; see ``huton.core.raft.copies``."""

NO_COMMIT_MARK: Final[CommitMark] = (ZERO_INDEX, ZERO_TERM, 0)


class Role(enum.Enum):
    """A member's role in its current term (§5.1; PRE_CANDIDATE: thesis §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"

    # Every step looks up its handler by role, and the default ``Enum.__hash__`` is slow Python code.
    __hash__ = object.__hash__


CANDIDATE: Final = Role.CANDIDATE
LEADER: Final = Role.LEADER
"""Aliases for hot paths."""


class EntryKind(enum.IntEnum):
    """The type of an entry's payload. The numbers are stored on disk and sent to peers: never reuse one."""

    NOOP = 0
    COMMAND = 1
    CONFIGURATION = 2


COMMAND: Final = EntryKind.COMMAND
CONFIGURATION: Final = EntryKind.CONFIGURATION
"""Module-level aliases of the enum members, which are faster to look up on hot paths."""


@attrs.frozen
class Entry:
    """One log entry; its index is its position in the log.

    Attributes:
        term: the term in which a leader received it.
        kind: the type of ``data``.
        stamp: cluster time in nanoseconds, never less than that of the previous entry.
        data: the command, opaque to the core, or the output of ``encode_configuration``. It is encoded once; the same
            bytes are sent and stored.
    """

    term: Term
    kind: EntryKind
    stamp: int
    data: bytes


@attrs.frozen
class HardState:
    """The term and vote, which must be durable before a node acts on them (paper Figure 2, "Persistent state").

    The commit index is not included, because it need not survive a restart (rule R9 in docs/internals/disk.md).
    """

    term: Term = ZERO_TERM
    voted_for: NodeId | None = None


class MemberRole(enum.IntEnum):
    """A member's role in the configuration. The numbers are stored on disk and sent to peers: never reuse one.

    In a joint configuration (paper §6), VOTER is in both sets of voters, ENTERING only in the new set, and RETIRING and
    LEAVING only in the old set.
    """

    VOTER = 1
    ENTERING = 2
    """Becomes a voter when the joint configuration ends."""
    RETIRING = 3
    """A voter that becomes a learner when the joint configuration ends."""
    LEAVING = 4
    """A voter that is removed when the joint configuration ends."""
    LEARNER = 5
    """Replicates all data but does not vote."""
    JOINING = 6
    """A learner that is promoted to voter as soon as it has caught up."""


@attrs.frozen
class Member:
    """One member of the cluster.

    Attributes:
        id: the member's name and incarnation.
        address: ``host:port`` at which its peers reach it.
        part: its role, such as voter or learner.
    """

    id: NodeId
    address: str
    part: MemberRole = MemberRole.VOTER


class DecisionKind(enum.IntEnum):
    """What autopilot did to a member, and why. The numbers are stored on disk and sent to peers: never reuse one.

    A new kind needs a new data version. See ``Decision`` for the variants of these kinds.
    """

    PROMOTE = 1
    REPLACE_SILENT = 2
    REPLACE_STOPPING = 3
    REMOVE_SILENT = 4
    REMOVE_FOR_SPACE = 5


@attrs.frozen
class Decision:
    """A membership change by autopilot. The Raft core only stores it; see ``huton.core.replica.autopilot``.

    Attributes:
        stamp: the cluster time of the decision.
        member: the member that was promoted or removed. Empty if the voter *replaces* was surplus, so that it needed
            no successor; the kind is then ``REPLACE_SILENT``, whatever the voter's state.
        replaces: the voter that became a learner in exchange, or None. With ``PROMOTE``, its disk was full.
    """

    kind: DecisionKind
    stamp: int
    member: NodeId
    replaces: NodeId | None = None


@attrs.frozen
class Configuration:
    """The replicated configuration of a cluster: its members and data version.

    Attributes:
        members: sorted by id.
        version: the data version, which is the format of the log and the state. Every member can read this version.
        banned: the last members that operators removed, oldest first. They do not rejoin by themselves.
        decisions: autopilot's last decisions, oldest first.
    """

    members: tuple[Member, ...]
    version: int = 1
    banned: tuple[NodeId, ...] = attrs.field(default=(), repr=False)
    decisions: tuple[Decision, ...] = attrs.field(default=(), repr=False)

    @property
    def quorums(self) -> tuple[tuple[NodeId, ...], ...]:
        """The set of voters, and in a joint configuration also the old set. A decision needs a majority of each."""
        new_voters = tuple(
            [member.id for member in self.members if member.part in (MemberRole.VOTER, MemberRole.ENTERING)]
        )
        if not self.is_joint:
            return (new_voters,)
        old_roles = (MemberRole.VOTER, MemberRole.RETIRING, MemberRole.LEAVING)
        return new_voters, tuple([member.id for member in self.members if member.part in old_roles])

    @property
    def is_joint(self) -> bool:
        """Whether this is a joint configuration, with an old and a new set of voters."""
        return any(
            member.part in (MemberRole.ENTERING, MemberRole.RETIRING, MemberRole.LEAVING) for member in self.members
        )

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """All voters, in either set."""
        return tuple([member.id for member in self.members if member.part < MemberRole.LEARNER])


@attrs.frozen
class Snapshot:
    """Metadata of a state in which exactly the entries up to ``index`` are applied (paper §7).

    It describes the base of a compacted log, a checkpoint, or a snapshot sent to another member. A new cluster starts
    at index 0, term 0, with its initial configuration.

    Attributes:
        index: the last entry that it replaces; the paper's lastIncludedIndex.
        term: that entry's term.
        stamp: cluster time, not below that entry's.
        configuration: the configuration in effect at ``index``.
    """

    index: Index
    term: Term
    stamp: int
    configuration: Configuration


@attrs.frozen
class SizeMark:
    """The cumulative payload size of the log at the entry ``index``.

    The log records such a mark only at some entries. Sizes are in bytes, and are counted from the first mark.
    """

    index: Index
    bytes: int


@attrs.frozen
class TermRun:
    """A run of consecutive log entries with the same term. It lasts from ``first_index`` until the next run."""

    first_index: Index
    term: Term


@attrs.frozen
class LogSummary:
    """Metadata of the log entries up to ``index``. They are committed, so the summary never becomes invalid.

    Attributes:
        index, stamp: the last of these entries and its cluster time.
        term_runs, sizes, configurations: see ``RecoveredState``.
    """

    index: Index
    stamp: int
    term_runs: tuple[TermRun, ...]
    sizes: tuple[SizeMark, ...]
    configurations: tuple[tuple[Index, Configuration], ...]


@attrs.frozen(kw_only=True)
class RecoveredState:
    """The state that storage recovers at startup, and from which the Raft core starts.

    Attributes:
        hard_state: the newest durable term and vote.
        snapshot: the base of the log.
        term_runs: the terms of the log's entries, ascending; empty for an empty log.
        sizes: the size marks of the log; see ``LogSizes``.
        last_index: the last durable entry, or ``snapshot.index`` for an empty log.
        last_cluster_time: the cluster time of the last entry, or ``snapshot.stamp`` for an empty log.
        applied: the last entry in the durable state; ``snapshot.index <= applied <= last_index``.
        configurations: the configuration entries of the log, with their indexes, ascending.
        commit_mark: the last stored value of ``Raft.commit_mark``. It is ignored if the log lacks that entry.
        is_copy: whether the disk may be an outdated copy, so that the member starts as unconfirmed.
    """

    hard_state: HardState
    snapshot: Snapshot
    term_runs: tuple[TermRun, ...]
    sizes: tuple[SizeMark, ...]
    last_index: Index
    last_cluster_time: int
    applied: Index
    configurations: tuple[tuple[Index, Configuration], ...] = ()
    commit_mark: CommitMark = attrs.field(default=NO_COMMIT_MARK, repr=False)
    is_copy: bool = attrs.field(default=False, repr=False)


@attrs.frozen(kw_only=True)
class RaftConfig:
    """Settings of the Raft core. The timeouts and limits should be the same on all members.

    Attributes:
        id: this node.
        election_timeout_ns: the *minimum* election timeout. A member waits 1 to 2 times this long for the outcome of an
            election, as drawn by the injected ``timeouts``. A leader steps down after this long without a majority.
        heartbeat_interval_ns: how often an idle leader sends an empty AppendEntries.
        silence_ns: how long a leader may be silent. A follower denies votes for this long after its last contact, and
            campaigns after 1 to 2 times this long. The default is the election timeout, as in the paper.
        append_bytes_max: payload bytes of one AppendEntries or Apply; a larger entry is sent alone. It is small, so
            that one member can encode the next batch while another syncs or applies.
        inflight_bytes_max: payload bytes sent to one follower and not yet acknowledged.
        inflight_messages_max: AppendEntries with entries sent to one follower and not yet acknowledged.
        uncommitted_bytes_max: uncommitted payload bytes at which a leader rejects proposals as overloaded. The last
            accepted proposal may exceed it.
        window_bytes_max: payload bytes of applied entries kept in memory for lagging followers;
            older ones are read from storage.
        log_entries_kept: number of recent entries that compaction retains, so that lagging members need no snapshot.
            A leader retains up to 4 times more while a follower needs them.
        log_bytes_kept: the same limit in payload bytes; the lower limit applies.
        log_bytes_kept_alone: if set, replaces ``log_bytes_kept`` while the cluster has one member.
        compact_entries: number of entries that one compaction drops.
        data_version: the newest data version that this node can read.
        data_version_min: a data version that every member can read, because the driver admits no others.
        due_version: as the leader, it raises the data version up to this without a request. None sets no limit.
        absent_ns: how long a follower may be silent before the leader upgrades the cluster's data version (the format
            of log and state) without waiting for that follower.
        was_admitted: whether this node has joined or bootstrapped the cluster. If so, it accepts a removal notice even
            with an empty log. A node that is still waiting to be added ignores such notices.
        counts_downtime: whether time passes without a leader; see ``huton.core.raft.cluster_clock``.
        suspend_ns: a member whose steps are further apart was suspended. At least an election timeout.
    """

    id: NodeId
    election_timeout_ns: int = 1_000_000_000
    heartbeat_interval_ns: int = 100_000_000
    silence_ns: int = attrs.field(default=attrs.Factory(lambda self: self.election_timeout_ns, takes_self=True))
    append_bytes_max: int = 1 << 18
    inflight_bytes_max: int = 8 << 20
    inflight_messages_max: int = 256
    uncommitted_bytes_max: int = 64 << 20
    window_bytes_max: int = 16 << 20
    log_entries_kept: int = 50_000
    log_bytes_kept: int = 64 << 20
    log_bytes_kept_alone: int | None = None
    compact_entries: int = 512
    data_version: int = 1
    data_version_min: int = 0
    due_version: int | None = None
    absent_ns: int = 600_000_000_000
    was_admitted: bool = False
    counts_downtime: bool = False
    suspend_ns: int = 5_000_000_000


@attrs.frozen(kw_only=True)
class RaftStatus:
    """A point-in-time view of the Raft core, for status output and checkers.

    Attributes:
        first_index: the first entry that the log still holds, or would hold.
        match_index: on the leader, each follower's match index; empty in other roles.
    """

    id: NodeId
    role: Role
    term: Term
    voted_for: NodeId | None
    leader: NodeId | None
    commit_index: Index
    applied: Index
    first_index: Index
    last_index: Index
    last_term: Term
    durable_index: Index
    configuration: Configuration
    match_index: tuple[tuple[NodeId, Index], ...]
