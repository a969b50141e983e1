"""The types that describe the status of a node and its cluster."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

from huton._util.public import public
from huton._util.version import VERSION

SILENCE_THRESHOLD_S: Final = 3.0
"""A member counts as down if it has sent no message for this long. Healthy members send several per second."""


@public("huton")
@attrs.frozen
class MemberStatus:
    """One member of the cluster, as this node sees it.

    Attributes:
        name: the member's name, unique in the cluster.
        address: its last known ``host:port``.
        incarnation: 32 hexadecimal digits that identify its data directory.
        leader: whether it is the leader, as far as this node knows.
        reachable: whether this node can reach it, directly or through another member. True for this node itself.
        part: the older name of ``role``.
    """

    name: str
    address: str
    incarnation: str
    leader: bool
    reachable: bool = True
    part: str = "voter"

    @property
    def role(self) -> str:
        """The member's role: "voter", "learner", "joining" or "leaving".

        A learner replicates all data but does not vote. A joining member becomes a voter once it has caught up. A
        member is leaving until its removal is committed.
        """
        return self.part


@public("huton")
@attrs.frozen
class MemberReport:
    """The leader's information about one member.

    Attributes:
        behind: the number of committed entries that the member lacks.
        silent: seconds since the leader last received a message from it; up to 0.25 is normal. None if the leader's
            version does not report this.
        full: whether its disk or quota is full, so that it accepts only deletions.
        match_index: the highest index up to which its stored log is known to match the leader's.
    """

    behind: int
    silent: float | None
    full: bool = False
    match_index: int = 0


@public("huton")
@attrs.frozen
class NodeStatus:
    """The status of a node at one moment.

    Attributes:
        name: this node's name.
        role: "unborn" until the node belongs to a cluster, then "follower", "pre-candidate", "candidate" or "leader". A
            closed node reports "closed", with the last known values in the other attributes.
        term: the highest Raft term that the node has seen; 0 before the first.
        leader: the name of this term's leader, or None if it is unknown.
        commit_index: the highest log index that the node knows to be committed.
        applied_index: the highest log index that the node has applied.
        cluster_id: 32 hexadecimal digits; None before bootstrap.
        members: all members, sorted by name; empty before bootstrap.
        data_version: the cluster's data format version; 0 before bootstrap. It increases after an upgrade, and
            older versions of huton then cannot be members.
        oldest_release: the oldest release of huton that can open the data, such as "0.9.0"; None before bootstrap.
        held_until: when the data version will rise unless a call needs that earlier, in seconds since 1970. None if it
            is the newest, or the setting ``data_version`` decides.
    """

    name: str
    role: str
    term: int
    leader: str | None
    commit_index: int
    applied_index: int
    cluster_id: str | None
    members: tuple[MemberStatus, ...]
    data_version: int = 0
    oldest_release: str | None = None
    held_until: float | None = None

    def failures_tolerated(self, reports: Mapping[str, MemberReport] | None = None) -> int:
        """Return how many more voters can fail before writes stop; negative if they have stopped.

        Args:
            reports: the result of ``Node.report``. Without it, only the voters that this node cannot reach count as
                failed, and not those that are frozen or out of disk space.
        """
        failed = [
            name
            for name, report in (reports or {}).items()
            if report.full or (report.silent or 0) >= SILENCE_THRESHOLD_S
        ]
        voters = [member for member in self.members if member.part == "voter"]
        return sum(voter.reachable and voter.name not in failed for voter in voters) - (len(voters) // 2 + 1)


@public("huton")
@attrs.frozen(kw_only=True)
class AutopilotStatus:
    """The state of autopilot on one member.

    Attributes:
        expect: the number of voters that autopilot keeps.
        ready: whether the leader has told this process that a rolling deployment may go on.
        decisions: the cluster's last 32 decisions, oldest first, as pairs of an age in seconds and a description. They
            are replicated, so they outlive the members that made them.
        waiting_for: why this process is not ready; None if it is.
        decisions_seen: the number of decisions that this node has observed since it started.
    """

    expect: int
    ready: bool
    decisions: tuple[tuple[float, str], ...]
    waiting_for: str | None = None
    decisions_seen: int = 0


@public("huton")
@attrs.frozen(kw_only=True)
class BackupStatus:
    """The state of the cluster's scheduled backups. It is replicated, so every member reports the same backup.

    Times are in seconds, and points in time are Unix times. The attributes that describe the last good backup are None
    until there is one.

    Attributes:
        enabled: whether this member has a ``Config.backup_dir`` or a ``Config.backup_url``.
        interval: the time between backups.
        written_at: when the snapshot of the last good backup was taken.
        age: the time since ``written_at``, by this member's clock.
        member, file: the member that wrote that backup, and the file's name in its directory or prefix.
        size, keys, revision: the backup's length in bytes, its number of keys, and the revision of its last write.
        duration: how long it took to write and verify the backup.
        failures: the number of failed attempts since the cluster was created. A good backup counts too if old backups
            could not be deleted after it, or if its prefix has another cluster's backups.
        error: the member and the reason of the last failure; None if a backup has succeeded since then.
        log_interval: this member's ``Config.backup_log_interval``, or 0 with restore on start. If it is None, so are
            the next two attributes.
        log_lag: the age of the oldest write that this member does not know to be in the continuous backup, or 0. A
            follower checks only writes that are two intervals old.
        log_error: why this member's last attempt at the continuous backup failed; None if it succeeded.
    """

    enabled: bool
    interval: float
    written_at: float | None = None
    age: float | None = None
    member: str | None = None
    file: str | None = None
    size: int | None = None
    keys: int | None = None
    revision: int | None = None
    duration: float | None = None
    failures: int = 0
    error: str | None = None
    log_interval: float | None = None
    log_lag: float | None = None
    log_error: str | None = None


@attrs.frozen
class StatusDetails:
    """Human-readable details of a node's status.

    Attributes:
        not_ready_reason: what the node is waiting for before it can serve requests; None if it is ready.
        events: recent events, oldest first, as pairs of Unix time in seconds and a description.
        unreachable_s: by member name, for how many seconds that member has been unreachable.
        closed: "writable" or "read-only" if the ``huton`` command runs this node on a closed data directory.
        version: the version of huton that the node runs.
        autopilot, differing_members, quarantined, other_cluster_addresses: as in ``Metrics``.
        full_members: the members that are out of space. Only the leader knows that of members other than itself.
    """

    not_ready_reason: str | None
    events: tuple[tuple[float, str], ...]
    unreachable_s: Mapping[str, float]
    closed: str | None = None
    version: str = VERSION
    autopilot: AutopilotStatus | None = None
    differing_members: tuple[str, ...] = ()
    quarantined: bool = False
    other_cluster_addresses: tuple[str, ...] = ()
    full_members: tuple[str, ...] = ()


@attrs.frozen
class MemberDigest:
    """One member's part of a ``Verification``.

    Attributes:
        result: "equal", "differs" (from a majority of the voters), "no-majority", "no-reply", or "departed" for an
            unreachable learner that autopilot will remove.
        records, digest: the number of stored records, and their SHA-256 in hexadecimal; None without a reply.
    """

    name: str
    result: str
    records: int | None
    digest: str | None


@attrs.frozen
class Verification:
    """The outcome of comparing the whole states of all members as of the log entry *index*."""

    index: int
    members: tuple[MemberDigest, ...]
