"""The leader's replication state and flow control for one follower.

Source: etcd ``tracker/progress.go`` for the vocabulary; Raft thesis §10.2.2 for pipelining.
"""

from __future__ import annotations

import enum
from collections import deque

import attr

from huton.core.raft.types import Index


class ProgressState(enum.Enum):
    """How the leader replicates to a follower.

    PROBE: the match index is unknown. The leader sends one message, then waits for a reply or the next heartbeat.
    REPLICATE: the match index is known. The leader pipelines messages.
    SNAPSHOT: the follower needs entries that were compacted. The leader is sending it a snapshot.
    """

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


def moving_average(average: int, sample: int) -> int:
    """Return the moving *average* updated with *sample*. An average of 0 means that there was no sample yet."""
    return max(1, average + (sample - average) // 4 if average else sample)


class Inflights:
    """The sliding window of AppendEntries that carry entries and are not yet acknowledged.

    The window is limited in messages and bytes; when it is full, the leader waits for an acknowledgement. After a
    rejection the window shrinks to 1 message and then doubles, like TCP slow start (RFC 5681). The window must shrink
    because a follower also rejects messages that arrive out of order. Resending a full window after each such rejection
    would cause ever more rejections.
    """

    def __init__(self, messages_max: int, bytes_max: int) -> None:
        self._messages_max = self._window = messages_max
        self._bytes_max = bytes_max
        self._sent: deque[tuple[Index, int]] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sent)

    def sizes(self) -> tuple[int, ...]:
        """Return the payload size of each message, oldest first."""
        return tuple(size for _, size in self._sent)

    @property
    def full(self) -> bool:
        return len(self._sent) >= self._window or self._bytes >= self._bytes_max

    def add(self, last_index: Index, size: int) -> None:
        """Record a sent message that ends at *last_index* and carries *size* bytes."""
        self._sent.append((last_index, size))
        self._bytes += size

    def acknowledge(self, match_index: Index) -> None:
        """Forget every message that ends at or below *match_index*."""
        while self._sent and self._sent[0][0] <= match_index:
            self._bytes -= self._sent.popleft()[1]
            self._window = min(self._window + 1, self._messages_max)

    def reset_window(self) -> None:
        """Shrink the window to one message after a rejection."""
        self._window = 1

    def clear(self) -> None:
        self._sent.clear()
        self._bytes = 0


@attr.s(auto_attribs=True)
class Progress:
    """The leader's view of one follower during one term.

    Invariant: ``0 <= match_index < next_index``.

    Attributes:
        inflights: the unacknowledged messages, in REPLICATE.
        next_index: the next entry to send.
        match_index: the follower's durable log matches the leader's up to here. It never decreases within a term.
        state: how the leader replicates to the follower.
        probe_sent: in PROBE, whether a probe is in flight. Heartbeats repeat it without entries.
        next_index_is_guess: whether ``next_index`` may be too low, because the follower may have received more entries
            since its last reply. If so, the leader probes the follower's log before it sends a snapshot.
        probed_base_index: the last compacted index of the leader's log, as of the first probe that had to use that
            index because ``next_index`` was compacted. The leader recognizes the reply by it. 0 without such a probe.
        reading_from: first index of a pending ``ReadLog`` for this follower, or None.
        reading_since: when that read started.
        restart_round: the confirmation round opened when the follower restarted. Replies to earlier rounds come from
            its previous process.
        snapshot_round: the confirmation round opened when the follower accepted a snapshot. Rejections from earlier
            rounds predate the snapshot.
        round_sent: the latest round of leadership confirmation sent to the follower.
        round_acknowledged: the latest round that it has echoed.
        commit_sent: the last commit index sent to it.
        active: whether it has replied since the last quorum check.
        last_contact_at: cluster time of its last reply, initially the start of this leadership. A broken connection
            moves it at least one election timeout into the past.
        data_version: the newest data version that it can read; 0 before its first reply.
        disk_full: whether it has reported a full disk.
        log_full: whether it has reported that only the space for membership changes is left.
        catch_up_index, catch_up_at: for a learner, a recent commit index, which it must reach to be caught up, and the
            cluster time at which that was the commit index.
        latency_sample_index, latency_sample_at: last index and send time of the message being timed; index 0 if none.
        latency_ns: moving average of the time that it takes to store and acknowledge entries; 0 if unknown.
    """

    inflights: Inflights
    next_index: Index
    match_index: Index = Index(0)
    state: ProgressState = ProgressState.PROBE
    probe_sent: bool = False
    next_index_is_guess: bool = True
    probed_base_index: Index = Index(0)
    reading_from: Index | None = None
    reading_since: int = 0
    restart_round: int = 0
    snapshot_round: int = 0
    round_sent: int = 0
    round_acknowledged: int = 0
    commit_sent: Index = Index(0)
    active: bool = False
    last_contact_at: int = 0
    data_version: int = 0
    disk_full: bool = False
    log_full: bool = False
    catch_up_index: Index = Index(0)
    catch_up_at: int = 0
    latency_sample_index: Index = Index(0)
    latency_sample_at: int = 0
    latency_ns: int = 0

    @property
    def is_snapshotting(self) -> bool:
        return self.state is ProgressState.SNAPSHOT

    @property
    def is_idle(self) -> bool:
        """Whether the follower is in the REPLICATE state and has no entries in flight.

        The leader must then send a separate message to tell the follower about a new commit index.
        """
        return self.state is ProgressState.REPLICATE and not self.inflights

    def become_probe(self, next_index: Index, *, is_guess: bool = False) -> None:
        """Stop pipelining, and probe whether the logs match just before *next_index*."""
        self.next_index_is_guess = is_guess
        self.state = ProgressState.PROBE
        self.next_index = Index(max(next_index, self.match_index + 1))
        self.probe_sent = False
        self.probed_base_index = Index(0)
        self.reading_from = None
        self.latency_sample_index = Index(0)
        self.inflights.clear()

    def record_latency(self, now: int) -> None:
        """Update the follower's average latency, if it has acknowledged the message that the leader is timing."""
        if 0 < self.latency_sample_index <= self.match_index:
            self.latency_ns = moving_average(self.latency_ns, now - self.latency_sample_at)
            self.latency_sample_index = Index(0)

    def become_snapshot(self, index: Index) -> None:
        """Record that the follower is being sent a snapshot that covers the log at least up to *index*.

        The state becomes SNAPSHOT. Replication later resumes after that index.
        """
        self.become_probe(Index(index + 1))
        self.state = ProgressState.SNAPSHOT

    def acknowledge(self, match_index: Index) -> bool:
        """Record that the logs match up to *match_index*; return whether the match index advanced."""
        advanced = match_index > self.match_index
        if advanced:
            self.match_index = match_index
        if self.state is ProgressState.SNAPSHOT and match_index < self.next_index - 1:
            return advanced  # A stale reply; the snapshot is still needed.
        if self.state is not ProgressState.REPLICATE:
            self.state = ProgressState.REPLICATE
            self.probe_sent = False
            self.next_index_is_guess = True
            self.reading_from = None
            # The follower may hold more than is durable: do not resend entries that a probe or reply has shown it has.
            self.next_index = Index(max(self.next_index, self.match_index + 1))
        elif self.next_index <= self.match_index:
            self.next_index = Index(self.match_index + 1)
        self.inflights.acknowledge(self.match_index)
        return advanced
