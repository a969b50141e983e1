"""The backend and the clock for clients that run inside a simulated member's process."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from huton._runtime.backend.submit import WriteBackend
from huton._runtime.eventloop.coroutines import CallbackFuture
from huton.core.kv.commands import VALUE_BYTES_MAX, LockCommand, SetSizeLimit, decode_command
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.index_commands import CreateIndex, DropIndex
from huton.core.replica import Answer, CommandSource, LocalReadReady, Overtaken, Replica
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import StateReader
from huton.errors import CommandFailed, NoLeader, OutcomeUnknown
from huton.sim.model.member import RequestOutcome
from huton.sim.options import MS

if TYPE_CHECKING:
    from collections.abc import Callable

    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


PAUSE_POLL_NS: Final = 50 * MS
"""The interval at which a sleeping client checks whether its paused process has resumed."""


class ProcessDied(Exception):
    """The process that was handling the request crashed."""


class SimWriteBackend(WriteBackend, Protocol):
    """The backend to which a simulated client submits transactions.

    Attributes:
        command: the most recently submitted command.
    """

    command: bytes


class ProcessBackend:
    """A backend for transactions and locks that is bound to one process of a member.

    Args:
        client: the client's name, for failure explanations.

    Attributes:
        command: the most recently submitted command.
    """

    value_bytes_max: Final = VALUE_BYTES_MAX

    def __init__(self, world: BaseWorld, member: SimMember, client: str = "") -> None:
        self._world = world
        self._member = member
        self._client = client
        self._replica = member.replica
        self.command = b""

    def _check_alive(self) -> Replica:
        replica = self._replica
        if replica is None or self._member.replica is not replica:
            raise ProcessDied
        return replica

    @property
    def data_version(self) -> int:
        return self._check_alive().revisions.version

    @property
    def cluster_time(self) -> int:
        return self._check_alive().cluster_time

    @property
    def revision(self) -> int:
        return self._check_alive().revision

    def state(self) -> StateReader:
        return self._check_alive().state

    single_key_reader = state

    async def checkpoint(self) -> None:
        """Return immediately, since a simulated client is never cancelled."""

    @property
    def change_history(self) -> ChangeHistory:
        return self._check_alive().history

    @property
    def watchers(self) -> Watchers:
        return self._check_alive().watchers

    def wait_for_wakeup(self, watcher: Watcher) -> CallbackFuture[None]:
        raise AssertionError("a simulated client may wait only by calling ProcessSleeper.wake_at")

    async def wait_for_cluster(self) -> None:
        """Return immediately, since a simulated member always belongs to a cluster."""

    async def request_version(self, version: int) -> None:
        """Do nothing: in the simulator, only an operator asks for a data version."""

    async def submit(self, command: CommandSource) -> bytes:
        member, checks = self._member, self._world.checks
        data = self.command = command if isinstance(command, bytes) else command()
        result = (await self._request(lambda on_done: member.submit(data, on_done))).result  # type: ignore[union-attr]
        if isinstance(decode_command(data), LockCommand | Hit | SetSizeLimit | CreateIndex | DropIndex):
            pass  # The checks identify a command by its bytes, and these commands are not unique.
        elif isinstance(result, bytes | CommandFailed):
            checks.on_write_acknowledged(member, data)
        elif not isinstance(result, OutcomeUnknown | Overtaken):
            # An overtaken write is resubmitted with the same bytes, so it does not count as rejected.
            checks.on_write_rejected(member, data)
        if isinstance(result, Exception):
            raise result
        return result

    async def confirm_read(self) -> None:
        outcome = await self._request(self._member.read)
        if isinstance(outcome, Answer) and isinstance(outcome.result, Exception):
            raise outcome.result

    async def _request(self, send: Callable[[Callable[[RequestOutcome], None]], None]) -> Answer | LocalReadReady:
        self._check_alive()
        if _is_excluded(self._world, self._member):
            raise ProcessDied
        if self._client:
            self._member.trace_request(self._client)
        outcome = await CallbackFuture[RequestOutcome](send)
        if not isinstance(outcome, Answer | LocalReadReady):
            raise ProcessDied
        if (
            isinstance(outcome, Answer)
            and isinstance(outcome.result, NoLeader)
            and _is_excluded(self._world, self._member)
        ):
            raise ProcessDied
        return outcome


def process_has_ended(world: BaseWorld, member: SimMember, incarnation: int) -> bool:
    """Return whether one process of *member* has crashed or no longer serves clients.

    *incarnation* identifies the process: a member's processes are numbered in the order in which they start.
    """
    return member.replica is None or member.incarnation != incarnation or _is_excluded(world, member)


def _is_excluded(world: BaseWorld, member: SimMember) -> bool:
    """Return whether clients must avoid *member* once fault injection has ended.

    They avoid a member that the simulation leaves faulty, and a member that was removed from the cluster.
    """
    return bool(world.healthy_quorum) and member.name not in world.serving_members()


class ProcessSleeper:
    """The clock and timer of a client in one process of *member*.

    See ``huton._runtime.backend.leases.lock_lease.Sleeper``.
    """

    def __init__(self, world: BaseWorld, member: SimMember) -> None:
        self.now: Final = member.now
        self.loop: Final = member.incarnation
        self._world = world
        self._member = member
        self._incarnation = member.incarnation

    def wake_at(self, deadline_ns: int, watcher: Watcher | None = None) -> CallbackFuture[None]:
        world, member, incarnation = self._world, self._member, self._incarnation

        def start_wait(resume: Callable[[Exception | None], None]) -> None:
            done = False

            def wake() -> None:
                nonlocal done
                if done:
                    return
                if not process_has_ended(world, member, incarnation) and world.now < member.paused_until:
                    world.call_later(min(member.paused_until - world.now, PAUSE_POLL_NS), wake)
                    return
                done = True
                if watcher is not None:
                    watcher.cancel_wait()
                resume(ProcessDied() if process_has_ended(world, member, incarnation) else None)

            def on_timer() -> None:
                # The clock may have jumped or changed its rate meanwhile.
                remaining_ns = (
                    0
                    if done or process_has_ended(world, member, incarnation)
                    else member.clock.time_of(deadline_ns) - world.now
                )
                if remaining_ns > 0:
                    world.call_later(min(remaining_ns, PAUSE_POLL_NS), on_timer)
                else:
                    wake()

            world.call_later(max(0, min(member.clock.time_of(deadline_ns) - world.now, PAUSE_POLL_NS)), on_timer)
            if watcher is not None:
                watcher.wait(lambda: world.call_later(0, wake))

        return CallbackFuture(start_wait)
