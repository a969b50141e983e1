"""Scheduled backups: decide when this member writes one, and record the outcome in the replicated state.

Wall-clock time is divided into intervals that start at multiples of ``backup_interval``, as with cron. A backup is due
while the current interval has none. Every member derives that from the replicated record of the last backup, so a
restart or a failover does not shift the schedule. ``huton.core.kv.backup_schedule`` has the commands.

A node that stops writes a *final backup* of the writes that no backup has yet.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Final

import trio
from msgspec.structs import replace

from huton._runtime.backend.local import InProcessBackend
from huton._runtime.backend.submit import submit
from huton._runtime.backups.directory import BackupFile
from huton._runtime.backups.target import StoredBackups
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton._util.system.loggers import get_logger
from huton.core.kv.backup_schedule import (
    REASON_CHARACTERS_MAX,
    BackupCommand,
    ClaimBackup,
    RecordBackup,
    RecordBackupFailure,
    ScheduleRecord,
    read_schedule,
)
from huton.core.kv.results import ChangeResult
from huton.errors import HutonError, NoLeader, NotUpgraded, RequestError, StorageError, ViewExpired

log: Final = get_logger("huton.backup")

POLL_NS: Final = 1_000_000_000
"""How often a member checks whether a backup is due. An interval below 10 s shortens this."""

TAKEOVER_DELAY_NS: Final = 5_000_000_000
"""How long the other members leave a due backup to the member that wrote the last one; at most 1/4 of the interval."""

CLAIM_TTL_NS: Final = 10_000_000_000
"""How long the claim of a crashed member delays a backup; at most 1/4 of the interval, but at least 1 s."""

RETRY_DELAY_NS: Final = 60_000_000_000
"""How long a member waits after a failed backup, and leaves the backup to the others; at most 1/2 of the interval."""

CLOCK_SKEW_NS_MAX: Final = 60_000_000_000
"""If the last backup lies further than this after the current interval, a clock is wrong, and a backup is due."""


class _TakenOver(Exception):
    """Another member has taken the claim, or has already written the backup."""


class BackupScheduler:
    """Writes one backup per *interval_ns* to *target*, unless another member writes it.

    Args:
        describe_conflict: returns why a stored final backup still counts as a failure, or None.
    """

    def __init__(
        self,
        backend: InProcessBackend,
        target: StoredBackups,
        interval_ns: int,
        describe_conflict: Callable[[], str | None] = lambda: None,
    ) -> None:
        self._describe_conflict = describe_conflict
        self._backend = backend
        self._clock = backend.clock
        self._target = target
        self._interval_ns = interval_ns
        self._poll_ns = min(POLL_NS, interval_ns // 10)
        self._claim_ttl_ns = max(10**9, min(CLAIM_TTL_NS, interval_ns // 4))
        # The start of the last interval in which this process wrote a backup. Without it, two members whose clocks
        # disagree would each find the other's backup outdated, and would never stop writing new ones.
        self._served: int | None = None
        # The last write that the target is known to have.
        self._saved = 0
        self._running = trio.Lock()
        self._scope = trio.CancelScope()
        self._is_finished = False
        # The current interval's backup, until the old ones are deleted.
        self._unpruned: BackupFile | None = None

    async def run(self) -> None:
        """Run until cancelled, or until ``finish`` is called.

        Raises:
            ClosedResourceError: the node is closed.
        """
        if not self._is_finished:
            with trio.CancelScope() as self._scope:
                async with self._running:
                    await self._run()

    async def finish(
        self, drain_writes: Callable[[], Awaitable[None]], ship_log: Callable[[], Awaitable[bool]] | None = None
    ) -> str | None:
        """End the schedule, and write the final backup. Log and return any failure. This cannot be cancelled.

        Args:
            drain_writes: makes a sole member refuse new writes, and waits for the pending ones.
            ship_log: completes the continuous backup. If it returns True, no other backup is needed.
        """
        self._is_finished = True
        reason: str | None = f"it took longer than {FINAL_BACKUP_TIMEOUT_S:g} seconds"
        file = None
        with trio.move_on_after(FINAL_BACKUP_TIMEOUT_S, shield=True):
            try:
                status = self._backend.status()
                self._scope.cancel()
                if len(status.members) == 1:
                    await drain_writes()
                async with self._running:
                    # A follower leaves this to its leader, so that a rolling restart does not wait for each member.
                    if status.leader in (None, self._backend.name) and not (ship_log and await ship_log()):
                        file = await self._write_final()
            except Exception as error:
                reason = self._describe(error)
            else:
                conflict = self._describe_conflict()
                reason = conflict and self._at_target(conflict)
                if file is not None:
                    await self._delete_old(self._target.trim, file)
        if reason is None:
            return None
        failure = f"the final backup failed, so the last writes may be only in the data directory: {reason}"
        log.error("%s", failure)
        return failure

    async def prune_overdue(self) -> None:
        """Delete the backups that the current interval's scheduled backup would have deleted, had it finished."""
        if self._unpruned is not None:
            await self._delete_old(self._target.prune, self._unpruned)

    async def _delete_old(self, delete: Callable[[BackupFile], Awaitable[None]], newest: BackupFile) -> None:
        try:
            await delete(newest)
        except (OSError, HutonError) as error:
            log.error("%s", self._describe(error, "cannot delete old backups: "))

    async def _write_final(self) -> BackupFile | None:
        """Back up the local state, if no backup has it. This needs no quorum, so nothing is claimed or recorded."""
        replica = self._backend.replica
        writes, last = self._backend.last_write, read_schedule(replica.state()).last
        if writes <= max(self._saved, 0 if last is None else last.revision):
            return None
        for revision in sorted({writes, replica.revision}):
            if await self._target.has(revision):
                return None
        self._check_undisputed()
        await self._target.remove_incomplete(self._backend.name)
        is_due = self._is_due(read_schedule(replica.state()))
        async with aclosing(self._backend.backup(local=True)) as blocks:
            file = await self._target.save(blocks, trio.lowlevel.checkpoint)
        self._saved = file.revision
        # Other final backups only trim, because a node is often stopped in order to restore an earlier one.
        if is_due or self._unpruned is not None:
            self._unpruned = file
        log.info("wrote the final backup %s: %d keys, %d bytes", self._target.path / file.name, file.keys, file.size)
        return file

    def _check_undisputed(self) -> None:
        if self._backend.is_disputed:
            raise HutonError("the state of this member is disputed, so its backup could replace a correct one")

    async def _run(self) -> None:
        try:
            await self._target.remove_incomplete(self._backend.name)
        except OSError as error:
            log.warning("this member cannot write scheduled backups yet: %s", self._describe(error))
        while True:
            delay_ns = min(RETRY_DELAY_NS, self._interval_ns // 2)
            try:
                if await self._back_up(await self._wait_for_turn()):
                    delay_ns = self._poll_ns
            except trio.ClosedResourceError:
                raise
            except NotUpgraded:
                log.warning("scheduled backups start once all members run this version of huton: upgrade the others")
            except Exception:
                log.exception("the scheduled backup failed unexpectedly")
            await self._sleep(delay_ns)

    async def _wait_for_turn(self) -> ScheduleRecord:
        """Wait until a backup is due and this member should claim it. Return the local state of the schedule."""
        name, replica = self._backend.name, self._backend.replica
        takeover_at = None
        while True:
            with suppress(NoLeader):  # The node is receiving a snapshot.
                schedule, now = read_schedule(replica.state()), self._clock.now()
                if self._is_due(schedule):
                    takeover_at = takeover_at or now + min(TAKEOVER_DELAY_NS, self._interval_ns // 4)
                    has_turn = schedule.last is None or schedule.last.member == name or now >= takeover_at
                    if has_turn and not schedule.is_claimed_by_other(name, replica.cluster_time):
                        return schedule
                else:
                    takeover_at = None
            await self._sleep(self._poll_ns)

    def _is_due(self, schedule: ScheduleRecord) -> bool:
        start = self._interval_start()
        if schedule.last is None:
            return True
        is_covered = start <= schedule.last.written < start + self._interval_ns + CLOCK_SKEW_NS_MAX
        return not is_covered and start != self._served

    def _interval_start(self) -> int:
        """Return the wall-clock time at which the current interval began."""
        return self._clock.utc() // self._interval_ns * self._interval_ns

    async def _back_up(self, schedule: ScheduleRecord) -> bool:
        """Claim the backup that follows those in *schedule*, and write it. Return False if this member failed.

        Raises:
            NotUpgraded: a member runs an older version.
        """
        name = self._backend.name
        claim = ClaimBackup(name, schedule.completed, self._claim_ttl_ns, self._interval_ns)
        if not await self._submit(claim):
            return True
        started_at = self._clock.now()
        outcome: BackupFile | Exception
        async with ProtectedNursery() as nursery:
            nursery.start_soon(self._renew, claim)
            try:
                outcome = await self._write(schedule, claim)
            except (OSError, HutonError, _TakenOver) as error:
                outcome = error
            nursery.cancel_scope.cancel()
        if isinstance(outcome, trio.ClosedResourceError):
            raise outcome
        if isinstance(outcome, _TakenOver | NoLeader):
            log.info("abandoned a scheduled backup: %s", outcome)
            return True
        if isinstance(outcome, Exception):
            reason = self._describe(outcome)
            log.error("the scheduled backup failed: %s", reason)
            await self._submit(RecordBackupFailure(name, reason[-REASON_CHARACTERS_MAX:]))
            return False
        await self._record(schedule, outcome, self._clock.now() - started_at)
        if problem := await self._maintain(outcome):
            log.error("%s", problem)
            # Only the holder of a claim can record a failure.
            if await self._submit(replace(claim, completed=claim.completed + 1)):
                await self._submit(RecordBackupFailure(name, problem[-REASON_CHARACTERS_MAX:]))
        return True

    async def _write(self, schedule: ScheduleRecord, claim: ClaimBackup) -> BackupFile:
        """Return a verified backup of the current interval. The member holds *claim*."""

        async def confirm() -> None:
            if not await self._submit(claim):
                raise _TakenOver("another member has taken over")
            self._check_undisputed()

        self._check_undisputed()
        await self._target.remove_incomplete()
        # A member may have crashed after it named its file, and before it recorded the backup.
        start = self._interval_start()
        found = await self._target.find(start, start + self._interval_ns)
        # An older backup may carry this interval's time, from when the clock was wrong.
        if found is not None and (schedule.last is None or found.revision >= schedule.last.revision):
            return found
        async with aclosing(self._backend.backup(local=False)) as blocks:
            file = await self._target.save(blocks, confirm)
        self._saved, self._unpruned = file.revision, file
        return file

    async def _record(self, schedule: ScheduleRecord, file: BackupFile, duration_ns: int) -> None:
        self._served = file.written_ns // self._interval_ns * self._interval_ns
        seconds = duration_ns / 1e9
        log.info("wrote %s: %d keys, %d bytes, in %.1f s", self._target.path / file.name, file.keys, file.size, seconds)
        if duration_ns > self._interval_ns:
            log.warning("the backup took %.1f s, which is longer than backup_interval: is its target slow?", seconds)
        details = (file.name, file.written_ns, duration_ns, file.size, file.keys, file.revision)
        await self._submit(RecordBackup(self._backend.name, schedule.completed, *details))

    async def _maintain(self, newest: BackupFile) -> str | None:
        """Check the target after a good backup, and delete old backups. Return what needs the operator's attention."""
        conflict = None
        try:
            conflict = await self._target.find_conflict()
            await self._target.prune(newest)
            self._unpruned = None
        except (OSError, HutonError) as error:
            if conflict is None:
                return self._describe(error, "cannot delete old backups: ")
        return conflict and self._at_target(conflict)

    async def _renew(self, claim: ClaimBackup) -> None:
        with suppress(trio.ClosedResourceError):
            while True:
                await self._sleep(claim.ttl // 3)
                if not await self._submit(claim):
                    return

    async def _submit(self, command: BackupCommand) -> bool:
        """Submit *command* until the cluster answers, and return whether the command took effect.

        Raises:
            NotUpgraded: a member runs an older version.
        """
        while True:
            try:
                result = await submit(self._backend, command, ChangeResult)
            except NotUpgraded, trio.ClosedResourceError:
                raise
            except RequestError as error:
                log.debug("retrying %s: %s", type(command).__name__, error)
            else:
                return result.changed
            await self._sleep(self._poll_ns)

    async def _sleep(self, duration_ns: int) -> None:
        await self._clock.sleep_until(self._clock.now() + duration_ns)

    def _describe(self, error: Exception, context: str = "") -> str:
        """Return the reason for a failure."""
        if isinstance(error, FileNotFoundError) and error.filename == str(self._target.path):
            reason = "the directory does not exist: create it, or mount its disk"
        elif isinstance(error, ViewExpired):
            reason = "the disk is too slow: one write took longer than view_age_max"
        elif isinstance(error, StorageError):
            reason = f"verification failed: {error}"
        else:
            reason = getattr(error, "strerror", None) or str(error)
        return self._at_target(context + reason)

    def _at_target(self, reason: str) -> str:
        """Return the target's path and *reason*, as text that can be encoded in UTF-8."""
        return f"{self._target.path}: {reason}".encode(errors="backslashreplace").decode()
