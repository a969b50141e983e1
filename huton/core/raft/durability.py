"""Track durable entries, pending disk writes, and the messages that wait for those writes.

The code that drives the Raft core sends each message as soon as the core emits it. So a message that must not be sent
before a disk sync is held here, until a ``Persisted`` event reports that the sync has finished.

Source: rules R1 to R4 in docs/internals/disk.md.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import attr

from huton.core.raft.effects import Persist, PersistSnapshot, Send
from huton.core.raft.messages import Message, RequestVote
from huton.core.raft.progress import moving_average
from huton.core.raft.types import Entry, HardState, Index, NodeId, Snapshot, Term

DEFERRED_SENDS_MAX: int = 1024
"""Maximum number of messages waiting for a sync. Further messages are dropped, since Raft tolerates message loss."""


class PendingPersist:
    """A disk write in progress: a log write (``Persist``) or a snapshot installation (``PersistSnapshot``).

    Attributes:
        last_index: the highest log index that will be durable once the write completes. If the log is truncated in the
            meantime, this index is lowered. Otherwise the write would mark new entries at the same indexes as durable.
    """

    # Handwritten: the ``__init__`` that attrs generates is several times slower under mypyc.
    def __init__(self, seq: int, last_index: Index, issued_at: int) -> None:
        self.seq = seq
        self.last_index = last_index
        self.issued_at = issued_at


@attr.s(auto_attribs=True)
class Durability:
    """Tracks which of the Raft core's disk writes have been synced.

    Each write is a ``Persist`` request with a sequence number. A "step" is the handling of one event by the core.

    Invariant: entries up to ``index`` are synced and match the current log.

    Attributes:
        index: the last entry that is known to be synced.
        seq: the sequence number of the latest ``Persist``.
        durable_seq: the latest ``Persist`` that has completed.
        hard_state_seq: the ``Persist`` that holds the current term and vote.
        snapshot_seq: the latest ``PersistSnapshot``, or 0.
        appended: the entries that this step appends.
        dirty: whether this step has something to write.
        write_latency_ns: moving average of the write latency; 0 if unknown.
    """

    index: Index
    seq: int = 0
    durable_seq: int = 0
    hard_state_seq: int = 0
    snapshot_seq: int = 0
    _pending: deque[PendingPersist] = attr.Factory(deque)
    _deferred_sends: deque[tuple[int, Send[Message]]] = attr.Factory(deque)
    # Collected during a step, along with ``appended``, and written by one Persist at its end.
    _truncate_from: Index | None = None
    _first_index: Index = Index(0)
    appended: list[Entry] = attr.Factory(list)
    dirty: bool = False
    write_latency_ns: int = 0
    _compact_to: Snapshot | None = None
    _restore: tuple[Snapshot, int, Index] | None = None

    @property
    def hard_state_durable(self) -> bool:
        """Whether the current term and vote are synced."""
        return self.hard_state_seq <= self.durable_seq

    @property
    def snapshot_durable(self) -> bool:
        """Whether every accepted snapshot has been written and synced."""
        return self._restore is None and self.snapshot_seq <= self.durable_seq

    def oldest_pending_since(self) -> int | None:
        """Return when the oldest unfinished ``Persist`` was issued, or None if the disk is idle."""
        return self._pending[0].issued_at if self._pending else None

    def mark_hard_state_dirty(self) -> None:
        """Record that the term or the vote has changed, so that the next disk write stores them."""
        self.hard_state_seq = self.seq + 1
        self.dirty = True

    def truncate(self, first: Index) -> None:
        """Record that the next disk write must drop the log entries from index *first* on, before it appends any."""
        self._truncate_from = first
        self.dirty = True
        self._cap_durable_index(first)

    def _cap_durable_index(self, first: Index) -> None:
        """Record that the entries from index *first* on were replaced, so pending writes do not mark them durable."""
        self.index = min(self.index, Index(first - 1))
        for pending in self._pending:
            pending.last_index = min(pending.last_index, Index(first - 1))

    def discard_pending(self) -> None:
        """Discard all pending disk writes, after the log was truncated back to ``index``, the last synced entry.

        The next write stores the current term and vote again, and truncates the log on disk after ``index``.
        """
        self._pending.clear()
        self._deferred_sends.clear()
        self._truncate_from = Index(self.index + 1)
        self.mark_hard_state_dirty()

    def append(self, first_index: Index, entries: Sequence[Entry]) -> None:
        """Record that the next disk write must append *entries* to the log at *first_index*."""
        if not self.appended:
            self._first_index = first_index
        self.appended.extend(entries)
        self.dirty = True

    def compact(self, snapshot: Snapshot) -> None:
        """Record that the next disk write must drop the log entries that *snapshot* covers."""
        self._compact_to = snapshot
        self.dirty = True

    def restore(self, snapshot: Snapshot, source: int, applied: Index) -> None:
        """Record that the next disk write must replace the log and the state with *snapshot*.

        *source* is the driver's id for the received data, and *applied* is the last entry applied to the old state.
        """
        self._restore = (snapshot, source, applied)
        self.dirty = True
        self._cap_durable_index(Index(applied + 1))

    def defer_until_durable(self, send: Send[Message]) -> None:
        """Hold the outgoing message *send* until the current term and vote are synced.

        Disk writes complete in order, so the current log is synced by then too.

        Source: rules R1, R2 and R4 in docs/internals/disk.md.
        """
        if len(self._deferred_sends) < DEFERRED_SENDS_MAX:
            self._deferred_sends.append((self.hard_state_seq, send))

    def drop_vote_requests(self) -> None:
        """Drop the RequestVote messages that are waiting for a disk sync.

        They describe this node's log, which is about to change.

        Source: rule R2 in docs/internals/disk.md.
        """
        self._deferred_sends = deque(
            item for item in self._deferred_sends if not isinstance(item[1].message, RequestVote)
        )

    def flush(self, now: int, term: Term, vote: NodeId | None, last_index: Index) -> list[Persist | PersistSnapshot]:
        """Return, in order, the disk writes that result from the event that the Raft core has just handled.

        *term*, *vote* and *last_index* are the node's current term, vote and last log index.
        """
        self.dirty = False
        writes: list[Persist | PersistSnapshot] = []
        changed = self.hard_state_seq > self.seq
        if changed or self._truncate_from is not None or self.appended or self._compact_to is not None:
            end = last_index if self._restore is None else self._restore[2]
            writes.append(self._build_persist(now, HardState(term, vote) if changed else None, end))
        if self._restore is not None:
            snapshot, source, _ = self._restore
            self._restore = None
            self.seq += 1
            self.snapshot_seq = self.seq
            self._pending.append(PendingPersist(self.seq, snapshot.index, now))
            writes.append(PersistSnapshot(self.seq, snapshot, source))
        return writes

    def _build_persist(self, now: int, hard_state: HardState | None, last_index: Index) -> Persist:
        self.seq += 1
        self._pending.append(PendingPersist(self.seq, last_index, now))
        persist = Persist(
            seq=self.seq,
            hard_state=hard_state,
            truncate_from=self._truncate_from,
            first_index=self._first_index,
            entries=tuple(self.appended),
            compact_to=self._compact_to,
        )
        self._truncate_from = self._compact_to = None
        self.appended.clear()
        return persist

    def on_persisted(self, now: int, seq: int) -> list[Send[Message]]:
        """Mark the writes up to *seq* as synced, and return the held messages that may now be sent."""
        if seq > self.durable_seq:
            self.durable_seq = seq
        done = None
        while self._pending and self._pending[0].seq <= seq:
            done = self._pending.popleft()
            if done.last_index > self.index:
                self.index = done.last_index
        if done is not None:
            self.write_latency_ns = moving_average(self.write_latency_ns, now - done.issued_at)
        released = []
        while self._deferred_sends and self._deferred_sends[0][0] <= seq:
            released.append(self._deferred_sends.popleft()[1])
        return released
