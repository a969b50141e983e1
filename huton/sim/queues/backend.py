"""The backends of the clients of work queues. They report each command, reply and query to ``JobsCheck``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from huton.errors import CommandFailed, OutcomeUnknown
from huton.kv import queries
from huton.kv.queries import Query
from huton.replica import CommandSource
from huton.sim.app.backend import EncodingBackend
from huton.sim.checks.jobs import JobsCheck
from huton.sim.workloads.process import ProcessBackend, ProcessSleeper

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["JobBackend", "JobProcess"]

R = TypeVar("R")

QUEUE_QUERIES: Final = (
    *(queries.QueueCountsQuery, queries.QueuesQuery, queries.DeadJobsQuery),
    *(queries.JobQuery, queries.ReadyAtQuery, queries.MarkQuery),
)


class JobProcess(ProcessBackend):
    """The access to one process of *member*.

    Attributes:
        check: the check of the run, unless it is disabled.
        sleeper: the process's clock and timer.
    """

    def __init__(self, world: BaseWorld, member: SimMember, client: str) -> None:
        super().__init__(world, member, client)
        self.check: Final = world.checks.find(JobsCheck)
        self.sleeper: Final = ProcessSleeper(world, member)

    async def submit(self, command: CommandSource) -> bytes:
        self._check_alive()
        data = self.command = command if isinstance(command, bytes) else command()
        check, submitted = self.check, self._world.checks.run_state.queue_commands
        submitted[data] = submitted.get(data, 0) + 1
        earlier = 0 if check is None else check.applied_count(data)
        outcome: Any = await self._request(lambda on_done: self._member.submit(data, on_done))
        result: bytes | Exception = outcome.result
        if isinstance(result, bytes):
            if check is not None:
                check.check_reply(data, result, earlier)
            return result
        if check is not None and not isinstance(result, CommandFailed | OutcomeUnknown):
            submitted[data] -= 1  # The client was told that nothing was written.
            check.check_count(data)
        raise result


class JobBackend(EncodingBackend):
    """The ``Backend`` of the Python API on *process*."""

    def __init__(self, process: JobProcess) -> None:
        super().__init__(process)
        self.process: Final = process

    def query_local(self, query: Query[R]) -> R:
        result, process = super().query_local(query), self.process
        if process.check is not None and isinstance(query, QUEUE_QUERIES):
            now = max(process.cluster_time, process.state().cluster_time)
            process.check.check_query(query, result, process.revision, now)
        return result
