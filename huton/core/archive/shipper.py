"""Copy a member's committed entries to an archive, and add bases.

The shipper only reads the log. It never holds compaction back, so no write waits for it. If compaction overtakes it,
the archive gets a gap, and continues with a new base.

The members need no agreement on who ships, because all have the same committed entries. The leader ships first, and
announces each segment. Another member lists the archive only if a write stays unannounced, and ships what is missing.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

import attrs

from huton._util.version import Upgrade
from huton.core.archive.audit import Audit
from huton.core.archive.catalog import (
    BASE,
    PENDING,
    SEGMENT,
    Archived,
    Catalog,
    parse_archived,
    replay_cost,
)
from huton.core.archive.formats import (
    BLOCK_BYTES,
    BaseHeader,
    SegmentHeader,
    compress_block,
    compress_entries,
    encode_entries,
    encode_header,
    wall_time_ms,
)
from huton.core.archive.prefix import ClusterArchive
from huton.core.raft.types import LEADER, Index, NodeId
from huton.core.replica import Replica
from huton.core.storage.interface import SnapshotReader, Storage
from huton.core.storage.records import encode_snapshot
from huton.errors import CorruptRecord, HutonError

POLL_NS: Final = 250_000_000
"""How often a member looks for new writes; at most 1/4 of the interval."""

FOLLOWER_INTERVALS: Final = 2
"""After this many intervals, a follower looks for a write in the archive, and ships it if it is missing."""

LISTING_INTERVALS: Final = 12
"""A leader that ships lists the archive once in this many intervals, to notice its removal or another writer."""

ANNOUNCEMENTS_TRUSTED: Final = 200
"""Members may have separate directories. A follower that has listed an announced segment trusts this many more."""

BACKLOG_DIVISOR: Final = 4
"""The leader ships early once the backlog is 1/4 of what the log retains. A follower waits for twice as much."""

BASE_WAIT_NS: Final = 60_000_000_000
"""How long a base waits for its checkpoint, and for the segments before it."""

READ_BYTES: Final = 1 << 15
"""The amount of the log that is read between two pauses: 1 to 2 ms of work for small entries."""

PRUNING: Final = "pruning"

MARKS_MAX: Final = 1_000
"""With more marks, later writes share the last one, and thus seem older than they are."""


@attrs.frozen(kw_only=True)
class ShippingRules:
    """When to ship. In addition, each interval of the retention gets a base if it has writes.

    Attributes:
        interval_ns: how long the leader lets a write wait for others.
        segment_bytes: a segment ends once its entries have this size.
        replay_max: a base is due early if a restore would replay more than this many entries; see ``replay_cost``.
        base_bytes_per_entry: or more than one entry for each this many bytes of the last base.
        backoff_ns_max: the pause after a failed base doubles up to this.
    """

    interval_ns: int
    segment_bytes: int = 4 << 20
    replay_max: int = 200_000
    base_bytes_per_entry: int = 50
    backoff_ns_max: int = 300 * 10**9

    def replay_share(self, objects: Sequence[Archived]) -> float:
        """Return the cost of replaying the *objects*, a base and its segments, as a share of the limit."""
        # Writing 50 bytes of a base costs about 1 % of committing an entry.
        return (
            replay_cost(objects) / max(self.replay_max, objects[0].size // self.base_bytes_per_entry) if objects else 0
        )


class Spool(Protocol):
    """A temporary file. Its methods block."""

    size: int

    def write(self, block: bytes) -> None: ...

    def read(self, count: int, offset: int) -> bytes: ...


class ShipperHost(Protocol):
    """The running member that a shipper belongs to."""

    def now(self) -> int: ...

    def utc(self) -> int: ...

    def start_checkpoint(self) -> None: ...

    def start_soon(self, work: Callable[[], Awaitable[None]]) -> None: ...

    async def sleep(self, duration_ns: int) -> None: ...

    async def run_blocking[T](self, function: Callable[[Callable[[], object]], T]) -> T:
        """Run *function* in a thread. It gets a function that lets the other threads run."""

    def open_snapshot(self) -> AbstractAsyncContextManager[SnapshotReader]:
        """Provide the last checkpoint, for a base that is about to be stored."""

    def open_spool(self, size: int) -> AbstractAsyncContextManager[Spool | None]:
        """Provide a file for a compressed base, or None if the disk has no space for *size* more bytes."""


class _Mark(NamedTuple):
    """A write in the entries up to *last*, which this member applied after the time *since*."""

    last: int
    revision: int
    since: int


class Shipper:
    """Ships the entries of *replica*, which are in *storage*, to *store*. No failure ends it.

    Args:
        audit: checks for the writes of other clusters, if there can be any.
        upgrade: returns the field of that name for the objects' headers.
    """

    def __init__(
        self,
        host: ShipperHost,
        replica: Replica,
        storage: Storage,
        store: ClusterArchive,
        rules: ShippingRules,
        *,
        log: logging.Logger,
        audit: Audit | None = None,
        upgrade: Callable[[], Upgrade | None] = lambda: None,
    ) -> None:
        self._upgrade = upgrade
        assert storage.cluster_info is not None, "a replica belongs to a cluster"
        self._cluster_id = storage.cluster_info.cluster_id
        self._host = host
        self._log = log
        self._replica = replica
        self._raft = replica.raft
        self._storage = storage
        self._store = store
        self._rules = rules
        self._poll_ns = min(POLL_NS, rules.interval_ns // 4)
        self._writes, self._polled_at = -1, host.now()
        # An entry by which the last write was applied, and the revision of that write.
        self._written = 0, 0
        # The writes that a restore would lack.
        self._marks: list[_Mark] = []
        # The last base, and the segments after it.
        self._base: Archived | None = None
        self._segments: list[Archived] = []
        # The last entry that a restore would reach, and the entry that the next segment follows.
        self._restorable = -1
        self._position: Archived | None = None
        # The entry up to which a new base waits for the segments.
        self._awaited = -1
        self._backoff_ns = 0
        self._listing_due_at = self._retry_at = self._base_retry_at = host.now()
        self._is_writing_base = self._is_flushing = self._has_ended = False
        self._errors: dict[str, Exception] = {}
        # An object whose entries this cluster never committed.
        self._foreign: Archived | None = None
        self._audit, self._is_auditing = audit, False
        self._started_at = host.now()
        # How many more announcements of each member count without a listing.
        self._trusted: dict[NodeId, int] = {}
        # The last entry that this process has tried to store in a segment.
        self._uploaded = 0
        self._noted: tuple[NodeId, str] | None = None

    def lag_ns(self) -> int:
        """Return the age of the oldest write that this member does not know to be restorable, or 0."""
        if self._audit is not None and (since := self._audit.unconfirmed_since) is not None:
            return max(1, self._host.now() - since)
        if self._marks:
            return max(1, self._host.now() - self._marks[0].since)
        is_current = self._replica.revisions.last_write == self._writes or self._last_applied() <= self._restorable
        return 0 if is_current else max(1, self._host.now() - self._polled_at)

    @property
    def error(self) -> Exception | None:
        """Why the last attempt at a segment or a base failed, or why a restore could not choose this archive."""
        return next(iter(self._errors.values()), self._audit.error if self._audit else None)

    @property
    def has_base(self) -> bool:
        return self._base is not None

    @property
    def has_uploaded(self) -> bool:
        return bool(self._uploaded)

    @property
    def has_found_copy(self) -> bool:
        """Whether the last attempt failed because another copy of the data directory has used the archive."""
        return self._foreign is not None and isinstance(self._errors.get(SEGMENT), FileExistsError)

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            await self._keep_shipping()
        finally:
            self._has_ended = True

    async def _keep_shipping(self) -> None:
        while True:
            self._note_writes()
            self._note_announcement()
            lacks_objects = self._audit is not None and self._audit.lacks_objects
            if lacks_objects:
                self._listing_due_at = self._host.now()
            is_due = self._host.now() >= self._retry_at and (
                lacks_objects or self._is_due() or self._must_look_for_base()
            )
            if is_due and not await self._try(SEGMENT, self._ship):
                self._listing_due_at = self._host.now()
                self._retry_at = self._host.now() + self._rules.interval_ns
            self._start_audit()
            await self._host.sleep(self._poll_ns // 10 if self._is_flushing else self._poll_ns)

    def _start_audit(self) -> None:
        """Start a check if one is due. A survey can take long, so no segment waits for it."""

        async def check(audit: Audit) -> None:
            await audit.check(self._restorable)
            self._is_auditing = False

        audit, is_shipping = self._audit, self.has_base and (self._raft.role is LEADER or self.has_uploaded)
        if audit is not None and not self._is_auditing and audit.is_due(is_shipping=is_shipping):
            self._is_auditing = True
            self._host.start_soon(partial(check, audit))

    async def flush(self) -> bool:
        """Make ``run`` ship at once until ``maintain``. Return whether the writes so far became restorable."""
        self._errors.clear()
        if self.has_base and not await self._try(SEGMENT, self._list) and self.has_found_copy:
            return False  # Another copy's segments may hide those that were shipped.
        self._note_writes()
        index = self._marks[-1].last if self._marks else -1
        self._is_flushing, self._retry_at, self._base_retry_at = True, self._host.now(), self._host.now()
        while self._restorable < index and not self._errors and not self._has_ended:
            await self._host.sleep(self._poll_ns // 10)
        return self._restorable >= index

    async def maintain(self) -> None:
        """After the last flush, store an overdue base and prune. A short-lived node has no other time for that."""
        was_writing = self._is_writing_base
        await self._wait_for_base()
        self._is_flushing = False
        if self.has_base and not self._errors and (was_writing or self._is_base_due()):
            self._is_writing_base = True
            await self._renew_base()

    async def wait_for_audit(self) -> None:
        """Check the shipped writes, so that a node that is stopping logs their conflict."""
        # A running check may have begun before the last segment.
        for _ in range(2):
            self._start_audit()
            while self._is_auditing:
                await self._host.sleep(self._poll_ns // 10)

    async def _wait_for_base(self) -> None:
        while self._is_writing_base:
            await self._host.sleep(self._poll_ns // 10)

    def _note_announcement(self) -> None:
        """Follower: count the segment that a member with the same storage has announced."""
        notice = self._replica.shipped
        if notice is None or notice == self._noted or self._raft.role is LEADER:
            return
        self._noted, segment = notice, parse_archived(notice[1], 0)
        if self._trusted.get(notice[0]) and segment is not None and segment.last > self._restorable:
            self._trusted[notice[0]] -= 1
            self._position = max(segment, self._position or segment)
            self._advance(segment.last)
            self._errors.clear()

    def _note_writes(self) -> None:
        writes = self._replica.revisions.last_write
        if not self._raft.applied:
            return
        index = self._last_applied()
        if writes != self._writes and index > self._restorable:
            since = self._marks.pop().since if len(self._marks) >= MARKS_MAX else self._polled_at
            self._marks.append(_Mark(index, writes, since))
        if writes != self._written[1]:
            self._written = index, writes
        self._writes, self._polled_at = writes, self._host.now()

    def _last_applied(self) -> int:
        """Return the last entry that has changed the state, even if it is not finished."""
        return self._raft.applied + self._replica.is_applying

    def _is_due(self) -> bool:
        """Return whether it is this member's turn, as far as it knows the archive."""
        position, now, is_leader = self._position, self._host.now(), self._raft.role is LEADER
        factor = 1 if is_leader else FOLLOWER_INTERVALS
        if self._raft.is_restoring:
            return False
        may_write_base = not self._is_writing_base and now >= self._base_retry_at
        if self._has_backlog(factor) or (may_write_base and self._errors.keys() & {BASE, PRUNING}):
            return True
        if position is None and is_leader:
            # Without a base, the first write would have to wait for one.
            return bool(self._marks) or (may_write_base and now - self._started_at >= self._rules.interval_ns)
        # The writes in pending segments wait only for the base, which a follower leaves to the one that shipped them.
        owes_base = is_leader or self._is_flushing or (position is not None and self._uploaded >= position.last > 0)
        after = -1 if position is None or (may_write_base and owes_base) else position.last
        since = next((mark.since for mark in self._marks if mark.last > after), None)
        return since is not None and (self._is_flushing or now - since >= factor * self._rules.interval_ns)

    def _must_look_for_base(self) -> bool:
        """Return whether a follower's writes wait for another member's base. Only a listing shows that it arrived."""
        if self._raft.role is LEADER or self._raft.is_restoring or self._position is None or not self._marks:
            return False
        due_at = self._listing_due_at + FOLLOWER_INTERVALS * self._rules.interval_ns
        return self._marks[0].last <= self._position.last and self._host.now() >= due_at

    def _has_backlog(self, factor: int) -> bool:
        """Return whether compaction is coming close to unshipped entries, or a base is waiting for them."""
        config, position = self._raft.config, self._position
        kept = [each * factor // BACKLOG_DIVISOR for each in (config.log_entries_kept, config.log_bytes_kept)]
        urgent = max(self._raft.log.compaction_limit(*kept), self._awaited)
        return position is not None and position.last < urgent and position.last < self._last_shippable()

    async def _try(self, kind: str, step: Callable[[], Awaitable[None]]) -> bool:
        """Run *step*, which stores objects of this *kind* or prunes them. Return whether it succeeded."""
        try:
            await step()
        except Exception as error:
            if str(error) != str(self._errors.get(kind)):
                is_expected = isinstance(error, OSError | HutonError)
                action = "delete old objects" if kind == PRUNING else f"store a {kind}"
                reason = error if getattr(error, "filename", None) else getattr(error, "strerror", None) or error
                self._log.error("continuous backup cannot %s: %s", action, reason, exc_info=not is_expected)
            self._errors[kind] = error
            return False
        if self._errors.pop(kind, None) is not None:
            self._base_retry_at = min(self._base_retry_at, self._host.now() + self._rules.interval_ns)
            self._log.info("continuous backup works again")
        return True

    # ------------------------------------------------------------------ the archive

    async def _list(self) -> None:
        """Catch up with the other members' objects, and notice those that were deleted."""
        known, notice = (self._base, self._position), self._replica.shipped
        objects = await self._store.list_tail()
        if (self._base, self._position) != known:
            return  # The listing may lack the object that this member has stored meanwhile.
        if notice is not None:
            is_shared = any(each.name == notice[1] and each.last > self._uploaded for each in objects)
            self._trusted[notice[0]] = ANNOUNCEMENTS_TRUSTED * is_shared
        catalog = Catalog(objects)
        if catalog.bases and catalog.bases[-1] != self._base:
            self._errors = {kind: error for kind, error in self._errors.items() if kind == SEGMENT}
        tail = max([*catalog.bases, *catalog.segments], default=None)
        if tail is not None:
            await self._check_history(tail)
            for older, newer in pairwise(catalog.segments if not self._raft.other_voters else []):
                if newer.first <= older.last:  # Two copies may have shipped at once.
                    await self._check_history(older)
            if (self._base, self._position) != known:
                return  # Likewise during these checks.
            if self._base is None and tail.last + 1 >= self._raft.status().first_index:
                self._position = None  # Another member has begun the archive first, perhaps at an earlier entry.
        self._adopt(catalog)
        if self._audit is not None:
            self._audit.lacks_objects = False
        if self._position is None or (tail is not None and tail.last >= self._position.last):
            self._position = tail

    def _adopt(self, catalog: Catalog) -> None:
        self._base = catalog.bases[-1] if catalog.bases else None
        self._segments = [each for each in catalog.segments if self._base is None or each.last > self._base.last]
        self._advance(catalog.ranges[-1][-1].last if catalog.ranges else -1)

    def _advance(self, restorable: int) -> None:
        if restorable < self._restorable:
            self._log.warning("continuous backup has lost objects, and needs a new base")
            self._marks.insert(0, _Mark(self._restorable, 0, self._host.now()))
        # The member that has shipped a write audits it.
        own = restorable if self._raft.role is LEADER else min(restorable, self._uploaded)
        if self._audit and self._marks and self._marks[0].last <= own:
            self._audit.note_shipped(self._marks[0].since, is_alone=not self._raft.other_voters)
        self._restorable = restorable
        self._marks = [mark for mark in self._marks if mark.last > restorable]

    async def _check_history(self, archived: Archived) -> None:
        """Raise ``OSError`` if the log shows that this cluster never committed the last entry of *archived*."""
        raft = self._raft
        if archived.last > raft.log.last_index and raft.role is LEADER and not raft.other_voters:
            self._foreign = archived
        elif archived.last <= self._last_shippable():
            with suppress(LookupError, CorruptRecord):
                if await self._read_stamp(archived.last) != archived.stamp:
                    self._foreign = archived
        if archived == self._foreign:
            raise OSError(
                errno.EEXIST,
                "the archive has writes that this node lacks, so its data directory is a copy or is outdated. "
                "Restore the archive, or move it away to keep this node's data",
            )

    # ------------------------------------------------------------------ segments

    async def _ship(self) -> None:
        raft, rules, now = self._raft, self._rules, self._host.now()
        if raft.role is not LEADER or now >= self._listing_due_at:
            await self._list()
            self._listing_due_at = now + LISTING_INTERVALS * rules.interval_ns * (raft.role is LEADER)
            if not self._is_due():
                return
        await self._store_segments()
        is_wanted = self._is_base_due() or self._errors.keys() & {BASE, PRUNING}
        if is_wanted and not self._is_writing_base and self._host.now() >= self._base_retry_at:
            self._is_writing_base = True
            self._host.start_soon(self._renew_base)

    async def _store_segments(self) -> None:
        self._note_writes()
        if self._position is None and self._is_writing_base:
            return  # That base may precede the entries that are shippable now, so it decides where the segments begin.
        raft, last = self._raft, self._last_shippable()
        revision = self._replica.revision if last == raft.applied and not self._replica.is_applying else None
        try:
            while self._position is not None and self._position.last < last:
                await self._store_segment(self._position, last, revision)
        except (LookupError, CorruptRecord) as error:
            self._log.warning("continuous backup has a gap, and continues with a new base: %s", error)
            self._position = None
        if self._position is None:
            # The base will have at least this entry.
            with suppress(LookupError, CorruptRecord):
                last = self._last_shippable()
                self._position = Archived(last, 0, await self._read_stamp(last), 0, 0, PENDING, 0)

    def _begin_segments(self, index: int, stamp: int) -> None:
        """Let the segments follow the entry *index* of a coming base, unless they already have a position."""
        if self._position is None:
            self._position = Archived(index, 0, stamp, 0, 0, PENDING, 0)

    def _last_shippable(self) -> int:
        """Return the last committed entry on the disk. Beyond it, the disk may still have a former leader's entries."""
        return min(self._raft.applied, self._raft.status().durable_index)

    async def _read_stamp(self, index: int) -> int:
        return (await self._host.run_blocking(lambda _: self._storage.read_log(Index(index), Index(index), 0)))[0].stamp

    async def _store_segment(self, previous: Archived, last: int, revision: int | None) -> None:
        """Store the entries after *previous*, at most up to *last*, after which the cluster is at *revision*.

        Raises:
            LookupError: the log no longer has the first of them.
        """
        await self._check_history(previous)
        first, version = previous.last + 1, self._replica.revisions.version
        end, stamp, body = await self._host.run_blocking(partial(self._read_entries, first, last))
        known, wall_offset = revision if end == last else None, self._wall_offset()
        written = self._written[1] if self._written[0] <= end else 0
        at_least = max(previous.revision, written, *[mark.revision for mark in self._marks if mark.last <= end])
        header = SegmentHeader(
            self._cluster_id, version, end, first, previous.stamp, known, wall_offset, self._upgrade()
        )
        content = encode_header(header) + body
        kind = SEGMENT if previous.last <= self._restorable else PENDING
        time_ms = wall_time_ms(stamp, wall_offset)
        segment = Archived(end, first, stamp, at_least, time_ms, kind, len(content))
        self._uploaded = max(end, self._uploaded)
        await self._upload_segment(segment, content)
        self._segments.append(segment)
        self._position = segment
        if previous.last <= self._restorable:
            self._advance(max(end, self._restorable))
            self._replica.announce_shipped(segment.name)

    async def _upload_segment(self, segment: Archived, content: bytes) -> None:
        await self._store.upload(segment, lambda count, offset: content[offset : offset + count])

    def _read_entries(self, first: int, last: int, pause: Callable[[], object]) -> tuple[int, int, bytes]:
        """Return the last index, the last stamp and the compressed entries of a segment."""
        parts, size, stamp = [], 0, 0
        while first <= last and size < self._rules.segment_bytes:
            entries = self._storage.read_log(Index(first), Index(last), min(READ_BYTES, self._rules.segment_bytes))
            parts.append(encode_entries(entries))
            first, size, stamp = first + len(entries), size + len(parts[-1]), entries[-1].stamp
            pause()
        return first - 1, stamp, compress_entries(parts)

    def _wall_offset(self) -> int:
        cluster_time = max(self._replica.cluster_time, self._raft.clock.estimate(self._host.now()))
        return self._host.utc() - cluster_time

    # ------------------------------------------------------------------ bases

    def _is_base_due(self) -> bool:
        base, position, rules = self._base, self._position, self._rules
        if base is None or position is None or position.last > self._restorable:
            return True
        if self._is_flushing:
            return False
        interval_of = self._store.retention.interval_of
        is_long = rules.replay_share([base, *self._segments]) >= 1
        return position.last > base.last and (is_long or interval_of(position) != interval_of(base))

    async def _renew_base(self) -> None:
        """Store a base if one is due, and prune the archive."""
        started_at, rules = self._host.now(), self._rules
        is_good = await self._try(BASE, self._store_base)
        # The pause keeps a member that fails, or that compaction keeps overtaking, from writing nothing but bases.
        pause_ns = 0 if is_good and self._is_flushing else self._host.now() - started_at
        # A node is often stopped in order to restore an earlier moment.
        if is_good and not self._is_flushing:
            is_good = await self._try(PRUNING, self._store.prune)
        self._backoff_ns = 0 if is_good else min(2 * self._backoff_ns or rules.interval_ns, rules.backoff_ns_max)
        self._is_writing_base, self._base_retry_at = False, self._host.now() + max(pause_ns, self._backoff_ns)

    async def _store_base(self) -> None:
        if not self._is_base_due():
            return
        index, revision = self._last_applied(), self._replica.revisions.last_write
        await self._wait_for_checkpoint(index)
        if self._replica.comparison.is_disputed:
            raise OSError(errno.EAGAIN, "this member's state may differ from those of the others")
        async with self._host.open_snapshot() as reader:
            snapshot = reader.snapshot
            self._begin_segments(snapshot.index, snapshot.stamp)
            self._note_writes()
            # Members continue from the last object, so the entries before it would never be shipped.
            self._awaited = snapshot.index
            await self._wait_until(
                lambda: self._position is None or self._position.last >= snapshot.index, "the segments are delayed"
            )
            revision = max([revision, *[mark.revision for mark in self._marks if mark.last <= snapshot.index]])
            time_ms = wall_time_ms(snapshot.stamp, self._wall_offset())
            async with self._host.open_spool(reader.size) as spool:
                size, read = await self._encode_base(reader, spool)
                base = Archived(snapshot.index, 0, snapshot.stamp, revision, time_ms, BASE, size)
                await self._store.upload(base, read)
        self._log.info("wrote a base for continuous backup at entry %d: %d bytes", base.last, base.size)
        self._adopt(Catalog([max(base, self._base or base), *self._segments]))
        self._position = self._position or base

    async def _encode_base(
        self, reader: SnapshotReader, spool: Spool | None
    ) -> tuple[int, Callable[[int, int], bytes]]:
        """Return the size of the base, and a function that reads it. With a *spool*, it is compressed."""
        snapshot, config = reader.snapshot, self._replica.config
        limits = (config.session_idle_ns, config.sessions_max, config.clients_idle_ns, config.clients_max)
        about = (self._cluster_id, snapshot.configuration.version, snapshot.index, encode_snapshot(0, b"", snapshot))
        head = encode_header(BaseHeader(*about, reader.size, reader.digest, limits, spool is not None, self._upgrade()))

        def compress(target: Spool, offset: int, _pause: object) -> None:
            target.write(compress_block(reader.read(offset, BLOCK_BYTES)))

        def read(count: int, offset: int) -> bytes:
            start = head[offset : offset + count]
            count, offset = count - len(start), max(0, offset - len(head))
            return start + (reader.read(offset, count) if spool is None else spool.read(count, offset))

        if spool is None:
            return len(head) + reader.size, read
        for offset in range(0, reader.size, BLOCK_BYTES):
            await self._host.run_blocking(partial(compress, spool, offset))
        return len(head) + spool.size, read

    async def _wait_for_checkpoint(self, index: int) -> None:
        def has_checkpoint() -> bool:
            if self._raft.checkpoint_index < index:
                self._host.start_checkpoint()
            return self._raft.checkpoint_index >= index and not self._raft.is_restoring

        await self._wait_until(has_checkpoint, "the node has not written a checkpoint: is its disk full?")

    async def _wait_until(self, condition: Callable[[], bool], problem: str) -> None:
        deadline = self._host.now() + BASE_WAIT_NS
        while not condition():
            if self._host.now() > deadline:
                raise TimeoutError(errno.ETIMEDOUT, problem)
            await self._host.sleep(self._poll_ns // 10)
