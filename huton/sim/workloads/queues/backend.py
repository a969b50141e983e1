"""The backends of the clients of work queues. They report each command, reply and query to ``JobsCheck``."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from huton._runtime.eventloop.coroutines import CallbackFuture
from huton.core.kv import queries
from huton.core.kv.commands import frees_space
from huton.core.kv.queries import Query
from huton.core.replica import CommandSource
from huton.core.replica.watchers import Watcher
from huton.errors import CommandFailed, OutcomeUnknown, StorageFull
from huton.sim.options import SECOND
from huton.sim.process_backend import ProcessBackend, ProcessSleeper
from huton.sim.workloads.app.backend import EncodingBackend
from huton.sim.workloads.queues.check import JobsCheck
from huton.sim.workloads.queues.tries_check import JobTriesCheck

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


FOREVER_NS: Final = 3_600 * SECOND
"""A wait that outlasts every run."""

LOST_REQUESTS_PERCENT: Final = 16
"""Until the faults end, this share of the commands, or of their replies, is lost as on a client's broken connection.

Other faults make an outcome unknown only after the request timeout, by which time every lease has expired.
"""

REFUSED_WRITES_PERCENT: Final = 12
"""Until the faults end, this share of the writes that need space is refused, as by a disk that is full for a moment.

The fault ``fill_disk`` rarely affects a quorum just when a job writes.
"""

QUEUE_QUERIES: Final = (
    *(queries.QueueCountsQuery, queries.QueuesQuery, queries.DeadJobsQuery),
    *(queries.JobQuery, queries.ReadyAtQuery, queries.MarkQuery),
)


class JobProcess(ProcessBackend):
    """The access to one process of *member*.

    Attributes:
        check, tries: the checks of the run, unless they are disabled.
        sleeper: the process's clock and timer.
        sent: the commands that were submitted.
        reply: the latest reply.
    """

    def __init__(self, world: BaseWorld, member: SimMember, client: str) -> None:
        super().__init__(world, member, client)
        self.check: Final = world.checks.find(JobsCheck)
        self.sleeper: Final = ProcessSleeper(world, member)
        self.sent: Final[list[bytes]] = []
        self.reply = b""
        self.is_killed = False
        self.has_long_commands: Final = world.options.long_commands > 0
        self.tries: Final = world.checks.find(JobTriesCheck)

    def kill(self) -> None:
        """End the client's process. Its member keeps running, as a shared node does."""
        self.is_killed, self._replica = True, None

    def was_delayed_since(self, time: int) -> bool:
        """See ``NodeBackend``."""
        return self._replica is not None and self._replica.long_entries.was_delayed_since(time)

    def sleep(self, duration_ns: int) -> CallbackFuture[None]:
        """Wait for *duration_ns* on the process's clock."""
        return self.sleeper.wake_at(self.sleeper.now() + duration_ns)

    def wait_for_wakeup(self, watcher: Watcher) -> CallbackFuture[None]:
        return self.sleeper.wake_at(self.sleeper.now() + FOREVER_NS, watcher)

    async def submit(self, command: CommandSource) -> bytes:
        self._check_alive()
        data = self.command = command if isinstance(command, bytes) else command()
        self.sent.append(data)
        world = self._world
        luck = 100 if world.healed else world.rng.between(0, 99, "job loss", self._client, world.now, len(self.sent))
        if self.has_long_commands and not world.schedule.faults:
            luck = 100  # ``LongCommandsCheck`` requires every request of such a run to succeed.
        if luck < LOST_REQUESTS_PERCENT + REFUSED_WRITES_PERCENT:
            world.checks.run_state.note_fault("failed_job_request", world.now)
        if luck < LOST_REQUESTS_PERCENT:
            if luck % 2:
                await self._send(data)
            raise OutcomeUnknown("the simulator has dropped this write or its reply")
        if luck < LOST_REQUESTS_PERCENT + REFUSED_WRITES_PERCENT and not frees_space(data):
            raise StorageFull("the simulator has refused this write")
        self.reply = await self._send(data)
        return self.reply

    async def _send(self, data: bytes) -> bytes:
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
    """The ``Backend`` of the Python API on *process*.

    Attributes:
        results: the results of its queries on queues, in order.
        clock: has only ``utc``, with which a purge dates the runs that it fails.
    """

    def __init__(self, process: JobProcess) -> None:
        super().__init__(process)
        self.process: Final = process
        self.results: Final[list[Any]] = []
        self.clock: Final = SimpleNamespace(utc=lambda: process.cluster_time)

    def query_local[R](self, query: Query[R]) -> R:
        result, process = super().query_local(query), self.process
        if not isinstance(query, QUEUE_QUERIES):
            return result
        self.results.append(result)
        if process.check is not None:
            now = max(process.cluster_time, process.state().cluster_time)
            process.check.check_query(query, result, process.revision, now)
        return result
