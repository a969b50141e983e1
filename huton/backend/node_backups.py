"""The scheduled and the continuous backups of a real node."""

from __future__ import annotations

import logging
from contextlib import ExitStack, suppress
from typing import Final

import trio

from huton.archive.shipper import Shipper, ShippingRules
from huton.backend.backup_scheduler import BackupScheduler, BackupTarget
from huton.backend.local import LocalBackend
from huton.base.object_url import archive_name, parse_object_url
from huton.base.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton.config import Config, restores_on_start
from huton.node.backups.archive_host import NodeShipperHost
from huton.node.backups.archive_store import open_store
from huton.node.backups.directory import BackupDirectory
from huton.node.backups.markers import MarkedDirectory, Markers
from huton.node.backups.objects import BackupObjects
from huton.node.backups.restore import Origin
from huton.node.driver import ReplicaDriver
from huton.storage.interface import Storage

__all__ = ["NodeBackups"]

log: Final = logging.getLogger("huton.backup")

STOPPING_S_MAX: Final = 600.0
"""A program that still runs this long after SIGTERM is not stopping, and its node returns to normal."""

STOPPING_POLL_S: Final = 0.01


class NodeBackups:
    """The backups that *config* asks for. No failure of a backup ends the node. Create this before the node starts."""

    def __init__(self, backend: LocalBackend, config: Config, origin: Origin | None) -> None:
        self._backend = backend
        self._config = config
        self._origin = origin
        target = parse_object_url(config.backup_url) if config.backup_url else config.backup_dir
        is_latest = origin is not None and origin.latest_of == str(target)
        # The cluster's first revision, if the target already has its data at that revision.
        self._restored = origin.first_revision if origin is not None and is_latest else None
        self._scheduler: BackupScheduler | None = None
        if config.backup_log_interval is not None:
            backend.core.ship_log = self._ship_log
        self._restores_on_start = restores_on_start(config)
        if self._restores_on_start:
            backend.core.prepare_for_kill = self.prepare_for_kill

    async def run(self) -> None:
        """Write the scheduled backups until the node stops."""
        with suppress(trio.ClosedResourceError):
            await self._backend.wait_ready()
            await self._get_scheduler().run()

    async def finish(self) -> None:
        """Back up the last writes, unless another process continues to run the node."""
        core = self._backend.core
        if core.driver is None or not core.driver.is_open or core.is_handing_over:
            return
        scheduler, is_alone = self._get_scheduler(), len(self._backend.status().members) == 1
        with trio.move_on_after(FINAL_BACKUP_TIMEOUT_S, shield=True):
            failure = await scheduler.finish(core.driver.drain_writes, core.shipper.flush if core.shipper else None)
            core.final_backup_error = failure if self._restores_on_start else None
            if failure is None and is_alone:
                await scheduler.prune_overdue()
                if core.shipper is not None:
                    await core.shipper.maintain()

    async def prepare_for_kill(self, survived: trio.Event) -> str | None:
        """Back up the writes so far, because the node may be killed at any moment. Return the reason for a failure.

        With continuous backup, a sole member then acknowledges writes only once they are shipped, until *survived*.
        """
        core = self._backend.core
        if core.driver is None or not core.guard.is_open:
            return core.final_backup_error
        send, receive = trio.open_memory_channel[str | None](1)
        core.start_soon(self._ship_each_write, core.driver, send, survived)
        async for reason in receive:
            return reason
        return core.final_backup_error  # The node has closed meanwhile.

    async def _ship_each_write(
        self, driver: ReplicaDriver, outcome: trio.MemorySendChannel[str | None], survived: trio.Event
    ) -> None:
        scheduler, shipper = self._get_scheduler(), self._backend.core.shipper
        # The shipper cannot count writes while a command of the scheduler waits for its result.
        with outcome, scheduler.paused(), ExitStack() as stack:
            if shipper is None:
                outcome.send_nowait(await scheduler.flush(None))
                return

            async def hold_results() -> None:
                driver.holds += 1
                stack.callback(end_hold)

            def end_hold() -> None:
                driver.holds -= 1

            outcome.send_nowait(await scheduler.flush(shipper.flush, hold_results))
            with trio.move_on_after(STOPPING_S_MAX):
                while not survived.is_set() or not driver.is_open:
                    await trio.sleep(STOPPING_POLL_S)
                    if ids := list(driver.held_results):
                        reason = await scheduler.flush(shipper.flush)
                        driver.release_results(
                            ids, reason and f"this node is stopping, and the write is in no backup: {reason}"
                        )
        # A cancellation skips this, and the closing driver then fails the held writes.
        if not driver.holds:
            driver.release_results(list(driver.held_results))
            shipper.end_flush()

    def _get_scheduler(self) -> BackupScheduler:
        if self._scheduler is None:
            target = self._make_target(self._backend.status().cluster_id or "")
            interval_ns = round(self._config.backup_interval * 1e9)
            self._scheduler = BackupScheduler(self._backend, target, interval_ns, self._restored)
        return self._scheduler

    def _make_target(self, cluster_id: str) -> BackupTarget:
        config = self._config
        if config.backup_url:
            return BackupObjects(config, cluster_id, self._origin)
        if config.backup_log_interval is not None or self._restored is not None or self._restores_on_start:
            return MarkedDirectory(config, cluster_id, self._origin)
        return BackupDirectory(config, cluster_id)

    async def _ship_log(self, driver: ReplicaDriver, storage: Storage) -> None:
        config, core, replica = self._config, self._backend.core, driver.replica
        location = config.backup_url or config.backup_dir
        assert storage.cluster_info is not None, "a replica belongs to a cluster"
        assert location is not None, "the settings name a target"
        cluster_id = storage.cluster_info.cluster_id.hex()
        store = open_store(location, config)[0]
        markers = Markers(store, cluster_id, self._origin)
        rules = ShippingRules(
            interval_ns=round((config.backup_log_interval or 0) * 1e9),
            base_interval_ns=round(config.backup_interval * 1e9),
            keep=config.backup_keep,
        )

        def count_writes() -> int | None:
            own = 0 if self._scheduler is None else self._scheduler.own_commands
            return None if own is None else replica.revision - replica.sessions.housekeeping_commands - own

        async with trio.open_nursery() as nursery:
            host = NodeShipperHost(core.env, driver, nursery, count_writes, lambda: markers.write(replica.revision))
            archive = store.folder(archive_name(cluster_id))
            shipper = core.shipper = Shipper(host, replica, storage, archive, rules, log=log, saved=self._restored)
            nursery.start_soon(shipper.run)
            # Two clusters usually diverge because one has just started, so the checks become rarer.
            pause_ns = 2 * rules.interval_ns
            while True:
                await host.sleep(pause_ns)
                if shipper.has_base:
                    pause_ns = min(2 * pause_ns, rules.base_interval_ns)
                    with suppress(OSError):  # The shipper reports a failing storage.
                        shipper.report_conflict(await markers.find_conflict())
