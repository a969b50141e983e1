"""The API through which tests control a simulated cluster."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from inspect import (
    isasyncgen,
    isasyncgenfunction,
    isawaitable,
    iscoroutine,
    iscoroutinefunction,
    isgenerator,
    isgeneratorfunction,
)
from itertools import count
from math import isfinite
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, Literal, cast, overload

from huton import aio, sync
from huton._api.bucket import Bucket
from huton._api.codecs import Codec, CodecName
from huton._api.coded_bucket import CodedBucket
from huton._api.node import Node
from huton._api.open import open_node
from huton._api.queues.arguments import Backoff
from huton._api.queues.queue import Queue
from huton._runtime.backend.simulation_hook import simulated_process
from huton._util.durations import Seconds, to_seconds
from huton._util.public import public
from huton._util.system.annotations import signature_of
from huton.config import Config
from huton.errors import InvalidRequest
from huton.sim.model.member import SimMember
from huton.testing.call_recorder import calling_lines, is_importing_library, record_calls
from huton.testing.faults import generate_faults, parse_fault_kinds
from huton.testing.handles import Programs, ProgramWait, SyncPrograms
from huton.testing.own_node import AsyncNodeMethods, NodeOwner, SyncNodeMethods, open_own_node
from huton.testing.runtime.cooperative_thread import DriverThread
from huton.testing.runtime.loops import LOOP_ADAPTERS, LoopKind
from huton.testing.runtime.stdlib_patches import patch_stdlib
from huton.testing.simulated_bridge import running_invariant
from huton.testing.simulation import Simulation, TestFailed, UserProcess, UserProgram, is_clean_exit
from huton.testing.socket_calls import SocketCalls
from huton.testing.verdicts import Allowed, parse_allowed
from huton.testing.web.start import start_app

if TYPE_CHECKING:
    import httpx


MemberSelector = str | Sequence[str]
"""A member's name, a sequence of names, or "*" for all members."""


FAULT_DURATION_DEFAULT_S: Final = 3600.0


class BaseCluster[H](NodeOwner):
    """The methods shared by ``Cluster`` and ``SyncCluster``. Members are named n1, n2 and so on."""

    def __init__(self, simulation: Simulation, process: UserProcess, loop: Literal["trio", "asyncio"]) -> None:
        self._simulation = simulation
        self._process = process
        self._loop_kind = loop
        self._inner_node: Node | None = None
        simulation.sockets.new_observer = partial(SocketCalls, simulation)
        simulation.hidden_errors.calling_lines = calling_lines
        simulation.hidden_errors.is_importing_library = is_importing_library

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

    def _node_in_background(self) -> tuple[Node, Any]:  # Any: as in ``SimulationHook.loop``
        """Return the test's node for asyncio or threads, and its loop. The first call waits for that loop."""
        loop = self._process.loop()

        def open_once() -> Node:
            self._inner_node = self._inner_node or open_own_node(self._simulation, loop.thread)
            return self._inner_node

        return self._inner_node or loop.run_sync(open_once), loop

    def _add_check(self, check: Callable[[], None]) -> None:
        self._node()  # The check may make local reads, but cannot wait for the node to open.
        self._simulation.checks.append(check)

    # ------------------------------------------------------------------ programs

    def start[*Ts](
        self,
        function: Callable[[Any, *Ts], object],
        *args: *Ts,
        on: MemberSelector = "*",
        loop: Literal["trio", "asyncio"] | None = None,
    ) -> H:
        """Run ``function(node, *args)`` as a simulated process on each of the members *on*.

        The program crashes and pauses together with its member. When the member restarts, the program restarts too,
        unless *function* had already returned.

        Like a supervised service, the program also restarts after 1 second if it raises ``NoLeader``, ``Overloaded``,
        ``StorageFull`` or ``OutcomeUnknown``. Any other exception fails the test.

        After *function* has returned or called ``sys.exit(0)``, the program waits for its threads that are not daemons.
        If they outlast the *within* of ``finished`` or ``wait``, the test fails with ``NotSimulatedWarning``.
        ``os._exit(0)`` ends the program at once. Any other exit status fails the test.

        The test's random faults, which are generated from its seed, begin when the first program starts.

        Args:
            function: an async function, or a blocking one, which gets a ``huton.sync`` node.
            args: further arguments. All processes share these objects, and changes to them survive crashes.
            on: member names, or "*" for all.
            loop: the event loop to run on; by default the same kind that the test uses.

        Returns:
            A handle, ``Programs`` or ``SyncPrograms``, that waits for these programs and gives their return values.

        Raises:
            InvalidRequest: *function* cannot be called with a node and *args*, or *on* or *loop* is invalid.
        """
        _check_call(function, ("node", *args), f"a node and {len(args)} more")
        loop_kind = self._loop_kind_for(function, loop)
        return self._start_programs(function, on, loop_kind, partial(_with_node, function, args, loop_kind))

    def start_main[*Ts](
        self,
        main: Callable[[*Ts], object],
        *args: *Ts,
        on: MemberSelector = "*",
        loop: Literal["trio", "asyncio"] | None = None,
    ) -> H:
        """Like ``start``, but run ``main(*args)``, a complete program that opens its own node.

        ``open`` and ``connect`` then return the simulated member on which the program runs, whatever directory or
        addresses they are given. The program can use the test client of Flask, Django or Starlette, which then crashes
        together with the member.
        """
        _check_call(main, args, str(len(args)))
        return self._start_programs(main, on, self._loop_kind_for(main, loop), partial(_without_node, main, args))

    def start_fake[*Ts](
        self, host: str, main: Callable[[*Ts], object], *args: *Ts, loop: Literal["trio", "asyncio"] | None = None
    ) -> None:
        """Run ``main(*args)``, a server that imitates an external service, under the name *host*.

        A fake has no node, never crashes or pauses, and ``finished`` does not wait for it. Faults do affect its
        connections to members, and ``partition`` accepts its name. Start it before the programs that call it.

        Programs, fakes and the test, whose host is ``test``, can use TCP over IPv4 on trio and asyncio. If a member's
        server listens on 127.0.0.1, only that member and the test reach it. ``kill`` closes a member's connections, but
        half of the random crashes leave its peers waiting. Keepalive options have no effect. TLS works, but the seed
        does not determine its bytes. On trio, anyio's ``extra()`` fails, because it needs a real socket. A broken
        connection may end an asyncio server's handler without failing the test.

        A socket is real if it is created outside the simulation: in a fixture, during the import of a shared module, or
        directly in an ``open_cluster`` block.

        Raises:
            InvalidRequest: *host* is not a host name or is that of a member, or *main* cannot be called with *args*.
        """
        _check_call(main, args, str(len(args)))
        loop_kind, host = self._loop_kind_for(main, loop), self._simulation.network.add_fake(host)

        async def run(process: UserProcess) -> None:
            await _call(main, args)

        self._simulation.start(UserProgram(self._program_name(main, host), None, loop_kind, run, fake_host=host))

    def _start_programs(
        self,
        function: Callable[..., object],
        on: MemberSelector,
        loop_kind: LoopKind,
        run: Callable[[Callable[[object], None]], Awaitable[None]],
    ) -> H:
        simulation = self._simulation
        results: dict[str, Any] = {}
        programs: list[UserProgram] = []
        started: set[str] = set()

        async def main(process: UserProcess) -> None:
            assert process.member is not None
            name, member = process.program.name, process.member.name
            if member in started:
                simulation.event_log.record(simulation.world.now, "note", name, "starts again from the beginning")
            started.add(member)

            def on_return(result: object) -> None:
                results[member], process.has_returned = result, True

            await run(on_return)

        for member in self._members(on):
            simulation.fault_plan.start()
            programs.append(UserProgram(self._program_name(function, member.name), member, loop_kind, main))
            simulation.start(programs[-1])
        return self._new_handle(programs, results)

    @abstractmethod
    def _new_handle(self, programs: Sequence[UserProgram], results: dict[str, Any]) -> H: ...

    def _program_name(self, function: Callable[..., object], host: str) -> str:
        """Return a name that no other program has, such as "pay on n1" or "pay #2 on n1"."""
        name = _name_of(function)
        taken = {program.name for program in self._simulation.programs}
        names = (f"{name}{f' #{number}' if number > 1 else ''} on {host}" for number in count(1))
        return next(name for name in names if name not in taken)

    def _loop_kind_for(self, function: Callable[..., object], loop: Literal["trio", "asyncio"] | None) -> LoopKind:
        if loop not in (None, "trio", "asyncio"):
            raise InvalidRequest(f"expected loop 'trio' or 'asyncio', got {loop!r}")
        return (loop or self._loop_kind) if iscoroutinefunction(function) else "plain"

    def _members(self, where: MemberSelector) -> list[SimMember]:
        members = self._simulation.world.members
        return [members[name] for name in self._select(where, self.names)]

    def _select(self, where: MemberSelector, known: tuple[str, ...]) -> tuple[str, ...]:
        if not isinstance(where, Iterable):
            raise InvalidRequest(f'expected a member name, a sequence of names or "*", got {where!r}')
        names = self.names if where == "*" else (where,) if isinstance(where, str) else tuple(where)
        unknown = [name for name in names if name not in known]
        if unknown:
            raise InvalidRequest(f"unknown member {unknown[0]!r}: expected one of {', '.join(known)}")
        return names

    def _unfinished_programs(self) -> list[UserProgram]:
        programs = self._simulation.programs
        return [each for each in programs if each.member is not None and not each.ended and not each.is_server]

    def always(self, check: Callable[[], object]) -> None:
        """Register an invariant: call *check* after every step of every simulated program.

        The test fails if *check* raises or returns False. No virtual time can pass during the call, so *check* must be
        a plain function that makes no requests.

        Raises:
            InvalidRequest: *check* is an async function or a generator, or needs arguments.
        """
        name = getattr(check, "__name__", "the invariant")
        evaluate = _without_waiting(check, name)

        def check_invariant() -> None:
            if evaluate() is False:
                raise TestFailed(f"{name} is False at {self.now:.3f}s")

        self._add_check(check_invariant)

    def sometimes(self, name: str, condition: object) -> None:
        """Require that *condition* holds at least once in the search, to show that the test reaches a situation.

        If all runs pass, but no condition with this *name* was ever true, the test raises ``TestFailed``. huton knows
        only the names that it was given, so call this method on a line that always runs.

        A run that ``HUTON_SEED`` selects is exempt. Under Hypothesis, all examples count together, which needs pytest.
        With ``open_cluster``, the condition must hold within the block.

        Args:
            name: describes the situation, such as "a payment is retried".
            condition: a truth value, or a function, which is called after every step like that of ``always``.

        Raises:
            InvalidRequest: *name* is not a string, or *condition* is async or a generator, or needs arguments.
        """
        if not isinstance(cast("object", name), str) or not name:
            raise InvalidRequest(f"expected a name for the condition, got {name!r}")
        evaluate = _without_waiting(condition if callable(condition) else lambda: condition, repr(name))
        conditions = self._simulation.event_log.conditions
        conditions.setdefault(name, False)

        def observe() -> None:
            conditions[name] = conditions[name] or bool(evaluate())

        if callable(condition):
            self._add_check(observe)
        else:
            observe()

    # ------------------------------------------------------------------ faults

    def kill(self, where: MemberSelector, *, back_after: Seconds | None = None) -> None:
        """Kill members and their programs immediately, like ``kill -9``.

        Args:
            where: the members to kill.
            back_after: seconds until they restart. If None, they stay down until ``restart`` or ``heal``.
        """
        self._simulation.event_log.has_own_faults = True
        for member in self._members(where):
            member.crash(surviving_fraction=1.0)
            member.lost_reason = "" if back_after is not None else "killed by the test"
            if back_after is not None:
                self._simulation.world.call_later(round(to_seconds(back_after) * 1e9), partial(self._restart, member))

    def restart(self, where: MemberSelector) -> None:
        """Restart members that were killed."""
        for member in self._members(where):
            member.lost_reason = ""
            self._restart(member)

    def _restart(self, member: SimMember) -> None:
        self._simulation.world.restart(member)

    def pause(self, where: MemberSelector, seconds: Seconds) -> None:
        """Pause members and their programs for *seconds*."""
        for member in self._members(where):
            self._inject("pause", seconds, node=member.name)

    def partition(self, *groups: MemberSelector, seconds: Seconds = FAULT_DURATION_DEFAULT_S) -> None:
        """Block all messages between the *groups* of members for *seconds*, or until ``heal``.

        If you pass only one group, that group is isolated from all other members. A group can also name fakes,
        and ``test``, which otherwise stay connected to all members.
        """
        named = [list(self._select(group, tuple(self._simulation.network.addresses))) for group in groups]
        if len(named) == 1:
            named.append([name for name in self.names if name not in named[0]])
        self._inject("partition", seconds, groups=named)

    def fill_disk(self, where: MemberSelector, seconds: Seconds = FAULT_DURATION_DEFAULT_S) -> None:
        """Make the members' disks full for *seconds*, or until ``heal``."""
        for member in self._members(where):
            self._inject("fill_disk", seconds, node=member.name)

    def _inject(
        self, kind: str, seconds: Seconds, *, node: str | None = None, groups: Iterable[Sequence[str]] = ()
    ) -> None:
        self._simulation.event_log.has_own_faults = True
        self._simulation.fault_plan.inject_fault(kind, to_seconds(seconds), node=node, groups=groups)

    def step_clock(self, where: MemberSelector, seconds: Seconds) -> None:
        """Set the members' wall clocks forward by *seconds*, or back if that is negative, until ``heal``."""
        step = to_seconds(seconds)
        if not isinstance(cast("object", step), int | float) or not isfinite(step):
            raise InvalidRequest(f"expected a finite number of seconds, got {seconds!r}")
        self._simulation.event_log.has_own_faults = True
        for member in self._members(where):
            self._simulation.fault_plan.step_clock(member.name, step)

    def heal(self) -> None:
        """End all active faults, cancel the random faults that are still to come, and restart members that are down."""
        self._simulation.fault_plan.heal()
        self._simulation.network.heal()
        for sock in list(self._simulation.sockets.delayed):
            sock.end_delay()


@public("huton.testing")
class Cluster(BaseCluster[Programs], AsyncNodeMethods):
    """A simulated cluster for async tests, provided by ``simulate``.

    The test can also use it like a ``huton.Node`` or, on asyncio, a ``huton.aio.Node``. Besides ``bucket`` and
    ``queue``, it has ``transact``, ``transaction``, ``view``, ``view_local``, ``buckets``, ``queues``, ``lock``,
    ``semaphore``, ``lead``, ``rate_limit``, ``publish``, ``subscribe``, ``backup``, ``members`` and ``wait_ready``. It
    lacks only the methods that describe one member, or administer the cluster.

    These calls go to the current leader, and are retried until they get a reply. Watches and subscriptions move to
    another member if they must. An outage can still outlast the TTL of a lock or a job that the test holds. Local reads
    never return to an older state, even if all members crash.
    """

    def __init__(self, simulation: Simulation, process: UserProcess, loop: Literal["trio", "asyncio"]) -> None:
        super().__init__(simulation, process, loop)
        self._trio_node = open_own_node(simulation, process.main) if loop == "trio" else None

    def _node(self) -> Node | aio.Node:
        return self._trio_node or aio.Node(*self._node_in_background())

    @overload
    def bucket(self, name: str | bytes) -> Bucket | aio.Bucket: ...

    @overload
    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        key_type: type[Any] | None = None,
    ) -> CodedBucket[Any, Any] | aio.CodedBucket[Any, Any]: ...

    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        key_type: type[Any] | None = None,
    ) -> Bucket | aio.Bucket | CodedBucket[Any, Any] | aio.CodedBucket[Any, Any]:
        """Return a bucket for the test's own use, for example to set up data or to check the results.

        The arguments are those of ``Node.bucket``.
        """
        bucket: Callable[..., Bucket | aio.Bucket] = self._node().bucket
        return bucket(name, codec=codec, type=type, key_type=key_type)

    def queue(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> Queue[Any] | aio.Queue[Any]:
        """Return a queue for the test's own use. The arguments are those of ``Node.queue``."""
        queue: Callable[..., Queue[Any] | aio.Queue[Any]] = self._node().queue
        return queue(name, codec=codec, type=type, lease=lease, tries=tries, backoff=backoff)

    def serve(
        self,
        app: str | Callable[[], object],
        *,
        on: MemberSelector = "*",
        shared: Sequence[ModuleType] = (),
        loop: Literal["trio", "asyncio"] = "asyncio",
    ) -> httpx.AsyncClient:
        """Run a WSGI or ASGI application on each of the members *on*, and return an httpx client for it.

        Each instance is a simulated process, which crashes and restarts with its member. A request for a path goes to a
        random running instance, and a request for ``http://n2/path`` goes to the one on n2. The status is 502 if the
        instance crashes before it responds, 503 if no instance is running, and 504 if the request times out, by default
        after 30 virtual seconds. Only 503 means that the application has not seen the request. An unhandled
        ``RequestError`` or ``TimeoutError`` gives status 500. Other unhandled exceptions, including ``InvalidRequest``,
        fail the test.

        Each request has its own thread or task, and waits for an instance that is starting. Its host name is
        ``localhost``. The client keeps cookies. Responses are not streamed, and WebSockets are not supported.

        ``finished`` does not wait for applications. To check the final state without retries, call ``heal()`` and
        ``sleep(10)`` first.

        An instance has its own copy of the application's top-level package, and of the other modules in that directory.
        Their globals are lost in a crash, which also skips the lifespan's shutdown, and ``monkeypatch`` does not affect
        them. ``open``, ``connect`` and the Django cache return the node of the instance's member, and create no files.
        Installed libraries are shared, and so are Django's settings and each app's ``models`` and ``admin``. Keep no
        node in a shared module, and call ``settings.configure()`` only ``if not settings.configured``.

        Args:
            app: "module:app" or "module:create_app()". Each instance imports its own copy of the project's modules.
                Or a function that creates the application; the instances then share all modules.
            on: member names, or "*" for all.
            shared: modules of the project that the test and all instances share, such as a fake external service.
            loop: the event loop of an ASGI application.

        Raises:
            InvalidRequest: an argument is invalid, or httpx is not installed.
        """
        return start_app(self._process, app, self._members(on), shared, loop).async_client()

    async def sleep(self, seconds: Seconds) -> None:
        """Sleep for *seconds* of virtual time."""
        await LOOP_ADAPTERS[self._loop_kind].sleep(to_seconds(seconds))

    async def finished(self, within: Seconds = 60) -> None:
        """Wait until all programs have returned.

        Raises:
            TestFailed: a program has not returned after *within* virtual seconds.
        """
        await ProgramWait(self._simulation, self._unfinished_programs, within).wait(self._loop_kind)

    def _new_handle(self, programs: Sequence[UserProgram], results: dict[str, Any]) -> Programs:
        return Programs(self._simulation, programs, results, self._loop_kind)


@public("huton.testing")
class SyncCluster(BaseCluster[SyncPrograms], SyncNodeMethods):
    """A simulated cluster for synchronous tests, provided by ``simulate``, ``open_cluster`` and ``huton_cluster``.

    The test can also use it like a ``huton.sync.Node``; see ``Cluster``.
    """

    def _node(self) -> sync.Node:
        return sync.Node(*self._node_in_background())

    @overload
    def bucket(self, name: str | bytes) -> sync.Bucket: ...

    @overload
    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        key_type: type[Any] | None = None,
    ) -> sync.CodedBucket[Any, Any]: ...

    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        key_type: type[Any] | None = None,
    ) -> sync.Bucket | sync.CodedBucket[Any, Any]:
        """Like ``Cluster.bucket``, but return a bucket of ``huton.sync``."""
        bucket: Callable[..., sync.Bucket] = self._node().bucket
        return bucket(name, codec=codec, type=type, key_type=key_type)

    def queue(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> sync.Queue[Any]:
        """Like ``Cluster.queue``, but return a ``huton.sync.Queue``."""
        queue: Callable[..., sync.Queue[Any]] = self._node().queue
        return queue(name, codec=codec, type=type, lease=lease, tries=tries, backoff=backoff)

    def serve(
        self,
        app: str | Callable[[], object],
        *,
        on: MemberSelector = "*",
        shared: Sequence[ModuleType] = (),
        loop: Literal["trio", "asyncio"] = "asyncio",
    ) -> httpx.Client:
        """Like ``Cluster.serve``, but return a blocking client. Send concurrent requests from several threads."""
        return start_app(self._process, app, self._members(on), shared, loop).client()

    def sleep(self, seconds: Seconds) -> None:
        """Sleep for *seconds* of virtual time."""
        self._process.main.sleep(to_seconds(seconds))

    def finished(self, within: Seconds = 60) -> None:
        """Wait until all programs have returned, or raise ``TestFailed`` after *within* virtual seconds."""
        ProgramWait(self._simulation, self._unfinished_programs, within).block(self._process.main)

    def _new_handle(self, programs: Sequence[UserProgram], results: dict[str, Any]) -> SyncPrograms:
        return SyncPrograms(self._simulation, programs, results, self._process.main)


def _name_of(function: object) -> str:
    return _name_of(function.func) if isinstance(function, partial) else getattr(function, "__name__", "program")


def _check_call(function: object, args: tuple[object, ...], description: str) -> None:
    """Raise ``InvalidRequest`` unless *function* can be called with *args*, which *description* summarizes."""
    if iscoroutine(function):
        function.close()  # Avoids the "never awaited" warning.
        raise InvalidRequest(f"expected a function, got a coroutine: pass {_name_of(function)} without calling it")
    if not callable(function):
        raise InvalidRequest(f"expected a function, got {type(function).__name__}")
    if isgeneratorfunction(function) or isasyncgenfunction(function):
        raise InvalidRequest(f"{_name_of(function)} contains `yield`, so calling it would not run it")
    try:
        signature_of(function, follow_wrapped=False).bind(*args)
    except ValueError:
        pass  # Some built-in functions have no signature.
    except TypeError as error:
        raise InvalidRequest(f"{_name_of(function)} cannot take its arguments ({description}): {error}") from None


def _without_waiting(check: Callable[[], object], name: str) -> Callable[[], object]:
    """Return a function that calls *check*, and raises ``InvalidRequest`` if it tries to wait."""
    _check_call(check, (), "none")
    refusal = f"{name} must be a plain function, because an invariant cannot wait: check stored data in a program"
    if iscoroutinefunction(check):
        raise InvalidRequest(refusal)

    def evaluate() -> object:
        token = running_invariant.set(name)
        try:
            result = check()
        finally:
            running_invariant.reset(token)
        if iscoroutine(result):
            result.close()  # Avoids the "never awaited" warning.
        if isawaitable(result) or isgenerator(result) or isasyncgen(result):
            raise InvalidRequest(refusal)
        return result

    return evaluate


async def _with_node(
    function: Callable[..., object], args: tuple[object, ...], loop_kind: LoopKind, on_return: Callable[[object], None]
) -> None:
    """Open a node, wait until it is ready, call *function* with the node and *args*, and pass on its result."""
    config = Config(name="simulated", data_dir="simulated", expect=1)
    if loop_kind == "plain":
        with sync.open_node(config) as sync_node:
            sync_node.wait_ready()
            on_return(await _call(function, (sync_node, *args)))
            cast("UserProcess", simulated_process.get()).join_threads()  # They may still use the node.
        return
    async with open_node(config) if loop_kind == "trio" else aio.open_node(config) as node:
        await node.wait_ready()
        result = await _call(function, (node, *args))
    on_return(result)


async def _without_node(
    function: Callable[..., object], args: tuple[object, ...], on_return: Callable[[object], None]
) -> None:
    on_return(await _call(function, args))


async def _call(function: Callable[..., object], args: tuple[object, ...]) -> object:
    try:
        result = function(*args)
        return await result if iscoroutine(result) else result
    except SystemExit as error:
        if not is_clean_exit(error):
            raise
        return None


@contextmanager
def open_cluster(
    *, nodes: int = 3, seed: int = 1, faults: str = "", lasting: Seconds = 10, allow: Allowed = ()
) -> Iterator[SyncCluster]:
    """Simulate a cluster inside a ``with`` block.

    The simulation advances only during calls to the ``SyncCluster`` and its buckets. Programs see virtual time; the
    code in the block sees real time. The arguments are the same as for ``simulate``. But the block is a single run, so
    it has no random faults by default, and those in *faults* begin at random calls or times, within *lasting* seconds.
    """
    lasting = to_seconds(lasting)
    drawn = generate_faults(seed, nodes, parse_fault_kinds(faults), lasting)
    with drive_cluster(
        seed, nodes=nodes, faults=drawn, fault_window_s=lasting, allowed=parse_allowed(allow)
    ) as cluster:
        yield cluster
    if unmet := [repr(name) for name, held in cluster._simulation.event_log.conditions.items() if not held]:
        raise TestFailed(f"{' and '.join(unmet)} never held: check the condition of cluster.sometimes")


@contextmanager
def drive_cluster(seed: int, **options: Any) -> Iterator[SyncCluster]:
    """Like ``open_cluster``, with the *options* of ``Simulation``."""
    with patch_stdlib(keeps_travel=True), record_calls():
        simulation = Simulation(seed, **options)
        driver = DriverThread("the test", lambda: simulation.world.now, simulation.drive)
        try:
            with simulation.checking():
                yield SyncCluster(simulation, simulation.start_driver(driver), "trio")
        finally:
            simulation.close()
