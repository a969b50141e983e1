"""The API through which tests control a simulated cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from inspect import iscoroutine, iscoroutinefunction
from typing import Any, Final, Literal

from huton import aio, sync
from huton.api.bucket import Bucket
from huton.api.open import open_node
from huton.api.replica_backend import ReplicaBackend
from huton.config import Config
from huton.errors import InvalidRequest
from huton.kv.commands import check_bucket_name
from huton.sim.model.member import SimMember
from huton.testing.cooperative_thread import DriverThread
from huton.testing.faults import generate_faults, parse_fault_kinds
from huton.testing.loops import LOOP_ADAPTERS, LoopKind
from huton.testing.simulated_node import LeaderReplica
from huton.testing.simulation import Simulation, TestFailed, UserProcess, UserProgram
from huton.testing.stdlib_patches import patch_stdlib

__all__ = ["BaseCluster", "Cluster", "MemberSelector", "SyncCluster", "open_cluster"]

MemberSelector = str | Sequence[str]
"""A member's name, a sequence of names, or "*" for all members."""

POLL_INTERVAL_S: Final = 0.1
"""Virtual seconds between checks for whether all programs have finished."""

FAULT_DURATION_DEFAULT_S: Final = 3600.0


class BaseCluster:
    """The methods shared by ``Cluster`` and ``SyncCluster``. Members are named n1, n2 and so on."""

    def __init__(self, simulation: Simulation, process: UserProcess, loop: Literal["trio", "asyncio"]) -> None:
        self._simulation = simulation
        self._process = process
        self._loop_kind = loop

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all members."""
        return tuple(self._simulation.world.members)

    @property
    def now(self) -> float:
        """The current virtual time, in seconds."""
        return self._simulation.world.now / 1e9

    @property
    def leader(self) -> str | None:
        """The name of the current leader, or None if there is none."""
        leader = self._simulation.world.leader()
        return None if leader is None else leader.name

    # ------------------------------------------------------------------ programs

    def start(
        self,
        function: Callable[..., object],
        *args: object,
        on: MemberSelector = "*",
        loop: Literal["trio", "asyncio"] | None = None,
    ) -> None:
        """Run ``function(node, *args)`` as a simulated process on each of the members *on*.

        The program crashes and pauses together with its member. When the member restarts, the program restarts too,
        unless *function* had already returned.

        Like a supervised service, the program also restarts after 1 second if it raises ``NoLeader``, ``Overloaded``,
        ``StorageFull`` or ``OutcomeUnknown``. Any other exception fails the test.

        The test's random faults, which are generated from its seed, begin when the first program starts.

        Args:
            function: an async function, or a blocking one, which gets a ``huton.sync`` node.
            args: further arguments. All processes share these objects, and changes to them survive crashes.
            on: member names, or "*" for all.
            loop: the event loop to run on; by default the same kind that the test uses.
        """
        loop_kind = self._loop_kind_for(function, loop)
        for member in self._members(on):
            self._start_program(function, member, loop_kind, _with_node(function, args, loop_kind))

    def start_main(
        self,
        main: Callable[..., object],
        *args: object,
        on: MemberSelector = "*",
        loop: Literal["trio", "asyncio"] | None = None,
    ) -> None:
        """Like ``start``, but run ``main(*args)``, a complete program that opens its own node.

        ``open_node`` then returns the simulated member on which the program runs, whatever ``huton.Config`` it is
        given.
        """
        loop_kind = self._loop_kind_for(main, loop)
        for member in self._members(on):
            self._start_program(main, member, loop_kind, lambda process: _call(main, args))

    def _start_program(
        self,
        function: Callable[..., object],
        member: SimMember,
        loop_kind: LoopKind,
        main: Callable[[UserProcess], Awaitable[None]],
    ) -> None:
        name = f"{getattr(function, '__name__', 'program')} on {member.name}"
        self._simulation.fault_plan.start()
        self._simulation.start(UserProgram(name, member, loop_kind, main))

    def _loop_kind_for(self, function: Callable[..., object], loop: Literal["trio", "asyncio"] | None) -> LoopKind:
        if loop not in (None, "trio", "asyncio"):
            raise InvalidRequest(f"expected loop 'trio' or 'asyncio', got {loop!r}")
        return (loop or self._loop_kind) if iscoroutinefunction(function) else "plain"

    def _members(self, where: MemberSelector) -> list[SimMember]:
        members = self._simulation.world.members
        names = tuple(members) if where == "*" else (where,) if isinstance(where, str) else tuple(where)
        unknown = [name for name in names if name not in members]
        if unknown:
            raise InvalidRequest(f"unknown member {unknown[0]!r}: expected one of {', '.join(members)}")
        return [members[name] for name in names]

    def _unfinished_programs(self) -> list[UserProgram]:
        return [program for program in self._simulation.programs if program.member is not None and not program.ended]

    def _timeout_error(self, within: float) -> TestFailed:
        return TestFailed(f"not finished within {within:g} virtual seconds: {self._simulation.describe_programs()}")

    def always(self, check: Callable[[], object]) -> None:
        """Register an invariant: call *check* after every step of every simulated program.

        The test fails if *check* raises or returns False.
        """

        def check_invariant() -> None:
            if check() is False:
                raise TestFailed(f"{getattr(check, '__name__', 'the invariant')} is False at {self.now:.3f}s")

        self._simulation.checks.append(check_invariant)

    # ------------------------------------------------------------------ faults

    def kill(self, where: MemberSelector, *, back_after: float | None = None) -> None:
        """Kill members and their programs immediately, like ``kill -9``.

        Args:
            where: the members to kill.
            back_after: seconds until they restart. If None, they stay down until ``restart`` or ``heal``.
        """
        for member in self._members(where):
            member.crash(surviving_fraction=1.0)
            member.lost_reason = "" if back_after is not None else "killed by the test"
            if back_after is not None:
                self._simulation.world.call_later(round(back_after * 1e9), partial(self._restart, member))

    def restart(self, where: MemberSelector) -> None:
        """Restart members that were killed."""
        for member in self._members(where):
            member.lost_reason = ""
            self._restart(member)

    def _restart(self, member: SimMember) -> None:
        self._simulation.world.restart(member)

    def pause(self, where: MemberSelector, seconds: float) -> None:
        """Pause members and their programs for *seconds*."""
        for member in self._members(where):
            self._simulation.fault_plan.inject_fault("pause", seconds, node=member.name)

    def partition(self, *groups: MemberSelector, seconds: float = FAULT_DURATION_DEFAULT_S) -> None:
        """Block all messages between the *groups* of members for *seconds*, or until ``heal``.

        If you pass only one group, that group is isolated from all other members.
        """
        named = [[member.name for member in self._members(group)] for group in groups]
        if len(named) == 1:
            named.append([name for name in self.names if name not in named[0]])
        self._simulation.fault_plan.inject_fault("partition", seconds, groups=named)

    def fill_disk(self, where: MemberSelector, seconds: float = FAULT_DURATION_DEFAULT_S) -> None:
        """Make the members' disks full for *seconds*, or until ``heal``."""
        for member in self._members(where):
            self._simulation.fault_plan.inject_fault("fill_disk", seconds, node=member.name)

    def heal(self) -> None:
        """End all active faults, cancel the random faults that are still to come, and restart members that are down."""
        self._simulation.fault_plan.heal()


class Cluster(BaseCluster):
    """A simulated cluster for async tests, provided by ``simulate``."""

    def bucket(self, name: str | bytes) -> Bucket | aio.Bucket:
        """Return a bucket for the test's own use, for example to set up data or to check the results.

        The bucket sends its requests to the current leader, and retries them until it gets a reply. In an asyncio test,
        the result is a ``huton.aio.Bucket``, which has the same methods as ``huton.Bucket``.
        """
        process, checked = self._process, check_bucket_name(name)
        if self._loop_kind == "trio":
            return _make_test_bucket(process, process.main, checked)
        loop = process.loop()
        return aio.Bucket(_make_test_bucket(process, loop.thread, checked), loop)

    async def sleep(self, seconds: float) -> None:
        """Sleep for *seconds* of virtual time."""
        await LOOP_ADAPTERS[self._loop_kind].sleep(seconds)

    async def finished(self, within: float = 60) -> None:
        """Wait until all programs have returned.

        Raises:
            TestFailed: a program has not returned after *within* virtual seconds.
        """
        deadline = self.now + within
        while self._unfinished_programs():
            if self.now >= deadline:
                raise self._timeout_error(within)
            await self.sleep(POLL_INTERVAL_S)


class SyncCluster(BaseCluster):
    """A simulated cluster for synchronous tests, provided by ``simulate``, ``open_cluster`` and ``huton_cluster``."""

    def bucket(self, name: str | bytes) -> sync.Bucket:
        """Return a bucket for the test's own use. Requests go to the leader and are retried until they get a reply."""
        loop = self._process.loop()
        return sync.Bucket(_make_test_bucket(self._process, loop.thread, check_bucket_name(name)), loop)

    def sleep(self, seconds: float) -> None:
        """Sleep for *seconds* of virtual time."""
        self._process.main.sleep(seconds)

    def finished(self, within: float = 60) -> None:
        """Wait until all programs have returned, or raise ``TestFailed`` after *within* virtual seconds."""
        deadline = self.now + within
        while self._unfinished_programs():
            if self.now >= deadline:
                raise self._timeout_error(within)
            self.sleep(POLL_INTERVAL_S)


def _make_test_bucket(process: UserProcess, thread: Any, name: bytes) -> Bucket:
    simulation = process.simulation
    members = tuple(simulation.world.members.values())
    return Bucket(ReplicaBackend(LeaderReplica(members, thread, simulation.requests)), name)


def _with_node(
    function: Callable[..., object], args: tuple[object, ...], loop_kind: LoopKind
) -> Callable[[UserProcess], Awaitable[None]]:
    """Return a program that opens a node, waits until the node is ready, and calls *function* with the node."""
    config = Config(name="simulated", data_dir="simulated", expect=1)

    async def on_trio(process: UserProcess) -> None:
        async with open_node(config) as node:
            await node.wait_ready()
            await _call(function, (node, *args))

    async def on_asyncio(process: UserProcess) -> None:
        async with aio.open_node(config) as node:
            await node.wait_ready()
            await _call(function, (node, *args))

    async def plain(process: UserProcess) -> None:
        with sync.open_node(config) as node:
            node.wait_ready()
            await _call(function, (node, *args))

    return {"trio": on_trio, "asyncio": on_asyncio, "plain": plain}[loop_kind]


async def _call(function: Callable[..., object], args: tuple[object, ...]) -> None:
    result = function(*args)
    if iscoroutine(result):
        await result


@contextmanager
def open_cluster(*, nodes: int = 3, seed: int = 1, faults: str = "", lasting: float = 10) -> Iterator[SyncCluster]:
    """Simulate a cluster inside a ``with`` block.

    The simulation advances only during calls to the ``SyncCluster`` and its buckets. Programs see virtual time; the
    code in the block sees real time. The arguments are the same as for ``simulate``.
    """
    drawn = generate_faults(seed, nodes, parse_fault_kinds(faults), lasting)
    with patch_stdlib():
        simulation = Simulation(seed, nodes=nodes, faults=drawn, fault_window_s=lasting)
        driver = DriverThread("the test", lambda: simulation.world.now, simulation.drive)
        try:
            yield SyncCluster(simulation, simulation.start_driver(driver), "trio")
        finally:
            simulation.close()
