"""The clients of work queues. Their operations and their model are in ``huton.sim.workloads.queues``."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import TYPE_CHECKING, ClassVar, Final

from huton._runtime.backend.submit import submit
from huton.core.kv.queues.commands import ChangeLimits, Settlement, TakeJobs
from huton.core.kv.results import Delivery, TakeResult
from huton.errors import NotUpgraded, RequestError
from huton.sim.options import MS
from huton.sim.workloads.locks import LockClient
from huton.sim.workloads.queues.api import ApiUser
from huton.sim.workloads.queues.backend import FOREVER_NS, JobProcess
from huton.sim.workloads.queues.commands import CommandUser, wait_for_jobs
from huton.sim.workloads.queues.lease_check import JobLeaseCheck

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


DRAIN_POLL_NS: Final = 100 * MS
"""How often a client checks whether the draining has begun, or looks for another member to drain through."""


class JobClient(LockClient):
    """A client that repeatedly uses the queues, each time in a random member's process.

    Half of its operations use the Python API, and the others submit commands directly. When the operations end,
    each client drains the queues: it acknowledges every job that it gets.

    Attributes:
        name: j1, j2, ...
    """

    letter: ClassVar[str] = "j"

    def __init__(self, world: BaseWorld, number: int, deliveries: list[tuple[bytes, Delivery]]) -> None:
        self._number = number
        self._deliveries = deliveries
        super().__init__(world, number)
        self._drain_later()

    async def _use_lock(self, member: SimMember, numbers: Sequence[int]) -> None:
        world, called_at = self._world, self._world.now
        blocks = map(world.rng.series("jobs", self.name, numbers[0]), count())
        stream = (number for block in blocks for number in block)
        process = JobProcess(world, member, self.name)
        label, leases = f"{self.name}.{self._count}", world.checks.find(JobLeaseCheck)
        direct = CommandUser(process, label, lambda stop: next(stream) % stop, self._deliveries)
        api = ApiUser(process, label, lambda stop: next(stream) % stop, leases, self._spawn)
        user = api if numbers[2] % 2 else direct
        actions = (
            (user.produce, user.produce, user.produce, user.operate, direct.act_late)
            if self._number % 2
            else (user.consume, user.consume, user.consume, direct.act_late)
        )
        try:
            await user.inspect()
            await actions[numbers[1] % len(actions)]()
            if user is direct and process.data_version >= ChangeLimits.since:
                await direct.use_limits()
        except NotUpgraded:
            pass
        except RequestError as error:
            world.report_unserved(self.name, called_at, type(error).__name__, is_write=False)

    def _drain_later(self) -> None:
        self._world.call_later(DRAIN_POLL_NS, self._start_draining)

    def _start_draining(self) -> None:
        world = self._world
        names = world.serving_members()
        member = world.members[names[self._number % len(names)]]
        if world.healed and world.now >= world.ends_at and member.replica is not None:
            self._spawn(self._drain(JobProcess(world, member, self.name)))
        else:
            self._drain_later()

    async def _drain(self, process: JobProcess) -> None:
        """Take and acknowledge jobs for the rest of the run. Only a wake-up ends the wait for further jobs."""
        try:
            while True:
                self.open -= 1  # The run may end during this wait.
                try:
                    names = await wait_for_jobs(process, process.sleeper.now() + FOREVER_NS)
                finally:
                    self.open += 1
                for name in names[self._number % max(1, len(names)) :][:1]:
                    jobs = (await submit(process, TakeJobs(name, 20), TakeResult)).jobs
                    while jobs:
                        acks = tuple([Settlement(job.id, job.fence) for job in jobs])
                        jobs = (await submit(process, TakeJobs(name, 20, acks), TakeResult)).jobs
        except RequestError:
            pass
        finally:
            self._drain_later()


def make_job_clients(world: BaseWorld) -> list[JobClient]:
    """Return the clients of this workload. The odd ones produce and operate, and the even ones consume."""
    deliveries: list[tuple[bytes, Delivery]] = []
    return [JobClient(world, number + 1, deliveries) for number in range(world.options.workload.workers)]
