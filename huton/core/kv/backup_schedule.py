"""The commands through which members agree who writes the next scheduled backup, and their replicated state.

    state key       state value
    "B"             a ``ScheduleRecord``, as a MessagePack array

``huton._runtime.backups.scheduler`` submits these commands. The record has a bounded size, so the cluster accepts them
on a full disk, and backups continue when other writes have stopped.

A claim expires on the cluster's replicated clock. That clock is unrelated to the calendar, so the time of a backup
is a wall-clock time, in nanoseconds since 1970. The commands only store that time.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from huton.core.kv.declarations import LogCommand
from huton.core.kv.field_types import Label, Ttl
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.results import ChangeResult
from huton.core.statemachine import ApplyContext, StateReader, StateWriter

SCHEDULE_KEY: Final = b"B"

REASON_CHARACTERS_MAX: Final = 300

_Unsigned = Annotated[int, msgspec.Meta(ge=0, le=INTEGER_MAX)]


class BackupCommand(LogCommand, frozen=True):
    """A command on the backup schedule, from the member with the name *member*."""

    member: Label

    since = 9
    frees_space = True

    def apply(self, context: ApplyContext, schedule: ScheduleRecord) -> tuple[ScheduleRecord, ChangeResult]:
        """Return the new record and the result."""
        raise NotImplementedError

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        schedule, result = self.apply(context, read_schedule(state))
        if result.changed:
            state.put(SCHEDULE_KEY, msgspec.msgpack.encode(schedule))
        return result


class ClaimBackup(BackupCommand, frozen=True, tag=24):
    """Take or renew the exclusive right to write the next scheduled backup, for *ttl*.

    The claim is refused if another member holds it, or if the cluster has not recorded exactly *completed* backups. In
    the second case, the member has decided on a stale state that a backup is due. *interval* is only reported.
    """

    completed: _Unsigned
    ttl: Ttl
    interval: Ttl

    def apply(self, context: ApplyContext, schedule: ScheduleRecord) -> tuple[ScheduleRecord, ChangeResult]:
        if schedule.completed != self.completed or schedule.is_claimed_by_other(self.member, context.cluster_time):
            return schedule, ChangeResult(False)
        until = context.cluster_time + self.ttl
        return replace(schedule, holder=self.member, until=until, interval=self.interval), ChangeResult(True)


class RecordBackup(BackupCommand, frozen=True, tag=25):
    """Record a verified backup, and end the current claim.

    Nothing changes unless the cluster has recorded exactly *completed* backups, so the command can be repeated.
    """

    completed: _Unsigned
    file: Label
    written: _Unsigned
    duration: _Unsigned
    size: _Unsigned
    keys: _Unsigned
    revision: _Unsigned

    def apply(self, context: ApplyContext, schedule: ScheduleRecord) -> tuple[ScheduleRecord, ChangeResult]:
        if schedule.completed != self.completed:
            return schedule, ChangeResult(False)
        return replace(schedule, holder="", until=0, last=self, failure=None), ChangeResult(True)


class RecordBackupFailure(BackupCommand, frozen=True, tag=26):
    """Record why a member could not write a backup, and end its claim.

    Nothing changes unless the member is the last one that took the claim, so the command can be repeated.
    """

    reason: Annotated[str, msgspec.Meta(max_length=REASON_CHARACTERS_MAX)]

    def apply(self, context: ApplyContext, schedule: ScheduleRecord) -> tuple[ScheduleRecord, ChangeResult]:
        if schedule.holder != self.member:
            return schedule, ChangeResult(False)
        return replace(schedule, holder="", until=0, failure=self, failures=schedule.failures + 1), ChangeResult(True)


class ScheduleRecord(msgspec.Struct, frozen=True, array_like=True):
    """The replicated state of the backup schedule.

    Attributes:
        holder: the member that took the claim, or "" if the claim was ended.
        until: when the claim expires, on the cluster's replicated clock.
        interval: the backup interval of the last member that took the claim, in nanoseconds; 0 before the first claim.
        last: the last good backup.
        failure: the last failure since that backup.
        failures: the number of failures since the cluster was created.
    """

    holder: str = ""
    until: int = 0
    interval: int = 0
    last: RecordBackup | None = None
    failure: RecordBackupFailure | None = None
    failures: int = 0

    @property
    def completed(self) -> int:
        """The number of good backups since the cluster was created."""
        return 0 if self.last is None else self.last.completed + 1

    def is_claimed_by_other(self, member: str, cluster_time: int) -> bool:
        """Return whether a member other than *member* holds a claim that has not expired at *cluster_time*."""
        return self.holder != member and cluster_time < self.until


_DECODER: Final = msgspec.msgpack.Decoder(ScheduleRecord)


def read_schedule(reader: StateReader) -> ScheduleRecord:
    """Return the state of the backup schedule."""
    record = reader.get(SCHEDULE_KEY)
    return ScheduleRecord() if record is None else _DECODER.decode(record)
