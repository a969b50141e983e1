"""Compact a member's files on request, or when it closes; see "Compaction" in docs/internals/disk.md."""
# ruff: noqa: ASYNC110  # polling keeps this rare work out of the driver's hot path

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from itertools import accumulate
from typing import TYPE_CHECKING, Final, NoReturn

import attrs
import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.wakeup import Wakeup
from huton._runtime.node.checkpoint_pacing import yield_gil
from huton._runtime.node.driver import ReplicaDriver
from huton._util.system.loggers import get_logger
from huton.core.raft.effects import Persist
from huton.core.raft.events import Checkpointed
from huton.core.raft.types import Index, NodeId, Snapshot
from huton.core.replica import Replica
from huton.core.replica.disk_queue import checkpoint_fits
from huton.core.storage.interface import Storage
from huton.core.wire.admin import ERROR_CHARACTERS_MAX, Compact, CompactionStatus
from huton.core.wire.handshake import member_name
from huton.errors import AdminRequestRefused, NoLeader, NoSpace, OutcomeUnknown, Overloaded, StorageError

if TYPE_CHECKING:
    from huton._lmdb.storage import LmdbStorage


log = get_logger("huton.disk")

POLL_INTERVAL_S: Final = 0.05

FREE_BYTES_MIN: Final = 2 << 20
"""A compaction does not begin with less free space, because a failed write to the log would stop the member."""

GAIN_BYTES_MIN: Final = 8 << 20
SIZE_FACTOR: Final = 4
"""Closing copies the state if its file exceeds this multiple of the used pages by ``GAIN_BYTES_MIN``."""

CLOSE_BYTES_MAX: Final = 256 << 20
CLOSE_RECORDS_MAX: Final = 250_000
"""A larger state would delay the close by seconds, so it is left to ``huton compact``."""

DELETED_DIVISOR: Final = 8
"""Closing saves the deletions in memory if their records take at least 1/8 of the used pages."""

REQUESTS_MAX: Final = 64
"""A member remembers the status of this many requests. An older one that is still waiting starts again."""


class Compactor:
    """Compacts this member while it serves, and asks other members to do so.

    Args:
        send: tries to deliver a message to another member.
        timeout_s: how long to wait for a silent member, or for a preparation that makes no progress.
    """

    def __init__(
        self,
        env: Env,
        storage: Storage,
        driver: ReplicaDriver,
        *,
        send: Callable[[NodeId, Compact | CompactionStatus], None],
        timeout_s: float,
    ) -> None:
        self._env, self._storage, self._driver = env, storage, driver
        self._send, self._timeout_s = send, timeout_s
        self._me = driver.replica.config.raft.id
        self._wakeup = Wakeup()
        # By request id: the status of the requests to this member, and the unread replies to its own requests.
        self._statuses: dict[int, CompactionStatus] = {}
        self._replies: dict[int, CompactionStatus | None] = {}

    async def request(self, member: NodeId) -> tuple[int, int]:
        """Have *member* compact its files, and return their size before and after. Cancelling does not stop it.

        For another member, the data version must be at least ``COMPACTION_SINCE``.

        Raises:
            AdminRequestRefused: the member cannot compact its files.
            OutcomeUnknown: the member does not reply.
        """
        id = self._env.random.getrandbits(63)
        try:
            silent_s = 0.0
            while silent_s < self._timeout_s:
                self._driver.check_open()
                self._replies[id] = None
                self._deliver(member, Compact(id=id))
                await trio.sleep(POLL_INTERVAL_S)
                status = self._replies[id]
                if status is not None and status.is_done:
                    if status.error:
                        raise AdminRequestRefused(status.error)
                    return status.bytes_before, status.bytes_after
                silent_s = silent_s + POLL_INTERVAL_S if status is None else 0
        finally:
            self._replies.pop(id, None)
        raise OutcomeUnknown(f"no reply from {member_name(member)}")

    def _deliver(self, to: NodeId, message: Compact | CompactionStatus) -> None:
        (self.handle_message if to == self._me else self._send)(to, message)

    def handle_message(self, sender: NodeId, message: Compact | CompactionStatus) -> None:
        """Handle a request or a reply from *sender*."""
        if isinstance(message, Compact):
            if message.id not in self._statuses:
                if len(self._statuses) >= REQUESTS_MAX:
                    del self._statuses[next(iter(self._statuses))]
                self._statuses[message.id] = CompactionStatus(id=message.id)
                self._wakeup.set()
            self._deliver(sender, self._statuses[message.id])
        elif message.id in self._replies:
            self._replies[message.id] = message

    async def run(self) -> NoReturn:
        """Execute requests. Those that arrive during a compaction share the next one."""
        while True:
            await self._wakeup.wait()
            while waiting := [id for id, status in self._statuses.items() if not status.is_done]:
                try:
                    before, after = await self._compact()
                    log.info("compacted the files from %d to %d bytes", before, after)
                    status = CompactionStatus(id=0, is_done=True, bytes_before=before, bytes_after=after)
                except (OSError, StorageError, NoLeader, trio.ClosedResourceError) as error:
                    log.warning("cannot compact the files: %s", error)
                    text = str(error).encode(errors="replace").decode()[-ERROR_CHARACTERS_MAX:]
                    status = CompactionStatus(id=0, is_done=True, error=text or type(error).__name__)
                self._statuses |= {id: attrs.evolve(status, id=id) for id in waiting if id in self._statuses}

    async def _compact(self) -> tuple[int, int]:
        storage, run_sync = _on_disk(self._storage), self._env.offload.run_sync
        if storage is None:
            raise StorageError("this member has no files")
        self._driver.check_open()
        before = await run_sync(storage.disk_usage)
        await run_sync(lambda: _make_room_to_begin(storage))
        await self._save_deletions()
        raft = self._driver.replica.raft
        self._driver.post_event(Checkpointed(raft.checkpoint_index, trims_log=True))
        await trio.sleep(POLL_INTERVAL_S)
        with trio.move_on_after(self._timeout_s):
            while storage.log_base < raft.log.base_index:
                await trio.sleep(POLL_INTERVAL_S)
        await run_sync(storage.release_log_pages)  # First, because it needs no space.
        await self._replace_state(storage)
        return sum(before), sum(await run_sync(storage.disk_usage))

    async def _save_deletions(self) -> None:
        """Wait until cleared and expired keys are swept, and a checkpoint has freed their pages, if possible."""
        driver, replica = self._driver, self._driver.replica
        with suppress(NoLeader, Overloaded):
            await driver.confirm_read()
        raft, index, deadline = replica.raft, -1, 0
        now, timeout_ns = self._env.clock.now, round(self._timeout_s * 1e9)
        while replica.is_maintenance_due() and (index != raft.applied or now() < deadline):
            if index != raft.applied:
                index, deadline = raft.applied, now() + timeout_ns
            await trio.sleep(POLL_INTERVAL_S)
        index, deadline = raft.applied, now() + timeout_ns
        while raft.checkpoint_index < index and not (raft.disk_full and now() > deadline):
            driver.check_open()
            if checkpoint := replica.start_early_checkpoint():
                driver.disk.checkpoint(checkpoint)
            await trio.sleep(POLL_INTERVAL_S)

    async def _replace_state(self, storage: LmdbStorage) -> None:
        disk, replica, run_sync = self._driver.disk, self._driver.replica, self._env.offload.run_sync
        raft = replica.raft
        copy = await disk.hold_state(lambda: run_sync(storage.start_compaction))

        async def copy_more() -> bool:
            self._driver.check_open()
            if not await run_sync(lambda: storage.continue_compaction(copy, yield_gil)):
                return True
            replica.overlay.rebase(storage.state())
            disk.on_rebased()
            # A long command that is paused may be in the middle of a scan of the old file.
            index = raft.applied
            while replica.is_applying and raft.applied == index and not raft.is_restoring:
                await trio.sleep(POLL_INTERVAL_S)
            return False

        try:
            while await disk.hold_state(copy_more):
                pass
        finally:
            with trio.CancelScope(shield=True):
                await run_sync(copy.close)
        await disk.try_release_replaced()


def _make_room_to_begin(storage: LmdbStorage) -> None:
    """Raise ``NoSpace`` unless ``FREE_BYTES_MIN`` are free, or the log's unused pages can provide them."""
    space = storage.free_space()
    if space.disk < FREE_BYTES_MIN and storage.disk_usage()[0] > space.log_used + GAIN_BYTES_MIN:
        storage.release_log_pages()
    if (free := storage.free_space().disk) < FREE_BYTES_MIN:
        raise NoSpace(f"not enough space to begin: {FREE_BYTES_MIN} bytes needed, {free} available")


def compact_at_close(replica: Replica, any_storage: Storage, wait_for_reads: Callable[[], None]) -> None:
    """Compact the files of the stopped *replica*, if that gains much and takes little time. Errors are only logged.

    *wait_for_reads* returns once other threads have finished their running reads of the state.
    """
    storage, overlay = _on_disk(any_storage), replica.overlay
    if storage is None or replica.raft.is_restoring or replica.has_partial_entry:
        return
    try:
        if sum(storage.disk_usage()) < GAIN_BYTES_MIN or not storage.is_trusted:
            return
        _save_and_trim(replica, storage)
        (log_bytes, state_bytes), space = storage.disk_usage(), storage.free_space()
        if log_bytes > space.log_used + GAIN_BYTES_MIN:
            storage.release_log_pages()
        is_small = space.state_used <= CLOSE_BYTES_MAX and storage.state_records <= CLOSE_RECORDS_MAX
        if is_small and state_bytes > SIZE_FACTOR * space.state_used + GAIN_BYTES_MIN:
            with closing(storage.start_compaction()) as copy:
                while not storage.continue_compaction(copy, yield_gil):
                    pass
            overlay.rebase(storage.state())
            wait_for_reads()
            storage.release_replaced()
    except (OSError, StorageError) as error:
        log.warning("cannot compact the files: %s", error)


def _save_and_trim(replica: Replica, storage: LmdbStorage) -> None:
    """Write a last checkpoint if it frees many pages, and drop the log entries that a sole member need not keep."""
    raft, overlay, space = replica.raft, replica.overlay, storage.free_space()
    bytes_kept = raft.config.log_bytes_kept_alone or raft.config.log_bytes_kept
    limit = min(raft.applied, raft.log.compaction_limit(raft.config.log_entries_kept, bytes_kept))
    is_log_long = not raft.peers and limit > raft.log.base_index and raft.log.size_up_to(limit) > GAIN_BYTES_MIN
    deleted = [key for key, value in overlay.layers()[-1].items() if value is None]
    sizes = accumulate(len(key) + len(value) for key in deleted if (value := overlay.base.get(key)) is not None)
    saved = raft.checkpoint_index
    # A start rebuilds the history of watches from the last checkpoint, so write one only if the state can shrink.
    _, state_bytes = storage.disk_usage()
    if state_bytes > GAIN_BYTES_MIN and any(size >= space.state_used // DELETED_DIVISOR for size in sizes):
        checkpoint = replica.start_early_checkpoint()
        if checkpoint is not None and checkpoint_fits(checkpoint, space):
            storage.checkpoint(checkpoint.changes, checkpoint.snapshot, checkpoint.log_summary)
            overlay.drop_sealed()
            saved = checkpoint.snapshot.index
    upto = min(limit, saved)
    if is_log_long and upto > storage.log_base and (term := raft.log.term_at(upto)) is not None:
        base = Snapshot(upto, term, raft.log.last_cluster_time, raft.log.configurations.at(upto))
        write = Persist(seq=0, hard_state=None, truncate_from=None, first_index=Index(0), entries=(), compact_to=base)
        storage.persist([write])


def _on_disk(storage: Storage) -> LmdbStorage | None:
    from huton._lmdb.storage import LmdbStorage  # Remote clients start faster without it.

    return storage if isinstance(storage, LmdbStorage) else None
