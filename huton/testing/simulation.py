"""The scheduler of one run: a simulated cluster and the user's programs, fully determined by a seed.

When a program blocks, its requests are delivered to its member and the next runnable program is resumed. If no program
is runnable, the cluster advances by one event.
"""

from __future__ import annotations

import decimal
import random
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import Context
from pathlib import Path
from random import Random
from typing import Any, Final, NoReturn

import attrs

from huton._runtime.backend.simulation_hook import simulated_process
from huton._util.public import public
from huton._util.pytest_session import after_test
from huton.config import Config, DirectoryConfig
from huton.core.raft.types import RecoveredState
from huton.errors import NoLeader, OutcomeUnknown, Overloaded, StorageFull
from huton.sim.checks import Check
from huton.sim.fault_kinds import Fault
from huton.sim.model.member import SimMember
from huton.sim.options import SECOND
from huton.sim.world import World
from huton.testing.event_log import ProgramEventLog
from huton.testing.faults import FaultPlan, make_schedule
from huton.testing.hidden_errors import HiddenErrors, ProcessErrors, watch_logs
from huton.testing.requests import SimulatedRequests
from huton.testing.runtime.cooperative_thread import (
    NEVER,
    CooperativeThread,
    Killed,
    NotSimulated,
    ProcessIdentity,
    activity,
    current,
    unwind,
)
from huton.testing.runtime.identity import SIMULATED_PIDS
from huton.testing.runtime.loops import LOOP_ADAPTERS, LoopKind, trio_scheduler_rng
from huton.testing.runtime.network import TEST_HOST, Network
from huton.testing.runtime.private_modules import PrivateModules
from huton.testing.runtime.sockets import ProcessSockets, SocketTable
from huton.testing.runtime.stdlib_patches import rng
from huton.testing.simulated_bridge import SimulatedLoop
from huton.testing.simulated_node import SimulatedBackend, SimulatedLocalNode

DEADLOCK_AFTER_NS: Final = 100 * SECOND
"""A run counts as deadlocked if no program has run for this long, and no timer, request or restart is pending."""


RESTART_DELAY_NS: Final = SECOND
"""Delay before restarting a program that raised one of ``TRANSIENT_ERRORS``."""

POLL_INTERVAL_NS: Final = SECOND // 10
"""The time between two checks of ``Simulation.polling``."""

TRANSIENT_ERRORS: Final = (NoLeader, Overloaded, StorageFull, OutcomeUnknown)


def _is_transient(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return error.split(TRANSIENT_ERRORS)[1] is None
    return isinstance(error, TRANSIENT_ERRORS)


def is_clean_exit(error: SystemExit) -> bool:
    """Return whether *error* would end a real process with status 0."""
    return error.code is None or (isinstance(error.code, int) and error.code == 0)


@public("huton.testing")
class TestFailed(AssertionError):
    """A simulated run failed for a reason other than a program's exception, such as a deadlock or a timeout."""

    __test__ = False


class _LifecycleHooks(Check):
    """Reports the starts and crashes of members to the ``Simulation``.

    It subclasses the simulator's ``Check`` only to receive these events, and checks nothing.
    """

    name = "lives"
    source = "huton.testing"
    start_callback: Callable[[SimMember], object] = staticmethod(lambda member: None)
    crash_callback: Callable[[SimMember], object] = staticmethod(lambda member: None)

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self.start_callback(member)

    def on_crash(self, member: SimMember) -> None:
        self.crash_callback(member)


@attrs.define(eq=False)
class UserProgram:
    """A user function that runs on a member and restarts with it.

    Attributes:
        is_server: whether it serves requests until the run ends, so that the test does not wait for it.
        process: its current process, or None while it is down.
        ended: whether it will not start again, and the test no longer waits for it.
        fake_host: the host name of a fake, which has no member.
        context: the context variables with which its process starts, if any.
    """

    name: str
    member: SimMember | None
    loop_kind: LoopKind
    main: Callable[[UserProcess], Awaitable[None]]
    is_server: bool = False
    process: UserProcess | None = None
    ended: bool = False
    fake_host: str = ""
    context: Context | None = None

    @property
    def has_returned(self) -> bool:
        """Whether the function has returned. Its threads may still be running."""
        return self.ended or (self.process is not None and self.process.is_joining)


async def _noop(process: UserProcess) -> None:
    """Do nothing. Every simulated process needs a program, and the process that represents the test uses this one."""


class UserProcess:
    """One simulated process: a single execution of a user program. All of its threads crash together.

    It implements ``SimulationHook``, through which ``open_node`` gets a simulated node.

    Attributes:
        main: the thread that runs the program.
        member: the member it runs on, or None for the test itself and for a fake.
        on_exit: functions to call when the process ends or crashes.
        resources: releases what the operating system would release when the process ends, such as file locks.
        joined_at_exit: the running threads that are not daemons.
        has_returned: whether the program's function has returned.
        exit_status: the argument of ``os._exit``, once the program has called that.
    """

    def __init__(
        self, simulation: Simulation, program: UserProgram, number: int, main: CooperativeThread | None = None
    ) -> None:
        self.program: Final = program
        self.member: Final = program.member
        self.simulation: Final = simulation
        self.random: Final = Random(f"{simulation.seed} {program.name} {number}")
        self.main: Final = main or CooperativeThread(program.name, self._run, lambda: simulation.world.now)
        # The driver thread runs the scheduler, so it is not scheduled itself.
        self.threads: Final = [] if main else [self.main]
        self._loop: SimulatedLoop | None = None
        self._modules: PrivateModules | None = None
        self.on_exit: Final[list[Callable[[], object]]] = []
        self.resources: Final = simulation.cleanup.enter_context(ExitStack())
        host = program.fake_host or (TEST_HOST if program.member is None else program.member.name)
        self.sockets: Final = ProcessSockets(simulation.sockets, host, program.name)
        self.resources.callback(self.sockets.release)
        self.pid: Final = SIMULATED_PIDS[number]
        identity = ProcessIdentity(host, self.pid, self._skew_ns, simulation.has_process, self._exit)
        self._identity = None if host == TEST_HOST else identity
        self._data_dir: Path | None = None
        self._thread_count = 0
        self.joined_at_exit: Final[dict[threading.Thread, None]] = {}
        self.has_returned = False
        self.exit_status: int | None = None
        self.errors: Final = ProcessErrors(
            simulation.hidden_errors,
            program.name,
            lambda text: simulation.event_log.record(simulation.world.now, "note", program.name, text),
            is_test=main is not None or host == TEST_HOST,
            is_served=program.is_server,
            uses_sockets=lambda: self.sockets.is_used,
        )
        self._locals: dict[object, Any] = {}

    def _skew_ns(self) -> int:
        return 0 if self.member is None else self.member.clock.wall_offset

    def _run(self, thread: CooperativeThread) -> None:
        for variable, value in (self.program.context or {}).items():
            # A run must not change the precision of later runs.
            variable.set(value.copy() if isinstance(value, decimal.Context) else value)
        simulated_process.set(self)
        if thread.terminating:
            return
        try:
            LOOP_ADAPTERS[self.program.loop_kind].run(thread, lambda: self.program.main(self))
        except SystemExit as error:
            if self._identity is None or self.program.is_server or not is_clean_exit(error):
                error.add_note(f"{self.program.name} called sys.exit({error.code!r}).")
                raise
        if self._identity is not None:
            self.join_threads()

    @property
    def is_joining(self) -> bool:
        """Whether the program has returned, and waits for threads that are not daemons."""
        return self.has_returned and bool(self.joined_at_exit)

    def join_threads(self) -> None:
        """Wait for the threads that are not daemons, as Python does before it exits. Call this in the main thread."""
        while self.joined_at_exit and not self.main.terminating:
            next(iter(self.joined_at_exit)).join()

    def _exit(self, status: int) -> NoReturn:
        """Replace ``os._exit``. As after a crash, the calling thread unwinds only when the run ends."""
        thread = current.thread
        assert thread is not None
        while not thread.terminating:
            self.exit_status = status
            thread.wait(NEVER, wake_on_callback=False)
        raise Killed

    def start_thread(
        self, function: Callable[[], object], os_thread: threading.Thread | None = None
    ) -> CooperativeThread:
        """Run *function* in a new thread of this process, which uses *os_thread* if one is given."""
        label = activity.get()

        def run(thread: CooperativeThread) -> None:
            simulated_process.set(self)
            activity.set(label)
            thread.is_sync = thread.in_user_code = True
            function()

        self._thread_count += 1
        name = f"{self.program.name}, thread {self._thread_count}"
        thread = CooperativeThread(name, run, lambda: self.simulation.world.now)
        thread.terminating = self.main.terminating
        if os_thread is not None:
            thread.start_in(os_thread)
        self.threads.append(thread)
        return thread

    def use_modules(self, modules: PrivateModules) -> None:
        """Give this process its own copies of *modules* from now on. Call this method in one of its threads."""
        self._modules = modules
        modules.activate()

    def resume(self, thread: CooperativeThread) -> None:
        """Run *thread*, which belongs to this process, until it waits or finishes."""
        thread.identity, thread.report_unsimulated = self._identity, self.errors.on_unsimulated
        if self._modules is not None:
            self._modules.activate()
        try:
            thread.resume()
        finally:
            if self._modules is not None:
                self._modules.deactivate()
        if thread.trio_parent is not None:
            # A worker wakes trio through a socket, which trio polls only while its thread runs.
            thread.trio_parent.send()
        if thread.done:
            self.threads.remove(thread)

    @property
    def is_running(self) -> bool:
        """Whether the simulated process may run. False while the cluster member that hosts the process is paused."""
        return self.member is None or self.member.paused_until <= self.simulation.world.now

    # ------------------------------------------------------------------ for open_node

    def join(self, config: Config) -> SimulatedBackend:
        if self.member is None:
            who = "a fake" if self.program.fake_host else "the test itself"
            raise NotSimulated(f"{who} cannot open a node: open it in a program started with cluster.start")
        if isinstance(config, DirectoryConfig):
            if self._data_dir not in (None, config.data_dir):
                raise NotSimulated(
                    f"{self.program.name} opens both {self._data_dir} and {config.data_dir}, but a simulation has "
                    "only one cluster"
                )
            self._data_dir = config.data_dir
        thread = current.thread
        assert thread is not None
        node = SimulatedLocalNode(config, self.member, thread, self.simulation.requests, self.random)
        return SimulatedBackend(node)

    def local[T](self, factory: Callable[[], T]) -> T:
        if factory not in self._locals:
            self._locals[factory] = factory()
        value: T = self._locals[factory]
        return value

    def loop(self) -> SimulatedLoop:
        if self._loop is None:
            thread = CooperativeThread(
                f"{self.program.name}, huton's loop", self._serve, lambda: self.simulation.world.now
            )
            thread.is_daemon = True
            self._loop = SimulatedLoop(thread, self.main, None if self.member is None else self)
            self.threads.append(thread)
        return self._loop

    def _serve(self, thread: CooperativeThread) -> None:
        simulated_process.set(self)
        assert self._loop is not None
        if not thread.terminating:
            LOOP_ADAPTERS["trio"].run(thread, self._loop.serve)


class Simulation:
    """One run of a simulated cluster with user programs.

    Args:
        seed: determines all random choices.
        nodes: the number of members.
        faults: the faults to inject during the *fault_window_s* seconds after the first program starts.
        limit: the time limit of the run, in virtual seconds.
        event_log: records the events of the run.
        allowed: the warnings that do not fail the run.

    Attributes:
        checks: called after each step of a program.
        cleanup: what to undo when the run ends.
    """

    def __init__(
        self,
        seed: int,
        *,
        nodes: int,
        faults: Sequence[Fault] = (),
        fault_window_s: float | None = 0,
        limit: float = 3600,
        event_log: ProgramEventLog | None = None,
        allowed: Sequence[type[UserWarning]] = (),
    ) -> None:
        self.seed: Final = seed
        self.event_log: Final = event_log or ProgramEventLog()
        self.world: Final = World(make_schedule(seed, nodes), self.event_log, (_LifecycleHooks,))
        self.requests: Final = SimulatedRequests(lambda: self.world.now, self.event_log)
        self.fault_plan: Final = FaultPlan(self.world, faults, fault_window_s)
        self.network: Final = Network(self.world, lambda text: self.event_log.record(self.world.now, "note", "", text))
        self.sockets: Final = SocketTable(self.network)
        self.event_log.fault_listeners.append(self.network.on_fault)
        self.programs: Final[list[UserProgram]] = []
        self.checks: Final[list[Callable[[], None]]] = []
        self.cleanup: Final = ExitStack()
        self.cleanup.enter_context(watch_logs())
        self.hidden_errors: Final = HiddenErrors(allowed)
        self.time_limit_s: Final = limit
        self._processes: list[UserProcess] = []
        self._dead: list[UserProcess] = []
        self._process_count = 0
        self._resume_count = 0
        self._last_activity_at = 0
        self._failure: BaseException | None = None
        hooks = self.world.checks.get(_LifecycleHooks)
        hooks.start_callback, hooks.crash_callback = self._on_member_start, self._on_member_crash
        random.seed(seed)
        rng.seed(seed)
        trio_scheduler_rng().seed(seed)
        while not self._has_agreed_leader():
            self._step()

    def _step(self) -> None:
        """Advance the cluster by one event.

        Python's line tracing is turned off meanwhile, because Hypothesis's tracer makes the simulation ten times
        slower.
        """
        trace = sys.gettrace()
        if trace is None:
            self.world.step()
            return
        sys.settrace(None)
        try:
            self.world.step()
        finally:
            sys.settrace(trace)

    def _has_agreed_leader(self) -> bool:
        """Return whether all members follow one leader."""
        replicas = [member.replica for member in self.world.members.values()]
        leaders = {None if replica is None else replica.status().leader for replica in replicas}
        return len(leaders) == 1 and None not in leaders

    # ------------------------------------------------------------------ programs

    def start(self, program: UserProgram) -> None:
        """Start *program* now, or as soon as its member is running."""
        self.programs.append(program)
        if program.member is None or program.member.replica is not None:
            self._spawn(program)

    def start_driver(self, driver: CooperativeThread, member: SimMember | None = None) -> UserProcess:
        """Return a simulated process that represents the test's own thread, which runs the scheduler.

        With a *member*, the test can open that member's node.
        """
        # A fixture ends after its test, which pytest would already have reported as passed.
        after_test.append(self.hidden_errors.conclude)
        self.cleanup.callback(after_test.remove, self.hidden_errors.conclude)
        return self._spawn(UserProgram(driver.name, member, "plain", _noop), driver)

    def has_process(self, pid: int) -> bool:
        return any(process.pid == pid for process in self._processes)

    def _spawn(self, program: UserProgram, main: CooperativeThread | None = None) -> UserProcess:
        self._process_count += 1
        process = program.process = UserProcess(self, program, self._process_count, main)
        self._processes.append(process)
        return process

    def _on_member_start(self, member: SimMember) -> None:
        self.network.on_restart(member.name)
        for program in self.programs:
            if program.member is member and not program.ended:
                self._spawn(program)

    def _on_member_crash(self, member: SimMember) -> None:
        for process in [process for process in self._processes if process.member is member]:
            process.errors.on_crash()
            self._mark_dead(process)

    def _mark_dead(self, process: UserProcess) -> None:
        self._processes.remove(process)
        self._dead.append(process)
        process.program.process = None
        process.resources.close()
        for callback in process.on_exit:
            callback()

    def fail(self, error: BaseException) -> None:
        """Fail the run with *error* as soon as the calling thread yields."""
        self._failure = self._failure or error

    # ------------------------------------------------------------------ scheduling

    def run_until(self, done: Callable[[], bool]) -> None:
        """Run the programs and the cluster until *done* returns True.

        Raises:
            TestFailed: the run is deadlocked or has exceeded its time limit.
            BaseException: a program raised this exception.
        """
        world = self.world
        while not done():
            runnable = [
                (process, thread)
                for process in self._processes
                if process.is_running
                for thread in process.threads
                if thread.is_runnable
            ]
            if runnable:
                self._resume_count += 1
                self._resume(
                    *(runnable[0] if len(runnable) == 1 else world.rng.choice(runnable, "turn", self._resume_count))
                )
            else:
                self._step()
                if world.now - self._last_activity_at > DEADLOCK_AFTER_NS and self._is_deadlocked():
                    raise TestFailed(f"deadlock: {self.describe_programs()}")
                if world.now > self.time_limit_s * SECOND:
                    raise TestFailed(
                        f"the run exceeded its limit of {self.time_limit_s:g} virtual seconds: "
                        f"{self.describe_programs()}"
                    )

    def _resume(self, process: UserProcess, thread: CooperativeThread) -> None:
        world = self.world
        self._last_activity_at = world.now
        process.resume(thread)
        if self._failure is not None:
            failure, self._failure = self._failure, None
            raise failure
        self.requests.flush()
        if not thread.done:
            self._wake_at(thread.wake_at)
        if process.exit_status is not None:
            process.errors.on_crash()
            self._mark_dead(process)
            process.program.ended = True
            if process.exit_status:
                raise TestFailed(f"{process.program.name} exited with status {process.exit_status}")
        elif thread.done and thread is process.main:
            if process in self._processes:
                self._mark_dead(process)
            if thread.error is not None:
                process.errors.on_crash()
            process.program.ended = not self._restart_if_transient(process.program, thread.error)
        elif thread.error is not None and not _is_transient(thread.error):
            raise thread.error
        for check in self.checks:
            check()

    def _restart_if_transient(self, program: UserProgram, error: BaseException | None) -> bool:
        """Schedule a restart of *program* if *error* is transient, and return whether one was scheduled.

        Raises:
            BaseException: *error* itself, if it is not transient or came from the test.
        """
        if error is None:
            return False
        if program.member is None or not _is_transient(error):
            raise error
        self.event_log.record(self.world.now, "ended", program.name, str(error))
        self.world.call_later(RESTART_DELAY_NS, lambda: self._restart(program))
        return True

    def _restart(self, program: UserProgram) -> None:
        member = program.member
        if program.process is None and not program.ended and member is not None and member.replica is not None:
            self._spawn(program)

    @contextmanager
    def polling(self, condition: Callable[[], bool], callback: Callable[[], object]) -> Iterator[None]:
        """Poll *condition* during the block, and call *callback* once it holds. Resuming a thread costs far more."""
        is_active = True

        def poll() -> None:
            if not is_active:
                return
            self._last_activity_at = self.world.now
            if condition():
                callback()
            else:
                self.world.call_later(POLL_INTERVAL_NS, poll)
            for check in self.checks:
                check()

        self.world.call_later(POLL_INTERVAL_NS, poll)
        try:
            yield
        finally:
            is_active = False

    def _wake_at(self, time: int) -> None:
        """Schedule an empty event at *time*, so that the virtual clock stops there and a sleeping thread can resume."""
        if self.world.now < time < NEVER:
            self.world.call_later(time - self.world.now, lambda: None)

    def drive(self, driver: CooperativeThread) -> None:
        """Run the simulation until *driver*, the calling thread, is runnable."""
        self.requests.flush()
        self._last_activity_at = self.world.now
        self._wake_at(driver.wake_at)
        try:
            self.run_until(lambda: driver.is_runnable)
        except BaseException as error:
            self.hidden_errors.annotate(error)
            raise

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Surround the test. Raise a hidden error if it passes, and add one to its error if it fails."""
        __tracebackhide__ = True
        try:
            yield
        except BaseException as error:
            self.hidden_errors.conclude(error)
            raise
        self.hidden_errors.conclude(None)

    def _is_deadlocked(self) -> bool:
        threads = [thread for process in self._processes for thread in (process.main, *process.threads)]
        has_timer = any(thread.wake_at < NEVER for thread in threads if not thread.done)
        will_restart = any(
            program.process is None
            and not program.ended
            and program.member is not None
            and not program.member.lost_reason
            for program in self.programs
        )
        return not (has_timer or will_restart or self.requests.pending_count or self.network.is_retransmitting)

    def describe_programs(self) -> str:
        """Return the state of each unfinished program, for error messages."""
        descriptions = []
        for program in self.programs:
            if program.ended:
                continue
            state = "is down" if program.process is None else "is running"
            if program.process is not None and program.process.is_joining:
                state = "has returned, but waits for a thread that is not a daemon"
            descriptions.append(f"{program.name} {state}")
        return ", ".join(descriptions) or "no program is running"

    def close(self) -> None:
        """Terminate all remaining threads. Their cleanup code cannot affect the result of the run."""
        processes = [*self._dead, *self._processes]
        self._processes = []
        for process in processes:
            process.main.terminate()
            for thread in process.threads:
                thread.terminate()
        with self.cleanup:
            unwind(processes)
