"""Run a ``Shipper`` on a real node."""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import trio

from huton._lmdb.directory import SNAPSHOTS_DIRECTORY
from huton._runtime.backups.directory import NewFile
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.checkpoint_pacing import yield_gil
from huton._runtime.node.driver import ReplicaDriver
from huton._util.system.files import free_disk_bytes
from huton.config import Config
from huton.core.storage.interface import SnapshotReader


class NodeShipperHost:
    """The ``ShipperHost`` of the replica that *driver* runs."""

    def __init__(self, config: Config, env: Env, driver: ReplicaDriver, nursery: ProtectedNursery) -> None:
        self.now: Final = env.clock.now
        self.utc: Final = env.clock.utc
        self.start_soon: Final = nursery.start_soon
        self._config = config
        self._env = env
        self._driver = driver

    def start_checkpoint(self) -> None:
        if self._driver.is_running and (checkpoint := self._driver.replica.start_early_checkpoint()):
            self._driver.disk.checkpoint(checkpoint)

    async def sleep(self, duration_ns: int) -> None:
        await self._env.clock.sleep_until(self.now() + duration_ns)

    async def run_blocking[T](self, function: Callable[[Callable[[], object]], T]) -> T:
        return await self._env.offload.run_sync(partial(function, yield_gil))

    @asynccontextmanager
    async def open_snapshot(self) -> AsyncIterator[SnapshotReader]:
        space = self._driver.disk.recent_free_space()
        # The node refuses writes at its reserve, so stop well before that.
        if space.disk < space.state_used + 2 * space.reserve:
            raise OSError(errno.ENOSPC, "the node's disk has no space for a copy of its data")
        reader = await self._driver.disk.read_snapshot()
        try:
            yield reader
        finally:
            with trio.CancelScope(shield=True):
                await self._env.offload.run_sync(reader.close)

    @asynccontextmanager
    async def open_spool(self, size: int) -> AsyncIterator[NewFile | None]:
        config, run_sync = self._config, self._env.offload.run_sync
        file = NewFile(config, config.data_dir / SNAPSHOTS_DIRECTORY / "base")
        try:
            await run_sync(file.create)
            free = await run_sync(partial(free_disk_bytes, config.data_dir))
            yield file if free > 2 * (size + config.disk_reserve_bytes) else None
        finally:
            await file.aclose()
