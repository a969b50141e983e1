"""The scheduled and the continuous backups of a real node."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

import trio

from huton.archive.shipper import Shipper, ShippingRules
from huton.backend.backup_scheduler import BackupScheduler, BackupTarget
from huton.backend.local import LocalBackend
from huton.base.object_url import archive_name, parse_object_url
from huton.config import Config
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

    async def run(self) -> None:
        """Write the scheduled backups until the node stops."""
        with suppress(trio.ClosedResourceError):
            await self._backend.wait_ready()
            await self._get_scheduler().run()

    async def finish(self) -> None:
        """Back up the last writes, unless another process continues to run the node."""
        core = self._backend.core
        if core.driver is not None and core.driver.is_open and not core.is_handing_over:
            await self._get_scheduler().finish(core.driver.drain_writes, core.shipper.flush if core.shipper else None)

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
        if config.backup_log_interval is not None or self._restored is not None:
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
