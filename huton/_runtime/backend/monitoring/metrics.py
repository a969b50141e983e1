"""The types that ``Node.metrics`` returns."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from huton._runtime.backend.monitoring.status import AutopilotStatus, BackupStatus, NodeStatus
from huton._util.public import public
from huton.core.kv.queues.reads import QueueCounts


@public("huton")
@attrs.frozen
class Histogram:
    """A histogram of durations.

    Attributes:
        bounds: the upper bounds of the buckets in seconds, in ascending order.
        counts: the number of samples in each bucket (not cumulative). An extra last item counts samples above all
            bounds.
        total: the sum of all samples, in seconds.
    """

    bounds: tuple[float, ...]
    counts: tuple[int, ...]
    total: float

    @property
    def count(self) -> int:
        """The number of samples."""
        return sum(self.counts)

    def since(self, earlier: Histogram) -> Histogram:
        """Return a histogram of the samples that were added after *earlier* was taken."""
        counts = tuple([now - before for now, before in zip(self.counts, earlier.counts, strict=True)])
        return Histogram(self.bounds, counts, self.total - earlier.total)

    def quantile(self, share: float) -> float | None:
        """Estimate a quantile of the durations, in seconds. Return None if there are no samples.

        *share* selects the quantile: 0.5 for the median, 0.99 for p99.
        """
        wanted, before, start = share * self.count, 0, 0.0
        for bound, count in zip(self.bounds, self.counts, strict=False):
            if count and before + count >= wanted:
                return start + (bound - start) * max(0.0, wanted - before) / count
            before, start = before + count, bound
        return start if self.count else None


@public("huton")
@attrs.frozen
class ClientMetrics:
    """The counters of a node's Redis or HTTP server.

    Attributes:
        connections, connections_max: the number of open connections, and the limit.
        requests: completed requests by kind: "read", "write" and "other".
        errors: failed requests, by the first word of the Redis error or by HTTP status.
    """

    connections: int
    connections_max: int
    requests: Mapping[str, int]
    errors: Mapping[str, int]


@public("huton")
@attrs.frozen(kw_only=True)
class Metrics:
    """A node's counters since it started, and its disk usage.

    Attributes:
        status: the status of the node and its cluster at the same moment.
        elections: the number of completed elections that this node has observed.
        behind: for each member, the number of committed entries that are not yet on that member's disk; empty unless
            this node is the leader.
        commit: the latency of writes submitted through this node.
        read: the latency of linearizable reads on this node.
        sync: the latency of writing and syncing the log.
        apply: the time spent applying each batch of writes.
        refused_messages: the number of invalid messages received from members.
        quota: the size limit in bytes, which applies to the log and to the data separately.
        disk: free bytes on the disk. While the node is replacing corrupt data, ``disk``, ``log``, ``data``,
            ``log_room`` and ``data_room`` are 0.
        log, data: the bytes that the log and the data use.
        log_room, data_room: older names of ``log_free_bytes`` and ``data_free_bytes``.
        clients: the counters for "redis" and "http"; empty if the node serves neither.
        wrong_passwords, wrong_tokens: the numbers of failed authentication attempts by clients.
        keys: the number of keys in each of the first 100 buckets.
        evicted_keys: for the first 100 buckets that have a size limit, the number of unexpired keys that the cluster
            has evicted since the bucket got a limit.
        watches: the number of open watches on this node. Some other waiting calls, such as those for locks, count too.
        locks_held, lock_waiters: the number of held locks and permits in the cluster, and of callers that wait for
            one. Only the first 1,000 locks and 1,000 semaphores are counted.
        queues: the counts of up to 100 work queues. Queues with jobs take precedence over empty ones.
        queues_omitted: whether the cluster has more queues than that.
        backups: the state of scheduled backups; None if the cluster has never had any, and this node schedules none.
        autopilot: autopilot's recent decisions; None if it is disabled, or this node has no cluster yet.
        failures_tolerated: as in ``NodeStatus``. Only on the leader does it count full and frozen voters as failed.
        agreed_index: the latest log index at which a majority of the voters confirmed the hash of this node's changes.
        differing_members: the members whose states differ from this node's, or did in a dispute that is still open.
        state_differences: how often this node has reported such a difference.
        quarantined: whether this node refuses requests while it replaces a state that differs from the majority's.
        other_cluster_addresses: the nodes of another cluster that this node's ``peers`` list, or that list this node.
            For a new node that waits between several clusters, one address of each.
    """

    status: NodeStatus
    elections: int
    behind: Mapping[str, int]
    commit: Histogram
    read: Histogram
    sync: Histogram
    apply: Histogram
    refused_messages: int
    quota: int
    disk: int = 0
    log: int = 0
    data: int = 0
    log_room: int = 0
    data_room: int = 0
    clients: Mapping[str, ClientMetrics]
    wrong_passwords: int
    wrong_tokens: int
    keys: Mapping[bytes, int] = attrs.field(factory=dict)
    evicted_keys: Mapping[bytes, int] = attrs.field(factory=dict)
    watches: int = 0
    locks_held: int = 0
    lock_waiters: int = 0
    queues: Mapping[bytes, QueueCounts] = attrs.field(factory=dict)
    queues_omitted: bool = False
    backups: BackupStatus | None = None
    autopilot: AutopilotStatus | None = None
    failures_tolerated: int = 0
    agreed_index: int = 0
    differing_members: tuple[str, ...] = ()
    state_differences: int = 0
    quarantined: bool = False
    other_cluster_addresses: tuple[str, ...] = ()

    @property
    def log_free_bytes(self) -> int:
        """The bytes by which the log can still grow before writes are refused; negative once it is over the limit."""
        return self.log_room

    @property
    def data_free_bytes(self) -> int:
        """The bytes by which the data can still grow before writes are refused; negative once it is over the limit."""
        return self.data_room
