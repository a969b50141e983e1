"""Rebuild a cluster's state at one moment from its archive. All functions block."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import BinaryIO, Final

from huton.core.archive.catalog import Archived, Catalog, format_time
from huton.core.archive.formats import BaseHeader, SegmentHeader, read_block, read_entries, read_header, wall_time_ms
from huton.core.archive.history import Fork, Timeline
from huton.core.bootstrap.force_new_cluster import apply_all_entries, apply_entry
from huton.core.kv.backup import backup_blocks
from huton.core.kv.commands import encode_command
from huton.core.kv.timeline import TIMELINE_KEY, TIMELINES_SINCE, BeginTimeline, raise_job_ids
from huton.core.raft.types import COMMAND, Entry, NodeId, RaftConfig, Term
from huton.core.replica import ReplicaConfig
from huton.core.replica.revisions import revision_record
from huton.core.replica.sessions.encoding import NO_SESSION, encode_batch
from huton.core.statemachine import FIRST_KEY, StateReader
from huton.core.storage.checkpoint_batch import CheckpointBatch
from huton.core.storage.interface import ClusterInfo, Storage
from huton.core.storage.records import decode_snapshot
from huton.errors import CorruptRecord

OVERLAY_BYTES_MAX: int = 8 << 20
"""A replay moves its changes from memory to the storage once they have this size."""

OpenObject = Callable[[Archived], AbstractContextManager[BinaryIO]]
"""Opens an object of the archive. A missing one raises ``FileNotFoundError``, also during a read."""


@contextmanager
def replay_archive(
    catalog: Catalog,
    open_object: OpenObject,
    new_storage: Callable[[], AbstractContextManager[Storage]],
    index: int,
    time_ms: int | None = None,
    *,
    list_again: Callable[[], Catalog] | None = None,
) -> Iterator[Replay]:
    """Provide the state after the entry *index*, and after all further entries up to the time *time_ms*.

    Args:
        new_storage: creates an empty storage, and removes it afterwards.
        list_again: returns the current catalog. A running node may have merged the segments of *catalog*.

    Raises:
        CorruptRecord: an object is missing or damaged. The message names the last good time.
        FormatTooNew, OSError: the archive cannot be read.
    """
    problem = ""
    for base in reversed([base for base in catalog.bases if base.last <= index]):
        with new_storage() as storage:
            try:
                with open_object(base) as file:
                    replay = Replay(base, file, storage)
            except (CorruptRecord, FileNotFoundError) as error:
                problem = problem or _describe(base, error)
                continue  # The previous base may lead to the same state.
            try:
                replay.advance(catalog, open_object, index, time_ms, list_again or (lambda: catalog))
            except CorruptRecord as error:
                later = [each for each in catalog.bases if each.last > max(index, replay.applied.index)]
                raise CorruptRecord(
                    f"{problem}{' and ' * bool(problem)}{error}. The last good time is {format_time(replay.time_ms)}"
                    + (f", and the next one is {format_time(later[0].time_ms)}" if later else "")
                    + ": pass a good time to 'huton restore --at'"
                ) from None
            replay.skipped = problem
            yield replay
            return
    first = f". The first good time is {format_time(catalog.bases[0].time_ms)}" if catalog.bases and not problem else ""
    raise CorruptRecord((problem or "the archive has no base") + (first or ". Restore a scheduled backup by name"))


def forked_records(state: StateReader, command: BeginTimeline) -> Iterator[tuple[bytes, bytes]]:
    """Yield the initial state of the cluster that continues *state*: everything but the sessions."""
    yield revision_record(command.floor)
    yield command.record()
    yield from raise_job_ids((each for each in state.scan(FIRST_KEY, None) if each[0] != TIMELINE_KEY), command.floor)


def _describe(archived: Archived, error: Exception) -> str:
    return f"{archived.path} is {'missing' if isinstance(error, FileNotFoundError) else f'unusable ({error})'}"


class Replay:
    """A state in the empty *storage* that starts as *base*, whose content is *file*.

    Attributes:
        applied: the state.
        time_ms: the wall-clock time of its last entry.
        skipped: why a later base was not used, or "".
        upgrade: as in the header of the last object.
    """

    def __init__(self, base: Archived, file: BinaryIO, storage: Storage) -> None:
        header = read_header(file, BaseHeader)
        snapshot = self._snapshot = decode_snapshot(0, b"", header.snapshot, "base")
        if (snapshot.index, snapshot.stamp) != (base.last, base.stamp):
            raise CorruptRecord("its content does not match its name")
        storage.save_cluster_info(ClusterInfo(header.cluster_id, snapshot.configuration))
        with closing(storage.write_snapshot(snapshot, header.size, header.digest)) as writer:
            while chunk := read_block(file, header):
                writer.write(chunk)
            writer.finish()
            storage.restore(writer)
        session_idle_ns, sessions_max, clients_idle_ns, clients_max = header.session_limits
        config = ReplicaConfig(
            raft=RaftConfig(id=NodeId("replay")),
            session_idle_ns=session_idle_ns,
            sessions_max=sessions_max,
            clients_idle_ns=clients_idle_ns,
            clients_max=clients_max,
            history_bytes_max=0,
        )
        self.applied: Final = apply_all_entries(config, snapshot, storage.state(), ())
        self.time_ms, self.skipped, self.upgrade = base.time_ms, "", header.upgrade
        self._cluster_id = header.cluster_id
        self._storage = storage

    @property
    def revision(self) -> int:
        return self.applied.revisions.last if self.applied.revisions.is_counted else self.applied.index

    def backup_blocks(self, time_ms: int | None) -> Iterator[bytes]:
        """Yield a backup of the state. TTLs have the time that was left at *time_ms*, or else at the last entry."""
        overlay = self.applied.overlay
        return backup_blocks(
            overlay,
            revision=self.revision,
            cluster_time=overlay.cluster_time + max(0, (time_ms or 0) - self.time_ms) * 10**6,
            cluster_id=self._cluster_id,
            written_ns=self.time_ms * 10**6,
        )

    def advance(
        self,
        catalog: Catalog,
        open_object: OpenObject,
        index: int,
        time_ms: int | None,
        list_again: Callable[[], Catalog],
    ) -> None:
        """Apply entries as ``replay_archive`` describes.

        Raises:
            CorruptRecord: the next entry is missing or damaged, or has had another effect.
        """
        applied, last = self.applied, 0 if catalog.last is None else catalog.last.last
        while applied.index < index or (time_ms is not None and self.time_ms < time_ms and applied.index < last):
            following = next(catalog.containing(applied.index + 1), None)
            if following is not None and following.begins is not None:
                self._begin(following.begins)
                continue
            try:
                segment, header, entries = self._read_next(catalog, open_object)
            except CorruptRecord:
                tried, catalog = {each.path for each in catalog.containing(applied.index + 1)}, list_again()
                if any(each.path not in tried for each in catalog.containing(applied.index + 1)):
                    continue
                if time_ms == self.time_ms:
                    return  # The last good time is always restorable, even if more entries have that millisecond.
                raise
            start_ms, self.upgrade = self.time_ms, header.upgrade
            for entry in entries:
                entry_ms = wall_time_ms(entry.stamp, header.wall_offset) + segment.correction_ms
                if applied.index >= index and (time_ms is None or entry_ms > time_ms):
                    return
                apply_entry(applied, entry)
                self.time_ms = entry_ms
                if applied.overlay.bytes_active >= OVERLAY_BYTES_MAX:
                    self._save_changes()
            if header.revision not in (None, self.revision):
                self.time_ms = start_ms
                raise CorruptRecord(
                    f"the replay of entry {header.last} ends at revision {self.revision} instead of {header.revision}"
                )

    def fork(self) -> Fork:
        """Return the entry with which a new timeline continues this state. The storage then has all its data."""
        self._save_changes()
        version = max(self.applied.revisions.version, TIMELINES_SINCE)
        return Fork(self.applied.index + 1, self.applied.overlay.cluster_time, self.time_ms, version)

    def _begin(self, timeline: Timeline) -> None:
        """Apply the first entry of *timeline*. ``forked_records`` has the same effect."""
        applied, fork = self.applied, timeline.fork
        if fork is None or fork.stamp != applied.overlay.cluster_time:
            raise CorruptRecord(f"the timeline {timeline.name} continues another history")
        self._cluster_id = bytes.fromhex(timeline.cluster_id)
        applied.sessions.close_all()
        applied.revisions.change_version(fork.index, fork.data_version)
        command = encode_command(BeginTimeline(self._cluster_id, timeline.floor, b""))
        apply_entry(applied, Entry(Term(1), COMMAND, fork.stamp, encode_batch([(NO_SESSION, 0, [(0, command)])])))

    def _read_next(self, catalog: Catalog, open_object: OpenObject) -> tuple[Archived, SegmentHeader, list[Entry]]:
        """Return a segment that continues the state, its header, and its new entries."""
        first, problem = self.applied.index + 1, ""
        for segment in catalog.containing(first):
            try:
                with open_object(segment) as file:
                    header, entries = read_header(file, SegmentHeader), read_entries(file)
                self._check_segment(segment, header, entries)
            except (CorruptRecord, FileNotFoundError) as error:
                problem = problem or _describe(segment, error)
            else:
                return segment, header, entries[first - segment.first :]
        raise CorruptRecord(problem or f"the segment with entry {first} is missing")

    def _check_segment(self, segment: Archived, header: SegmentHeader, entries: list[Entry]) -> None:
        if (header.first, header.last, len(entries)) != (segment.first, segment.last, segment.last - segment.first + 1):
            raise CorruptRecord("its content does not match its name")
        known = self.applied.index + 1 - segment.first
        stamp = entries[known - 1].stamp if known else header.previous_stamp
        if (header.cluster_id, stamp) != (self._cluster_id, self.applied.overlay.cluster_time):
            raise CorruptRecord("it continues another history")

    def _save_changes(self) -> None:
        # The storage only holds the data, so its checkpoint keeps the base's metadata.
        self._storage.checkpoint(CheckpointBatch((), self.applied.overlay.seal()), self._snapshot)
        self.applied.overlay.drop_sealed()
