"""The scheduled and the continuous backups of a real node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Final

import trio

from huton._runtime.backend.local import LocalBackend
from huton._runtime.backups.archive_host import NodeShipperHost
from huton._runtime.backups.outdated import IS_COPY, CopyGuard, StartCheck
from huton._runtime.backups.scheduler import BackupScheduler
from huton._runtime.backups.target import StoredBackups
from huton._runtime.backups.timeline import OwnTimeline
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.driver import ReplicaDriver
from huton._runtime.node.restore import Origin
from huton._runtime.shared.lifecycle import STOPPING_S_MAX
from huton._util.object_url import parse_object_url
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton._util.system.loggers import get_logger
from huton.config import Config, restores_on_start
from huton.core.archive.audit import Audit
from huton.core.archive.prefix import ClusterArchive
from huton.core.archive.shipper import Shipper, ShippingRules
from huton.core.kv.backup_schedule import read_schedule
from huton.core.storage.interface import Storage
from huton.errors import HutonError

log: Final = get_logger("huton.backup")

CLAIM_WAIT_S: Final = 3.0
"""How long the first start after an explicit restore or a recovery waits for the storage before it serves."""

AUDIT_WAIT_S: float = 3.0
"""How long the search for a conflict may delay the program's own handler of SIGTERM."""

CLOSE_UPLOAD_S_MAX: Final = 1.0
"""After a program's ``close``, a longer upload no longer delays other programs; at most 1/4 of ``request_timeout``."""

STOPPING_POLL_S: Final = 0.01


class NodeBackups:
    """The backups that *config* asks for. No failure of a backup ends the node. Create this before the node starts."""

    def __init__(self, backend: LocalBackend, config: Config, origin: Origin | None, start: StartCheck) -> None:
        self._backend = backend
        self._guard = CopyGuard(backend, config, start)
        self._is_reachable = start.is_reachable
        backend.on_backup = self._on_backup
        self._config = config
        target = parse_object_url(config.backup_url) if config.backup_url else config.backup_dir
        is_latest = origin is not None and origin.latest_of == str(target)
        # The cluster's first revision, if the target already has its data at that revision.
        self._restored = origin.first_revision if origin is not None and is_latest else None
        if self._restored and start.is_target_empty:
            self._restored = None
        self._scheduler: BackupScheduler | None = None
        self._has_been_ready = False
        # The number of stopping programs that need the shipper to ship at once.
        self._flushes = 0
        if config.backup_log_interval is not None:
            backend.core.ship_log = self._ship_log
        self._restores_on_start = restores_on_start(config)
        if self._restores_on_start:
            backend.core.prepare_for_kill = self.prepare_for_kill
            backend.core.prepare_for_close = self.prepare_for_close
        self._timeline: OwnTimeline | None = None
        if config.backup_url or config.backup_log_interval is not None or is_latest or self._restores_on_start:
            self._timeline = OwnTimeline(backend, config, self._guard, origin, is_latest=is_latest)

    def _on_backup(self) -> None:
        self._guard.note_manual_backup()
        # The operator may store a manual backup under the prefix, where only the history explains it.
        self._backend.start_soon(self._use_archive, ClusterArchive.ensure_history)

    async def prepare_to_serve(self, *, needs_base: bool) -> None:
        """Do what should precede the first request after a restore. A failure is left to the backups to report."""
        core = self._backend.core
        if needs_base and self._config.backup_log_interval is not None:
            with trio.move_on_after(FINAL_BACKUP_TIMEOUT_S):
                await self._backend.wait_ready()
                if core.shipper is not None:
                    await core.shipper.shorten_replay()
        elif self._timeline is not None and self._is_reachable:
            is_new = False
            with trio.move_on_after(CLAIM_WAIT_S), suppress(OSError, HutonError):
                is_new = await self._timeline.reserve_numbers()
                # Revision 0 is a start without data.
                if self._restored and self._config.backup_log_interval is not None:
                    await self._checkpoint_start(self._timeline)
            if is_new and self._restores_on_start and self._config.backup_log_interval is None:
                await self._back_up_inherited_state()

    async def _back_up_inherited_state(self) -> None:
        """Write the first backup of a timeline whose schedule began earlier, as after an upgrade.

        All earlier commands count as writes, even those that recorded the last backup. If they were left to the final
        backup, an idle node would conflict with a successor that has started meanwhile.
        """
        with suppress(HutonError):
            if read_schedule(self._backend.replica.state()).last is not None:
                scheduler = self._get_scheduler()
                with scheduler.paused():
                    if reason := await scheduler.flush(None):
                        log.warning("the first backup failed, so stop this node before replacing it: %s", reason)

    async def _checkpoint_start(self, timeline: OwnTimeline) -> None:
        """Prepare the first base of a sole member that has restored a backup instead of continuing a log."""
        backend = self._backend
        if len(backend.status().members) == 1 and backend.last_write == self._restored:
            history = await timeline.get_history()
            if history is not None and history.timeline.fork is None:
                await backend.wait_ready()
                if backend.core.shipper is not None:
                    await backend.core.shipper.checkpoint_start()

    async def run(self) -> None:
        """Write the scheduled backups until the node stops."""
        with suppress(trio.ClosedResourceError):
            await self._backend.wait_ready()
            self._has_been_ready = True
            self._backend.start_soon(self._guard.finish_start_check)
            await self._get_scheduler().run()

    async def _wait_for_replay(self, driver: ReplicaDriver) -> None:
        """Wait until a sole member that has just started has applied its log, which may hold acknowledged writes."""
        raft = driver.replica.raft
        while raft.applied < raft.log.last_index:
            if self._has_been_ready or not driver.is_open:
                return
            await trio.sleep(STOPPING_POLL_S)

    async def finish(self) -> None:
        """Back up the last writes, unless another process continues to run the node."""
        core = self._backend.core
        if core.driver is None or not core.driver.is_open or core.is_handing_over:
            return
        scheduler, is_alone = self._get_scheduler(), len(self._backend.status().members) == 1
        driver = core.driver

        async def drain_writes() -> None:
            await self._wait_for_replay(driver)
            if self._backend.last_write or core.shipper:
                await self._begin_timeline()
            await driver.drain_writes()

        with trio.move_on_after(FINAL_BACKUP_TIMEOUT_S, shield=True), self._flushing():
            failure = await scheduler.finish(drain_writes, core.shipper.flush if core.shipper else None)
            core.final_backup_error = failure if self._restores_on_start else None
            if failure is None and is_alone:
                await scheduler.prune_overdue()
                if core.shipper is not None:
                    await core.shipper.maintain()
                    await core.shipper.wait_for_audit()
                    if self._restores_on_start and core.shipper.has_uploaded:
                        await self._use_archive(ClusterArchive.prune)

    async def prepare_for_kill(self, survived: trio.Event | None) -> str | None:
        """Back up the writes so far, because the node may be killed at any moment. Return the reason for a failure.

        With continuous backup, a sole member then acknowledges writes only once they are shipped, until *survived*.
        None means that the process is about to end. Later writes then wait even without continuous backup.
        """
        return await self._start_stop(partial(self._ship_each_write, survived))

    async def prepare_for_close(self, survived: trio.Event) -> str | None:
        """Back up the writes so far for a program that has closed the directory. Return the reason for a failure.

        The container may end with that program. So until *survived*, a sole member with continuous backup acknowledges
        writes only once they are shipped. It stops doing so if the storage fails or is slow, and fails no write.
        """
        return await self._start_stop(partial(self._ship_while_possible, survived))

    async def _start_stop(
        self, work: Callable[[ReplicaDriver, trio.MemorySendChannel[str | None]], Awaitable[None]]
    ) -> str | None:
        """Run *work* as a task of the node, and return the outcome that it sends."""
        core = self._backend.core
        if core.driver is None or not core.guard.is_open:
            return core.final_backup_error
        send, receive = trio.open_memory_channel[str | None](1)
        core.start_soon(work, core.driver, send)
        async for reason in receive:
            return reason
        return core.final_backup_error  # The node has closed meanwhile.

    async def _ship_each_write(
        self, survived: trio.Event | None, driver: ReplicaDriver, outcome: trio.MemorySendChannel[str | None]
    ) -> None:
        scheduler, shipper = self._get_scheduler(), self._backend.core.shipper
        ship_log = shipper.flush if shipper else None
        with outcome, scheduler.paused(), self._flushing(), ExitStack() as stack:
            if shipper is None and survived is not None:
                outcome.send_nowait(await scheduler.flush(None, partial(self._wait_for_replay, driver)))
                return

            async def hold_results() -> None:
                try:
                    await self._prepare_flush(driver)
                finally:  # Slow storage may use up the flush's time here.
                    stack.enter_context(_holding_results(driver))

            async def stop_after(event: trio.Event) -> None:
                await event.wait()
                if driver.is_open:
                    nursery.cancel_scope.cancel()  # Other programs must not wait for an upload that is stuck.

            async with ProtectedNursery() as nursery:
                if survived is not None:
                    nursery.start_soon(stop_after, survived)
                reason = await scheduler.flush(ship_log, hold_results)
                if reason is None:
                    await self._wait_for_audit()
                outcome.send_nowait(reason)
                nursery.cancel_scope.relative_deadline = STOPPING_S_MAX
                while True:
                    await trio.sleep(STOPPING_POLL_S)
                    if ids := list(driver.held_results):
                        reason = await scheduler.flush(ship_log)
                        driver.release_results(
                            ids, reason and f"this node is stopping, and the write is in no backup: {reason}"
                        )
        _release_results(driver)  # A cancellation skips this, and the closing driver then fails the held writes.

    async def _ship_while_possible(
        self, survived: trio.Event, driver: ReplicaDriver, outcome: trio.MemorySendChannel[str | None]
    ) -> None:
        scheduler, shipper = self._get_scheduler(), self._backend.core.shipper
        if shipper is None:
            await self._ship_each_write(survived, driver, outcome)  # Without a log to ship, that holds no write.
            return

        async def ship_in_time() -> bool:
            ids, is_shipped = list(driver.held_results), False
            with trio.move_on_after(min(CLOSE_UPLOAD_S_MAX, self._config.request_timeout / 4)):
                is_shipped = await shipper.flush()
            if is_shipped:
                driver.release_results(ids)
            return is_shipped

        with outcome, self._flushing():
            with scheduler.paused():
                reason = await scheduler.flush(shipper.flush, partial(self._prepare_flush, driver))
            if reason is None:
                await self._wait_for_audit()
            if reason is not None or shipper.error is not None or len(self._backend.status().members) > 1:
                outcome.send_nowait(reason)
                return
            with _holding_results(driver), trio.move_on_after(STOPPING_S_MAX):
                is_shipping = await ship_in_time()  # Other programs have written during the first upload.
                outcome.send_nowait(None)
                while is_shipping and not survived.is_set():
                    await trio.sleep(STOPPING_POLL_S)
                    is_shipping = not driver.held_results or await ship_in_time()
        _release_results(driver)

    async def _prepare_flush(self, driver: ReplicaDriver) -> None:
        await self._wait_for_replay(driver)
        await self._begin_timeline()

    async def _wait_for_audit(self) -> None:
        if (shipper := self._backend.core.shipper) is not None:
            with trio.move_on_after(AUDIT_WAIT_S):
                await shipper.wait_for_audit()

    @contextmanager
    def _flushing(self) -> Iterator[None]:
        """Let the shipper return to its interval after the last of these blocks."""
        self._flushes += 1
        try:
            yield
        finally:
            self._flushes -= 1
            if not self._flushes and (shipper := self._backend.core.shipper) is not None:
                shipper.end_flush()

    def _get_scheduler(self) -> BackupScheduler:
        if self._scheduler is None:
            cluster_id = self._backend.status().cluster_id or ""
            archive = None if self._timeline is None else self._timeline.archive(cluster_id)
            target = StoredBackups(self._config, cluster_id, archive, self._guard)
            interval_ns = round(self._config.backup_interval * 1e9)
            self._scheduler = BackupScheduler(self._backend, target, interval_ns, self._restored, self._describe_copy)
        return self._scheduler

    def _describe_copy(self) -> str | None:
        """Return why a restore may lack this member's stored writes, if a copy of its directory is the cause."""
        shipper = self._backend.core.shipper
        is_hidden = shipper is not None and shipper.has_uploaded and shipper.has_found_copy
        return self._guard.describe_conflict() or (IS_COPY if is_hidden else None)

    async def _begin_timeline(self) -> None:
        if self._timeline is not None:
            with suppress(OSError, HutonError):  # The next backup tries again, and reports the failure.
                await self._timeline.get_history()

    async def _use_archive(self, action: Callable[[ClusterArchive], Awaitable[object]]) -> None:
        with suppress(OSError, HutonError):  # The next scheduled backup does the same, and reports the failure.
            if self._timeline is not None and (cluster_id := self._backend.status().cluster_id):
                await action(self._timeline.archive(cluster_id))

    async def _ship_log(self, driver: ReplicaDriver, storage: Storage) -> None:
        config, core = self._config, self._backend.core
        assert storage.cluster_info is not None, "a replica belongs to a cluster"
        assert self._timeline is not None, "continuous backup has timelines"
        archive = self._timeline.archive(storage.cluster_info.cluster_id.hex())
        rules = ShippingRules(interval_ns=round((config.backup_log_interval or 0) * 1e9))
        async with ProtectedNursery() as nursery:
            host = NodeShipperHost(config, core.env, driver, nursery)
            audit = Audit(archive, rules.interval_ns, host.now, log)
            shipper = Shipper(
                host,
                driver.replica,
                storage,
                archive,
                rules,
                log=log,
                saved=self._restored,
                audit=audit,
                upgrade=lambda: core.version_hold.book.upgrade,
            )
            core.shipper = shipper
            await shipper.run()


@contextmanager
def _holding_results(driver: ReplicaDriver) -> Iterator[None]:
    driver.holds += 1
    try:
        yield
    finally:
        driver.holds -= 1


def _release_results(driver: ReplicaDriver) -> None:
    """Answer the held writes, unless another stopping program still holds them."""
    if not driver.holds:
        driver.release_results(list(driver.held_results))
