"""``DiskQueue``: the order of disk writes, and the events that the replica gets for them."""

from __future__ import annotations

from typing import Any, cast

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from huton.core.raft.effects import DropSnapshot, Persist, PersistSnapshot
from huton.core.raft.events import DiskSpaceChanged, PersistDeferred, Persisted
from huton.core.raft.types import Configuration, Entry, EntryKind, HardState, Index, Snapshot, Term
from huton.core.replica import Checkpoint
from huton.core.replica.comparison.scan import SCAN_ENTRY
from huton.core.replica.disk_queue import DiskQueue, checkpoint_fits, free_space_after
from huton.core.storage.checkpoint_batch import CheckpointBatch
from huton.core.storage.interface import FreeSpace, LogBounds
from huton.core.storage.invariants import check_batch

FREE_SPACE = FreeSpace(log=1 << 30, state=1 << 30, state_used=0, disk=1 << 31, reserve=2_000_000, page=4096)
NO_FREE_SPACE = attrs.evolve(FREE_SPACE, log=-1, state=-1, disk=0)


def snapshot(index: int) -> Snapshot:
    return Snapshot(Index(index), Term(1), index, Configuration(()))


def persist(seq: int, first: int, count: int = 1, size: int = 10) -> Persist:
    entries = tuple(Entry(Term(1), EntryKind.COMMAND, 1, bytes(size)) for _ in range(count))
    return Persist(seq=seq, hard_state=None, truncate_from=None, first_index=Index(first), entries=entries)


def checkpoint(index: int) -> Checkpoint:
    return Checkpoint(CheckpointBatch([(b"k", b"v")], {}), snapshot(index))


class Writer:
    """A stand-in for the writer of a received snapshot."""

    closed = False

    def close(self) -> None:
        self.closed = True


def test_queued_writes_form_one_batch() -> None:
    """All queued writes share one sync (group commit)."""
    queue = DiskQueue()
    queue.persist(persist(1, 1))
    assert queue.next_write() == [persist(1, 1)]
    queue.persist(persist(2, 2))
    queue.persist(persist(3, 3))
    assert queue.next_write() is None, "one at a time"

    assert queue.finish_write(FREE_SPACE) == (Persisted(1), None)
    assert queue.next_write() == [persist(2, 2), persist(3, 3)]
    assert queue.finish_write(FREE_SPACE) == (Persisted(3), None)
    assert queue.idle


def test_later_checkpoint_replaces_a_deferred_one() -> None:
    queue = DiskQueue()
    queue.checkpoint(checkpoint(1))
    queue.next_checkpoint()
    queue.defer_checkpoint()
    queue.checkpoint(later := checkpoint(2))
    assert queue.next_checkpoint() is later
    assert queue.finish_checkpoint(FREE_SPACE).snapshot == later.snapshot
    assert queue.next_checkpoint() is None


def test_full_disk_and_freed_space_are_each_reported_once() -> None:
    """This holds even if both the log and a checkpoint run out of space."""
    queue = DiskQueue()
    queue.persist(persist(1, 1))
    queue.checkpoint(checkpoint(1))
    queue.next_write()
    assert queue.next_checkpoint() is not None
    reserve_bytes = NO_FREE_SPACE.reserve // 4 - 1
    assert queue.finish_write(NO_FREE_SPACE) == (
        Persisted(1),
        DiskSpaceChanged(has_space=False, reserve_bytes=reserve_bytes),
    )
    assert queue.defer_checkpoint() is None
    assert queue.check_free_space(NO_FREE_SPACE) is None

    little = attrs.evolve(FREE_SPACE, state=FREE_SPACE.reserve // 2)
    assert queue.check_free_space(little) == DiskSpaceChanged(
        has_space=False, reserve_bytes=3 * FREE_SPACE.reserve // 4
    )
    assert queue.check_free_space(little) is None
    assert not queue.check_free_space(FREE_SPACE).has_space  # The checkpoint must fit first.
    assert queue.next_checkpoint() == checkpoint(1)
    assert queue.finish_checkpoint(FREE_SPACE).snapshot == snapshot(1)
    assert queue.check_free_space(FREE_SPACE) == DiskSpaceChanged(has_space=True)
    assert queue.check_free_space(FREE_SPACE) is None


def test_commands_may_use_most_of_the_reserve_and_other_writes_all() -> None:
    """A new leader needs the reserve to commit earlier entries before it serves reads."""
    left = free_space_after([persist(1, 1, size=100_000)], NO_FREE_SPACE)
    assert left is not None
    assert left.log < -100_000
    assert free_space_after([persist(1, 1, size=1_300_000)], NO_FREE_SPACE) is not None
    assert free_space_after([persist(1, 1, size=1_500_000)], NO_FREE_SPACE) is None
    assert free_space_after([persist(1, 1, count=0)], NO_FREE_SPACE) == NO_FREE_SPACE
    assert checkpoint_fits(checkpoint(1), FREE_SPACE)
    assert not checkpoint_fits(checkpoint(1), NO_FREE_SPACE)


def test_only_membership_changes_and_their_scans_use_the_floor() -> None:
    floor = attrs.evolve(FREE_SPACE, log=-1_500_000, state=-1_500_000, disk=500_000)
    entries = (Entry(Term(1), EntryKind.CONFIGURATION, 1, b"members"), Entry(Term(1), EntryKind.COMMAND, 1, SCAN_ENTRY))
    change = attrs.evolve(persist(1, 1), entries=entries)

    assert free_space_after([change], floor) is not None
    assert free_space_after([change, persist(2, 3)], floor) is None
    assert not checkpoint_fits(checkpoint(1), floor)


@given(used=st.integers(0, 900), free=st.integers(100, 100_000))
def test_two_checkpoints_fit_beside_the_state(used: int, free: int) -> None:
    """The pages that one checkpoint replaces are only free after the next one is written."""
    page, queue = 4096, DiskQueue()
    queue.checkpoint(checkpoint(1))
    queue.next_checkpoint()
    free_space = FreeSpace(
        log=0, state=(free - 100) * page, state_used=used * page, disk=free * page, reserve=100 * page, page=page
    )

    reported = queue.finish_checkpoint(free_space)

    replaced = min(reported.changes_max, 2 * used)
    assert replaced * page + 2 * reported.bytes_max <= (free - 25) * page
    assert reported.changes_max >= 37


def test_snapshot_callback_reports_the_outcome() -> None:
    """It is called once, whether the snapshot is redundant, dropped, or aborted at shutdown."""
    queue, writers, ended = DiskQueue(), [Writer() for _ in range(3)], []
    sources = [
        queue.add_snapshot(cast("Any", writer), lambda taken, number=number: ended.append((number, taken)))
        for number, writer in enumerate(writers)
    ]
    queue.drop_snapshot(DropSnapshot(sources[0], redundant=True))
    queue.drop_snapshot(DropSnapshot(sources[1], redundant=False))
    assert queue.restoring
    queue.abort_snapshots()
    queue.abort_snapshots()

    assert ended == [(0, True), (1, False), (2, False)]
    assert all(writer.closed for writer in writers)
    assert not queue.restoring


def test_a_snapshot_that_waits_for_a_checkpoint_comes_before_the_next_one() -> None:
    """Otherwise a busy member would never restore it. The next checkpoint is then obsolete."""
    queue = DiskQueue()
    queue.checkpoint(checkpoint(5))
    assert queue.next_checkpoint() == checkpoint(5)
    restore = PersistSnapshot(1, snapshot(9), queue.add_snapshot(cast("Any", Writer()), lambda _: None))
    queue.persist(restore)
    assert queue.next_write() is None
    queue.finish_checkpoint(FREE_SPACE)
    queue.checkpoint(checkpoint(7))
    assert queue.next_checkpoint() is None

    assert queue.next_write() is restore
    assert queue.next_checkpoint() is None
    assert queue.finish_restore(cast("Any", None)).seq == 1
    assert queue.next_checkpoint() is None


class DiskQueueMachine(RuleBasedStateMachine):
    """Random requests from a replica to a disk that is slow and sometimes full.

    The log on disk never has a gap (``check_batch`` verifies that). No checkpoint is written that is older than the
    state, or concurrently with a snapshot.
    """

    def __init__(self) -> None:
        super().__init__()
        self.queue = DiskQueue()
        self.free_space = FREE_SPACE
        self.seq = self.reported = 0
        # The replica's view of the log, and the log on disk.
        self.last = 0
        self.log = LogBounds(HardState(Term(1), None), snapshot(0), Index(0))
        self.state = self.asked = 0
        self.write: Any = None
        self.written: Any = None

    @rule(count=st.integers(0, 3), size=st.sampled_from([10, 5_000_000]))
    def append(self, count: int, size: int) -> None:
        self.seq += 1
        self.queue.persist(persist(self.seq, self.last + 1, count, size))
        self.last += count

    @rule(beyond=st.integers(1, 5))
    def restore(self, beyond: int) -> None:
        self.seq += 1
        self.last += beyond
        source = self.queue.add_snapshot(cast("Any", Writer()), lambda _: None)
        self.queue.persist(PersistSnapshot(self.seq, snapshot(self.last), source))

    @rule()
    def request_checkpoint(self) -> None:
        if self.log.last_index > max(self.state, self.asked):
            self.asked = self.log.last_index
            self.queue.checkpoint(checkpoint(self.asked))

    @rule(full=st.booleans())
    def fill(self, full: bool) -> None:
        self.free_space = NO_FREE_SPACE if full else FREE_SPACE
        self.queue.check_free_space(self.free_space)

    @precondition(lambda self: self.write is None)
    @rule()
    def start_write(self) -> None:
        self.write = self.queue.next_write()
        if isinstance(self.write, PersistSnapshot):
            assert self.written is None, "a snapshot must not start during a checkpoint"

    @precondition(lambda self: self.write is not None)
    @rule()
    def finish_write(self) -> None:
        write, self.write = self.write, None
        if isinstance(write, PersistSnapshot):
            event = self.queue.finish_restore(cast("Any", None))
            self.log = LogBounds(self.log.hard_state, write.snapshot, write.snapshot.index)
            self.state = self.asked = write.snapshot.index
            self.on_persisted(event.seq)
            self.queue.close_snapshot(write.source, accepted=True)
        elif (left := free_space_after(write, self.free_space)) is not None:
            self.log = check_batch(write, self.log, Index(self.state))
            persisted, _ = self.queue.finish_write(left)
            self.on_persisted(persisted.seq)
        elif isinstance(event := self.queue.defer_write(), PersistDeferred):
            assert event.seq == write[0].seq
            assert self.queue.idle
            self.last = self.log.last_index
            self.reported = self.seq

    def on_persisted(self, seq: int) -> None:
        assert seq > self.reported
        self.reported = seq

    @precondition(lambda self: self.written is None)
    @rule()
    def start_checkpoint(self) -> None:
        self.written = self.queue.next_checkpoint()
        if self.written is not None:
            assert not isinstance(self.write, PersistSnapshot), "a checkpoint must not start during a restore"

    @precondition(lambda self: self.written is not None)
    @rule()
    def finish_checkpoint(self) -> None:
        effect, self.written = self.written, None
        if checkpoint_fits(effect, self.free_space):
            assert effect.snapshot.index > self.state
            self.state = effect.snapshot.index
            assert self.queue.finish_checkpoint(self.free_space).snapshot == effect.snapshot
        else:
            self.queue.defer_checkpoint()

    @invariant()
    def full_flag_is_consistent(self) -> None:
        if self.free_space is FREE_SPACE and self.write is None and self.written is None:
            self.queue.check_free_space(self.free_space)
            assert not self.queue.full


DiskQueueMachine.TestCase.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestDiskQueueMachine = pytest.mark.slow(DiskQueueMachine.TestCase)
