"""Intercept the calls that simulated programs make to huton, to record them and to aim faults at them.

During a run, each method of the public classes is replaced by a wrapper. A report therefore shows the arguments,
results and errors that the program saw, after any codec, and a new method or class needs no code here. Outside
simulated programs, the wrappers only call the original methods.
"""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from functools import cache, partial, update_wrapper
from inspect import iscoroutinefunction, isfunction
from types import FrameType, MethodType
from typing import Any, Final

import attrs
import trio
import trio.testing

from huton import aio, sync
from huton._api import iteration
from huton._api.bridge.late_modules import SYNC_MODULES
from huton._api.bridge.speculation import SpeculativeTransaction
from huton._api.bridge.trio_thread import LoopCall
from huton._api.collections import pages
from huton._api.interrupt_cleanup import _GuardedExit
from huton._api.memoize import decorator as memoize
from huton._api.queues.queue import Queue
from huton._api.within import BucketWithin
from huton._runtime.backend.simulation_hook import simulated_process
from huton._util.public import DEFINED_IN
from huton._util.system.imports import import_late
from huton.errors import LeaseLost, LockLost, LockTaken
from huton.testing.call_format import format_call, format_error, format_result
from huton.testing.calls import Call, SourceLine, current_call, is_library_file
from huton.testing.event_log import FAULT_ERRORS
from huton.testing.runtime.cooperative_thread import CooperativeThread, activity, current
from huton.testing.simulated_bridge import SimulatedLoop
from huton.testing.simulation import UserProcess
from huton.testing.transaction_recorder import transaction_replacements

import_late(*SYNC_MODULES)  # During a simulation, the modules would get simulated locks.

STACK_LINES_MAX: Final = 3
"""The number of innermost lines of the user's code that are kept for each call."""

SPECIAL_METHODS: Final = (
    *("__enter__", "__exit__", "__aenter__", "__aexit__", "__next__", "__anext__", "__call__"),
    *("__getitem__", "__setitem__", "__delitem__", "__contains__", "__len__"),
)

IGNORED_METHODS: Final = (
    "as_deque",
    "as_dict",
    "as_ranking",
    "as_set",
    "bucket",
    "lock",
    "queue",
    "jobs",
    "semaphore",
    "transaction",
    "within",
    "memoize",
    "close",
    "wait_ready",
    "status",
    "members",
)
"""Public methods that neither read nor write data."""

BUFFERED_CLASSES: Final = re.compile(r"Transaction.|View|Iterator")
"""Matches the classes whose methods mostly work on data that an earlier call fetched. No fault is aimed at them."""

LOCAL_READS: Final = re.compile(r"_local$|Mirror\.(?!wait)")
"""Matches the qualified names of the methods that read a member's own copy of the data."""

INTERNAL_PACKAGES: Final = frozenset(("huton", "trio", "outcome", *sys.stdlib_module_names))
"""The packages that are on the stack of huton's own background tasks."""

_depth = 0


@contextmanager
def record_calls() -> Iterator[None]:
    """Record the calls of simulated programs during the block. Blocks may be nested."""
    global _depth  # noqa: PLW0603  # the patched classes are global too
    with ExitStack() as stack:
        if not _depth:
            originals: list[tuple[object, str, object]] = []
            stack.callback(_restore, originals)  # One callback for each method would slow down every example.
            for owner, name, replacement in _replacements():
                originals.append((owner, name, vars(owner)[name]))
                setattr(owner, name, replacement)
            queue_log = logging.getLogger("huton.queues")
            queue_log.addFilter(_is_from_live_process)
            stack.callback(queue_log.removeFilter, _is_from_live_process)
        _depth += 1
        try:
            yield
        finally:
            _depth -= 1


def _restore(originals: list[tuple[object, str, object]]) -> None:
    for owner, name, value in reversed(originals):
        setattr(owner, name, value)


def _is_from_live_process(record: object) -> bool:
    """Return False while a killed process unwinds. Its worker would log failures that a real process could not."""
    return current.thread is None or not current.thread.terminating


@cache
def _api_classes() -> tuple[type, ...]:
    """Return the public classes that access the cluster, and their base classes."""
    exported = [getattr(module, name) for module in (aio, sync, iteration) for name in module.__all__]
    exported += [*DEFINED_IN, BucketWithin, pages.ElementIterator, pages.AsyncElementIterator]
    return tuple(
        dict.fromkeys(
            base
            for cls in exported
            if isinstance(cls, type) and not attrs.has(cls) and not getattr(cls, "_is_protocol", False)
            for base in cls.__mro__
            if DEFINED_IN.get(base, base.__module__).startswith(("huton._api.", "huton.aio", "huton.sync"))
        )
    )


def _replacements() -> Iterator[tuple[object, str, object]]:
    """Yield (object, attribute, new value) for each attribute to patch."""
    for cls in _api_classes():
        for name, value in list(vars(cls).items()):
            if isinstance(value, _GuardedExit):
                yield value, "_method", _recorded_method(value._method, name)
            elif isfunction(value) and (name in SPECIAL_METHODS or not (name[0] == "_" or name in IGNORED_METHODS)):
                yield cls, name, _recorded_method(value, name)
    for name in ("commit", "acommit"):  # These replace the transactions of tasks.
        yield SpeculativeTransaction, name, _recorded_method(vars(SpeculativeTransaction)[name], name)
    yield from transaction_replacements()
    initialize = LoopCall.__init__

    def pass_on_current_call(self: LoopCall[Any], function: Callable[[], Awaitable[Any]], wake: Any) -> None:
        initialize(self, partial(_run_on_behalf_of, current_call.get(), function), wake)

    yield LoopCall, "__init__", pass_on_current_call
    run_sync = SimulatedLoop.run_sync

    def run_sync_in_call(self: SimulatedLoop, function: Callable[..., object], *args: Any, **kwargs: Any) -> object:
        return run_sync(self, _call_on_behalf_of, current_call.get(), partial(function, *args, **kwargs))

    yield SimulatedLoop, "run_sync", run_sync_in_call
    finish = memoize._finish

    def finish_memoized(wrapper: Callable[..., Any], function: Callable[..., Any], **methods: Any) -> object:
        receiver = Memoized(getattr(function, "__name__", ""))
        recorded = {name: _recorded_function(method, receiver, name) for name, method in methods.items()}
        return finish(_recorded_function(wrapper, receiver, "__call__"), function, **recorded)

    yield memoize, "_finish", finish_memoized


async def _run_on_behalf_of(call: Call | None, function: Callable[[], Awaitable[object]]) -> object:
    """Run *function* in the background loop of ``huton.aio`` or ``huton.sync``, as a part of *call*."""
    current_call.set(call)
    return await function()


def _call_on_behalf_of(call: Call | None, function: Callable[[], object]) -> object:
    """Like ``_run_on_behalf_of``, for a plain function, which has no context of its own."""
    token = current_call.set(call)
    try:
        return function()
    finally:
        current_call.reset(token)


class _RecordedMethod:
    """Wraps one method.

    The wrapper of an async method is not an async function, because it must see the caller's stack even if the
    coroutine runs in another task. It has the attributes of the method, so ``iscoroutinefunction`` still works.
    """

    def __init__(self, method: Any, name: str) -> None:
        update_wrapper(self, method)
        self.__code__, self.__defaults__ = method.__code__, method.__defaults__
        self.__kwdefaults__ = method.__kwdefaults__
        self._method = method
        self._name = name
        self._is_async = iscoroutinefunction(method)

    def __get__(self, receiver: object, cls: type | None = None) -> Callable[..., Any]:
        return self if receiver is None else MethodType(self, receiver)

    def __call__(self, receiver: object, /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        recorder = _new_recorder(receiver, self._name, args, kwargs)
        if recorder is None:
            return self._method(receiver, *args, **kwargs)
        if self._is_async:
            return self._await(recorder, partial(self._method, receiver, *args, **kwargs))
        with recorder:
            recorder.result = self._method(receiver, *args, **kwargs)
        return recorder.result

    async def _await(self, recorder: _CallRecorder, function: Callable[[], Awaitable[object]]) -> object:
        __tracebackhide__ = True
        with recorder:
            recorder.result = await function()
        return recorder.result


_recorded_method: Final = cache(_RecordedMethod)


@attrs.frozen
class Memoized:
    """Stands for a memoized function as the receiver of a call. Such a function has no class to patch."""

    name: str


def _recorded_function(function: Callable[..., Any], receiver: object, method: str) -> Callable[..., Any]:
    """Return a function that calls *function*, and records that as a call of *method* on *receiver*."""

    def record(*args: Any, **kwargs: Any) -> Any:
        recorder = _new_recorder(receiver, method, args, kwargs)
        if recorder is None:
            return function(*args, **kwargs)
        with recorder:
            recorder.result = function(*args, **kwargs)
        return recorder.result

    async def record_async(*args: Any, **kwargs: Any) -> Any:
        recorder = _new_recorder(receiver, method, args, kwargs)
        if recorder is None:
            return await function(*args, **kwargs)
        with recorder:
            recorder.result = await function(*args, **kwargs)
        return recorder.result

    return record_async if iscoroutinefunction(function) else record


def _new_recorder(
    receiver: object, method: str, args: tuple[object, ...], kwargs: Mapping[str, object]
) -> _CallRecorder | None:
    """Return the recorder for the call that the calling wrapper received, or None if it is not a program's call."""
    thread, process = current.thread, simulated_process.get()
    if thread is None or thread.terminating or not isinstance(process, UserProcess):
        return None
    stack = calling_lines(skipped=2)
    return None if stack is None else _CallRecorder(process, thread, stack, receiver, method, args, kwargs)


def calling_lines(skipped: int = 0) -> tuple[SourceLine, ...] | None:
    """Return the innermost lines of the user's code, outside the caller's *skipped* innermost frames.

    Return None if huton itself made the call, as a part of a recorded call or in a background task.
    """
    frame: FrameType | None = sys._getframe(skipped + 1)
    lines: list[SourceLine] = []
    has_outside_caller = False
    while frame is not None and len(lines) < STACK_LINES_MAX:
        module, code = frame.f_globals.get("__name__", ""), frame.f_code
        if module == __name__ and not (lines or has_outside_caller):
            return None
        if module.partition(".")[0] != "huton" and not is_library_file(code.co_filename):
            lines.append(SourceLine(code.co_filename, frame.f_lineno, code.co_name))
        elif module.partition(".")[0] not in INTERNAL_PACKAGES:
            has_outside_caller = True
        frame = frame.f_back
    return tuple(reversed(lines)) if lines or has_outside_caller else None


def is_importing_library() -> bool:
    """Return whether the caller is a library that probes the system during its import, as urllib3 does for IPv6."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        code = frame.f_code
        if frame.f_globals.get("__name__", "").partition(".")[0] != "huton" and not is_library_file(code.co_filename):
            return False
        if code.co_name == "<module>":
            return True
        frame = frame.f_back
    return False


class _CallRecorder:
    """A context manager around one call. It records the call, and injects the faults that are aimed at it."""

    def __init__(  # noqa: PLR0917  # the parts of a call
        self,
        process: UserProcess,
        thread: CooperativeThread,
        stack: tuple[SourceLine, ...],
        receiver: object,
        method: str,
        args: tuple[object, ...],
        kwargs: Mapping[str, object],
    ) -> None:
        self.result: object = None
        self._simulation = process.simulation
        self._errors = process.errors
        self._member = process.member
        self._thread = thread
        self._receiver = receiver
        self._method = method
        self._ttl = kwargs.get("ttl")
        self._is_target = process.member is not None and not BUFFERED_CLASSES.search(type(receiver).__name__)
        self._call = Call(
            program=process.program.name,
            activity=activity.get(),
            member="" if process.member is None else process.member.name,
            stack=stack,
            method=f"{type(receiver).__name__}.{method}",
            text=format_call(receiver, method, args, kwargs),
            started_at=thread.now,
        )

    def __enter__(self) -> None:
        call, aimed_faults = self._call, self._simulation.fault_plan.aimed_faults
        self._assertion = self._errors.on_call()
        if self._is_target:
            call.on_write = partial(aimed_faults.on_write, call)
            call.on_lease = partial(aimed_faults.note_ttl, call.member)
            if aimed_faults.before_call(call):
                yield_to_fault(self._thread)
            ttl = self._ttl.total_seconds() if isinstance(self._ttl, timedelta) else self._ttl
            if isinstance(ttl, int | float):
                aimed_faults.note_ttl(call.member, ttl)
            if isinstance(queue := getattr(self._receiver, "_inner", self._receiver), Queue):
                aimed_faults.note_ttl(call.member, queue._options.settings.lease / 1e9)
        if not self._thread.terminating:
            self._simulation.event_log.begin_call(self._thread.now, call)
        self._token = current_call.set(call)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with suppress(ValueError):  # The garbage collector is closing an abandoned task in another context.
            current_call.reset(self._token)
        call, log, now = self._call, self._simulation.event_log, self._thread.now
        if self._thread.terminating or isinstance(error, GeneratorExit):
            return
        if error is not None:
            log.end_call(now, call, *self._describe_error(error))
            return
        self._note_staleness()
        if self.result is not self._receiver and isinstance(self.result, _api_classes()) and not call.has_requests:
            outcome = "ok"
        else:
            outcome = format_result(self._receiver, self._method, self.result)
        log.end_call(now, call, outcome, "retried" if call.request_errors else "")
        if self._is_target and self._simulation.fault_plan.aimed_faults.after_call(call):
            yield_to_fault(self._thread)
        if self._assertion is not None:
            self._errors.on_received(self._assertion, is_raised=True)

    def _describe_error(self, error: BaseException) -> tuple[str, str]:
        """Return the outcome of a call that raised *error*, and the kind of disturbance that this indicates, or ""."""
        if isinstance(error, StopIteration | StopAsyncIteration):
            return "no more items", ""
        timeout = "timed out" if self._call.open_requests and self._simulation.world.injected_faults else ""
        if not isinstance(error, Exception):
            return "cancelled", timeout
        outcome = f"raises {format_error(error)}"
        if isinstance(error, TimeoutError) and not isinstance(error, LockTaken):
            # The request may have been answered while the call was being cancelled.
            return outcome, "timed out" if self._simulation.world.injected_faults else ""
        return outcome, "failed" if isinstance(error, (*FAULT_ERRORS, LockLost, LeaseLost)) else ""

    def _note_staleness(self) -> None:
        """Add a remark to a local read if its member has not applied all committed writes."""
        member = self._member
        if member and member.replica and LOCAL_READS.search(self._call.method):
            own = member.replica.revision
            newest = max(other.replica.revision for other in self._simulation.world.members.values() if other.replica)
            if own < newest:
                self._call.remarks.append(
                    f"a local read that may be stale: {member.name} is at revision {own}, the cluster at {newest}"
                )


def yield_to_fault(thread: CooperativeThread) -> None:
    """Let the scheduler inject the fault. After a pause, this returns late; after a crash, only to terminate."""
    thread.sleep(1e-9)
    with suppress(RuntimeError):  # The program does not run on trio.
        clock = trio.lowlevel.current_clock()
        if isinstance(clock, trio.testing.MockClock):
            clock.jump(max(0.0, thread.now / 1e9 - clock.current_time()))
