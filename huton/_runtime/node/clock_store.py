"""Keep a node's ``ClockRecord`` on disk, and let local reads see a gap in time before the log records it."""

from __future__ import annotations

from contextlib import suppress
from threading import Lock  # noqa: TID251  # starts no thread; the disk's threads call ``save``
from typing import Any, Final, NoReturn

import msgspec
import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.ticker import sleep_aligned
from huton._runtime.node.restore import Origin
from huton._util.system.loggers import get_logger
from huton.core.kv.leases import may_have_leases
from huton.core.replica import Replica
from huton.core.replica.clock_record import changed_record, restore_clock
from huton.core.storage.interface import ClockRecord, Storage
from huton.errors import NoSpace, StorageError

log = get_logger("huton.node")

CHECK_INTERVAL_NS: Final = 1_000_000_000
"""How often a node that writes nothing checks whether its wall clock has been set."""


class ClockStore:
    """Restores the clock of *replica* from *storage*, or else from the backup *origin*, and stores its changes."""

    def __init__(self, env: Env, storage: Storage, replica: Replica, origin: Origin | None) -> None:
        self._env: Final = env
        self._storage: Final = storage
        self._replica: Final = replica
        self._lock: Final = Lock()
        self._stored: ClockRecord | None = None
        self._retry_at = 0
        record = msgspec.msgpack.decode(storage.clock, type=ClockRecord) if storage.clock else None
        if record is None and origin and origin.epoch_ns is not None and origin.first_revision == replica.revision:
            # A restored log begins in term 1.
            record = ClockRecord(term=1, steady_since=(0, 0), offset=0, wall_offset=-origin.epoch_ns, boot_id=b"")
        if record is not None:
            # Here and below, the clocks are read in the order in which a pause between them loses time.
            restore_clock(replica.raft, record, env.clock.utc(), env.clock.now(), env.boot_id)

    def save(self) -> None:
        """Write the record if it has changed. This blocks, and any thread may call it."""
        with self._lock:
            record = self._changed()
            if record is not None and self._write(msgspec.msgpack.encode(record)):
                self._stored = record

    async def run(self) -> NoReturn:
        """Keep the record current while the node writes no log entries.

        Raises:
            StorageError: the disk failed.
        """
        clock, run_sync = self._env.clock, self._env.offload.run_sync
        try:
            if self._storage.clock and not self._replica.raft.config.counts_downtime:
                await run_sync(lambda: self._write(b""))
            while True:
                await sleep_aligned(clock, CHECK_INTERVAL_NS)
                if self._changed() is not None:
                    await run_sync(self.save)
        except OSError as error:
            raise StorageError(f"the disk failed: {error}") from error

    async def close(self) -> None:
        """If the stopped node leaves no lease behind, let the wall clock alone measure the downtime.

        The monotonic clock of a virtual machine can stand still while its host sleeps.
        """
        with suppress(OSError, StorageError), trio.CancelScope(shield=True):
            record = self._changed() or self._stored
            if record is not None and not may_have_leases(self._replica.state):
                encoded = msgspec.msgpack.encode(msgspec.structs.replace(record, boot_id=b""))
                await self._env.offload.run_sync(lambda: self._write(encoded))

    def _changed(self) -> ClockRecord | None:
        env = self._env
        now = env.clock.now()
        if now < self._retry_at:
            return None
        return changed_record(self._replica.raft, self._stored, now, env.clock.utc(), env.boot_id)

    def _write(self, record: bytes) -> bool:
        try:
            self._storage.save_clock(record)
        except NoSpace:
            if not self._retry_at:
                log.warning("no disk space to save the clock; if this node stops now, TTLs may not count its downtime")
            self._retry_at = self._env.clock.now() + CHECK_INTERVAL_NS
            return False
        return True


class StateAt:
    """Shows a live or pinned *state* at the later time *cluster_time*."""

    def __init__(self, state: Any, cluster_time: int) -> None:  # Any: a ``LiveState`` or a ``PinnedState``
        self._state = state
        self.cluster_time = cluster_time

    def __getattr__(self, name: str) -> Any:  # Any: the type depends on the state's attribute
        return getattr(self._state, name)

    def pin(self) -> StateAt:
        return StateAt(self._state.pin(), self.cluster_time)
