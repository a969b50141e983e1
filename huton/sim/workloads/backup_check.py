"""Check the commands through which members agree who writes the next scheduled backup."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from huton.core.kv.backup_schedule import BackupCommand, ClaimBackup, RecordBackup, read_schedule
from huton.core.kv.commands import decode_command, decode_result
from huton.core.kv.results import ChangeResult
from huton.core.statemachine import ApplyContext
from huton.sim.base_check import Check
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class _Schedule(NamedTuple):
    """The reference model. Each field equals the attribute of ``ScheduleRecord`` with the same name."""

    holder: str = ""
    until: int = 0
    interval: int = 0
    completed: int = 0
    failures: int = 0
    last: BackupCommand | None = None
    failure: BackupCommand | None = None

    def after(self, command: BackupCommand, now: int) -> _Schedule | None:
        """Return the schedule after *command*, or None if the command must be refused."""
        is_holder, released = command.member == self.holder, self._replace(holder="", until=0)
        if isinstance(command, ClaimBackup):
            if command.completed == self.completed and (is_holder or now >= self.until):
                return self._replace(holder=command.member, until=now + command.ttl, interval=command.interval)
        elif isinstance(command, RecordBackup):
            if command.completed == self.completed:
                return released._replace(completed=self.completed + 1, last=command, failure=None)
        elif is_holder:
            return released._replace(failures=self.failures + 1, failure=command)
        return None


class BackupScheduleCheck(Check):
    """One member at a time has the claim on the next backup, and each backup or failure is recorded once."""

    name = "backup-schedule"
    source = "huton/core/kv/backup_schedule.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._last_revision = 0
        # The model after each command that changed it, and the revisions of those commands.
        self._schedules = [_Schedule()]
        self._revisions = [0]

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        decoded = decode_command(command)
        if not isinstance(decoded, BackupCommand):
            return
        before = self._schedules[-1]
        after = before.after(decoded, context.cluster_time)
        if (outcome := decode_result(result)) != ChangeResult(after is not None):
            raise self.violation(f"{decoded} returned {outcome} at time {context.cluster_time}, after {before}")
        if after is not None:
            self._schedules.append(after)
            self._revisions.append(context.revision)

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            self.compare(member)

    def compare(self, member: SimMember) -> None:
        """Compare the schedule in the state of *member* with the model."""
        if (replica := member.replica) is not None:
            record = read_schedule(replica.state)
            found = _Schedule(*[getattr(record, field) for field in _Schedule._fields])
            expected = self._schedules[bisect_right(self._revisions, replica.revision) - 1]
            if found != expected:
                raise self.violation(f"{member.name} has {found} at revision {replica.revision}, expected {expected}")
