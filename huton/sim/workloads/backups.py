"""The backup workload: clients compete for scheduled backups, as the backup scheduler does on each member.

They write no files. They outlast their claims, give up without notice, and repeat commands.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton._runtime.backend.submit import submit
from huton.core.kv.backup_schedule import BackupCommand, ClaimBackup, RecordBackup, RecordBackupFailure, read_schedule
from huton.core.kv.results import ChangeResult
from huton.sim.option_types import MS
from huton.sim.process_backend import ProcessBackend
from huton.sim.workloads.backup_check import BackupScheduleCheck
from huton.sim.workloads.loop import LoopingClient

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


CLAIM_TTLS_NS: Final = (5 * MS, 80 * MS, 300 * MS)


class BackupClient(LoopingClient):
    """A client that tries to write one backup after another."""

    letter = "s"
    draw_key = "backups"

    async def _act(self, member: SimMember) -> None:
        backend = ProcessBackend(self._world, member, self.name)

        async def takes_effect(command: BackupCommand) -> bool:
            changed = (await submit(backend, command, ChangeResult)).changed
            if check := self._world.checks.find(BackupScheduleCheck):
                check.compare(member)
            return changed

        # The member's state may be stale.
        completed = read_schedule(backend.state()).completed
        for _ in range(1 + self._draw(2)):
            ttl_ns = CLAIM_TTLS_NS[self._draw(len(CLAIM_TTLS_NS))]
            if not await takes_effect(ClaimBackup(self.name, completed, ttl_ns, self._draws)):
                return
            await self._pause()
        has_failed = self._draw(3) == 0
        for _ in range((0, 1, 1, 1, 2, 2)[self._draw(6)]):
            self._draws += 1
            await takes_effect(
                RecordBackupFailure(self.name, f"failure {self._draws}")
                if has_failed
                else RecordBackup(self.name, completed, "file", self._draws, duration=1, size=2, keys=3, revision=4)
            )
