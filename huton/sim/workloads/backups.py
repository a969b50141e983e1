"""The backup workload: clients compete for scheduled backups, as ``huton.api.backup_scheduler`` does on each member.

They write no files. They outlast their claims, give up without notice, and repeat commands.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.api.backend import submit
from huton.errors import NotUpgraded, RequestError
from huton.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.kv.backup_schedule import BackupCommand, ClaimBackup, RecordBackup, RecordBackupFailure, read_schedule
from huton.kv.results import ChangeResult
from huton.replica import Overtaken
from huton.sim.checks.backup_schedule import BackupScheduleCheck
from huton.sim.option_types import MS
from huton.sim.workloads.process import ProcessBackend, ProcessDied

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["BackupClient"]

CLAIM_TTLS_NS: Final = (5 * MS, 80 * MS, 300 * MS)


class BackupClient:
    """A client that tries to write one backup after another, each time on a random member.

    Attributes:
        name: s1, s2, ...
        open: the number of the client's backups in progress.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self.name: Final = f"s{number}"
        self.open = 0
        self._world = world
        # Each command contains this number, which makes it unique, as the checks require.
        self._draws = 0
        start_coroutine(self._run_forever(), lambda _: None)

    def _draw(self, bound: int) -> int:
        self._draws += 1
        return self._world.rng.between(0, bound - 1, "backups", self.name, self._draws)

    async def _pause(self) -> None:
        delay_ns = 1 + self._draw(self._world.options.workload.think_ns + 1)
        await CallbackFuture[None](lambda resume: self._world.call_later(delay_ns, lambda: resume(None)))

    async def _run_forever(self) -> None:
        world = self._world
        while True:
            await self._pause()
            names, called_at = world.serving_members(), world.now
            if called_at >= world.ends_at:
                return
            self.open += 1
            try:
                await self._back_up(world.members[names[self._draw(len(names))]])
            except (ProcessDied, NotUpgraded, Overtaken):
                pass
            except RequestError as error:
                world.report_unserved(self.name, called_at, type(error).__name__, is_write=True)
            self.open -= 1

    async def _back_up(self, member: SimMember) -> None:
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
