"""How the steps and waits of a workflow are saved and replayed.

After a crash or a wait, the function runs again from its beginning, and each saved step returns its saved result.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from contextvars import copy_context
from datetime import datetime
from functools import partial
from itertools import repeat
from typing import Any, Final, NoReturn, cast

import attrs
import trio

import huton
import huton.sync
from huton._runtime.backend.simulation_hook import report_try
from huton._runtime.runs import trees
from huton._runtime.runs.records import (
    Call,
    Exact,
    State,
    Step,
    StepKind,
    describe_error,
    evolve,
    keys_of,
    refusal_name,
    step_key,
)
from huton._runtime.runs.store import CANCELLED_ERROR, RunStore, Waits
from huton._util.public import public
from huton._util.system.annotations import result_type
from huton.errors import OversizedValue
from huton.tasks._calls.attempt import Attempt, running_step
from huton.tasks._calls.connection import UserChange
from huton.tasks._calls.loops import drive
from huton.tasks._calls.replay_log import AWAITED_AGAIN, ReplayLog
from huton.tasks._calls.retries import DeadlinePassed, Inside, StepTries, step_failed
from huton.tasks._calls.runtimes import BLOCKING, Runtime, complete
from huton.tasks._calls.unwinding import Suspended, unwind
from huton.tasks._calls.values import check_result_type, dump_result, load, loader, refuses_hidden_field
from huton.tasks._workflows.blocks import (
    Block,
    Blocks,
    Timeout,
    calling,
    enclosing,
    first_due,
    stepping,
    time_left,
    timers_of,
    to_deadline,
)
from huton.tasks._workflows.branches import Branches
from huton.tasks._workflows.enqueues import Enqueues, arguments_to_keep
from huton.tasks._workflows.history import LAST, History, Order, order_of
from huton.tasks._workflows.native_timeouts import NativeTimeouts
from huton.tasks._workflows.outcomes import RecordedOutcome
from huton.tasks._workflows.path_check import PathCheck
from huton.tasks.errors import (
    EventTimeout,
    StepFailed,
    TaskCancelled,
    TaskFailed,
    TaskTimeout,
    describe_rejection,
    replayed_failure,
    replayed_rejection,
)
from huton.tasks.hooks import StepHooks
from huton.tasks.options import Seconds, check_name
from huton.tasks.task import Task, derive_id

STEPS_MAX: Final = 5_000
"""The most steps in one run. The transaction that finishes a run sets the TTL of all its steps."""

STEP_CANCELLED: Final = ("asyncio.exceptions.CancelledError", "the workflow has cancelled the step")

# Any, throughout this module: the arguments and results of steps.


@public("huton.tasks")
@attrs.frozen
class Child[R_co]:
    """A run that a workflow has started. Pass it to ``Context.result``.

    Attributes:
        id: the id of the child's run.
        name: the name of the step that started it.
    """

    id: str
    name: str
    _task: Task[..., R_co] = attrs.field(repr=False)


class BaseContext:
    """The implementation of both contexts."""

    def __init__(self, attempt: Attempt, state: State, history: History, codec: str) -> None:
        self._attempt: Final = attempt
        self._enqueued_at: Final = state.enqueued_at
        self._timers: Final = {name: deadline for _, name, deadline in (history.state() or state).timers or ()}
        self._history: Final = history
        self._codec: Final = codec
        self._used: Final[set[str]] = set()
        self._awaited: Final[set[str]] = set()
        self._children: Final[dict[str, Child[Any]]] = {}
        self._repeats: Final = Counter[str]()  # The calls of ``result`` after the first, by child.
        self._event_waits: Final[dict[str, RecordedOutcome]] = {}  # The latest wait for each event.
        self._replay_log: Final = ReplayLog(attempt.id, history.find)
        self._blocks: Final = Blocks(attempt, history, self._replay_log, self._timers, self._cancel_children)
        self._enqueues: Final = Enqueues(attempt, history, self._replay_log, self._blocks)
        self._path: Final = PathCheck(attempt, history, self._replay_log, self._used, self._enqueues)
        self._block_names: Final[set[str]] = set()
        self._unsaved: Final[set[str]] = set()  # The steps whose function has returned a result that was rejected.
        self._began: Final[dict[str, float]] = {}
        self._operations: Final[list[None]] = []
        self._branches: Branches | None = None
        self._hooks: StepHooks | None = None
        self._natives: Final = NativeTimeouts(history, self._replay_log, self._timers)
        self._cancels_children: Final = bool(state.cancels_children)
        attempt.deliveries = history.deliveries
        attempt.replay_log = self._replay_log
        attempt.enqueue_once = self._enqueue

    @property
    def id(self) -> str:
        """The id of this run."""
        return self._attempt.id

    def key(self, name: str) -> str:
        """Return an idempotency key for the step *name*: the same in every try, and different in every other run."""
        return derive_id(self.id, self._enqueued_at, check_name("name", name))

    def _final(self, error: Exception, step: Step | None = None) -> Exception:
        """Return *error*, which every try would raise. If a saved *step* causes it, ``Run.retry`` repeats that."""
        if step is not None:
            self._attempt.raised.append((error, step))
        return self._attempt.final(error)

    def _begin(self, name: str, *, is_new: bool = True, advice: str = "in a loop, add a number") -> None:
        """Check that the step *name* may begin."""
        if self._attempt.is_over:
            unwind()
        if (outer := running_step.get()) is not None:
            raise huton.InvalidRequest(f"the step {name!r} is inside the step {outer!r}: steps cannot be nested")
        if self._branches is not None:
            self._branches.loop.check_caller(sys.exception())
        self._path.check_thread(name)
        if is_new:
            if check_name("the step's name", name) in self._used:
                raise self._final(huton.InvalidRequest(f"the step name {name!r} is used twice: {advice}"))
            self._used.add(name)
            self._check_room()

    def _check_room(self) -> None:
        if len(self._used) + len(self._block_names) > STEPS_MAX:
            raise self._final(huton.InvalidRequest(f"a run has at most {STEPS_MAX:,} steps: use child workflows"))

    def _shortcut(self, kind: StepKind, name: str) -> Callable[[], Any] | None:
        """If an earlier replay has passed this step, begin it, and return a function that gives its result.

        A workflow calls this for each of its steps after each of its waits, so every operation counts. In any unusual
        case it returns None, and leaves the step to ``_begin`` and ``_once``.
        """
        attempt, passed = self._attempt, self._awaited if kind == "result" else self._used
        if type(name) is not str or (saved := self._history.shortcuts.get((kind, name))) is None:
            return None
        if name in passed or attempt.is_over or running_step.get() is not None or enclosing.get():
            return None
        passed.add(name)
        if kind != "result" and (attempt.raised or sys.exception() is not None):
            attempt.handled = len(attempt.raised)
            self._path.begin(name)
        if kind == "start":
            attempt.has_children, self._children[name] = True, saved()
        return saved

    def _add_shortcut(self, step: Step, prepare: Callable[[], Callable[[], Any]]) -> None:
        """Let later replays get the result of *step*, which has just had its turn, from what *prepare* returns."""
        history, key = self._history, (step.kind, step.name)
        is_plain = history.is_kept and not enclosing.get()  # A block must see each call within it.
        is_same = step.digest in (None, self._path.digests.get(step.name))  # Otherwise ``check_arguments`` must see it.
        if is_plain and is_same and key in history.records and (self._branches is None or self._branches.was_alone):
            history.shortcuts[key] = prepare()

    def _branches_for(self, runtime: Runtime) -> Branches | None:
        """Return None for a plain call."""
        return None if runtime is BLOCKING else self._branches

    async def _at_once[T](self, runtime: Runtime, operation: Callable[[Runtime], Awaitable[T]]) -> T:
        """Make requests for the workflow's body. No branch continues meanwhile."""
        if (branches := self._branches) is None:
            return await operation(runtime)
        context = copy_context()
        return cast("T", branches.loop.call_in_host(lambda: drive(operation(branches.runtime), context.run)))

    async def _once(
        self,
        runtime: Runtime,
        kind: StepKind,
        name: str,
        operation: Callable[[], Awaitable[Step]],
        can_stop: Callable[[], bool] = lambda: False,
        *,
        check: Callable[[], Awaitable[None]] | None = None,
    ) -> Step:
        """After *check*, return the saved step, or the one that *operation* saves. See also ``Branches.step``."""
        attempt, branches, blocks = self._attempt, self._branches_for(runtime), enclosing.get()
        is_reaction = name in self._used  # A call of ``enqueue`` leaves a failed step its tries.
        self._path.begin(name)
        with calling(attempt, blocks, f"{kind}/{name}", {}) if blocks else nullcontext():
            if check is not None:
                await check()
            found = self._history.outcome(kind, name)
            if blocks and branches is not None:
                await self._await_last_try(branches, name, blocks)
            while found is None:  # After ``DeadlinePassed``, the block expires as if the step had not begun.
                exempt = tuple(each for each in blocks if each.position.has_passed(f"{kind}/{name}"))
                with stepping(exempt):
                    await self._admit(runtime, kind, name, bound := tuple(it for it in blocks if it not in exempt))
                with stepping(blocks), suppress(DeadlinePassed):
                    return await self._perform(runtime, kind, name, operation, can_stop, blocks=bound)
                if branches is not None:
                    self._replay_log.put(f"last_try/{name}", list(branches.next_order()))
                    await self._await_last_try(branches, name, blocks)
            (order, step), reacts_to = found, len(attempt.raised) if is_reaction else 0
            if branches is not None and step.error == list(STEP_CANCELLED):
                await branches.turn(order, within=blocks)
            elif branches is not None:
                with stepping(blocks) if blocks else nullcontext():
                    await branches.turn(order)
                self._path.check_abandoned(name)
                self._replay_log.latest = step
            attempt.handled = max(attempt.handled, reacts_to)
            if step.kind == "rejected":
                raise self._final(replayed_rejection(step), step)
            return step

    async def _await_last_try(self, branches: Branches, name: str, blocks: tuple[Block, ...]) -> None:
        """If a deadline has ended the tries of the step *name*, delay the expiry of *blocks* as long as they did."""
        if (order := self._replay_log.get(f"last_try/{name}")) is not None:
            with stepping(blocks):
                await branches.turn(Order(*order))

    async def _admit(self, runtime: Runtime, kind: StepKind, name: str, blocks: tuple[Block, ...]) -> None:
        """Return once a new step may begin: after the saved outcomes, and unless one of *blocks* has expired."""
        attempt, branches = self._attempt, self._branches_for(runtime)
        while True:
            if branches is not None:
                await branches.turn(LAST, within=blocks)
                self._path.check_abandoned(name)
            elif blocks and (block := first_due(blocks)):
                self._blocks.unwind(block)
            self._path.check(name)
            if attempt.new_steps is not None:
                attempt.new_steps.append(name)
                if branches is not None:
                    await branches.turn(None, {(kind, name): None})
                self._suspend({(kind, name): None})
            if not (due := {timer: at for timer, at in timers_of(blocks).items() if at and at <= time.time()}):
                return
            if branches is None:
                await self._at_once(runtime, partial(self._look, waits=due))
            else:
                await branches.step(partial(branches.look, due), lambda: False)

    async def _check_return(self, runtime: Runtime) -> None:
        """Apply the ``PathCheck`` to a workflow whose function has returned."""
        attempt = self._attempt
        if attempt.waits or attempt.is_lost or attempt.is_timed_out:
            return
        self._path.check(None)
        self._path.check_retry(has_returned=True)
        if self._path.warning is not None and attempt.new_steps is None:
            save = self._replay_log.save
            await attempt.commit_from_task(runtime, lambda store: save(store, attempt.own(store.state(self.id))))

    async def _look(self, runtime: Runtime, waits: Waits) -> None:
        """Read the history again if one of *waits* has ended."""
        attempt = self._attempt
        if attempt.new_steps is None and await attempt.commit_from_task(
            runtime, lambda it: it.has_ended(self.id, attempt.own(it.state(self.id)), waits), may_speculate=False
        ):
            self._history.add(await attempt.persist(runtime, partial(attempt.connection.records, runtime, self.id)))
            attempt.deliveries = self._history.deliveries
            self._blocks.update()

    async def _perform(
        self,
        runtime: Runtime,
        kind: StepKind,
        name: str,
        operation: Callable[[], Awaitable[Step]],
        can_stop: Callable[[], bool],
        *,
        blocks: tuple[Block, ...],
    ) -> Step:
        """Run the *operation* of a new step, unless one of *blocks* has become due while it waited for other steps."""
        attempt, branches, replay_log = self._attempt, self._branches_for(runtime), self._replay_log
        is_reaction = name in self._used
        failures = list(attempt.failures) if is_reaction else []
        if is_reaction:
            attempt.handled = len(attempt.raised)
        if is_reaction or all(each.error == list(STEP_CANCELLED) for each in attempt.failures):
            self._path.list_abandoned()
        else:
            self._path.excuse(name)
        if branches is not None:
            self._path.settle()

        def save_path(store: RunStore) -> None:
            """Save what has led the workflow here, such as errors that it has caught. A replay must do the same."""
            replay_log.save(store, attempt.own(store.state(self.id)))
            for step in failures:
                store.save_step(self.id, step)

        async def run() -> tuple[Step, Exception | None]:
            if time_left(blocks) <= 0:
                raise DeadlinePassed
            self._operations.append(None)
            try:
                needed = replay_log.changes
                if branches is not None:
                    await branches.await_replay_log(needed)
                if needed > replay_log.saved_changes or failures:
                    changes = replay_log.changes
                    with nullcontext() if branches is None else branches.saving_replay_log():
                        await attempt.commit_from_task(runtime, save_path)
                    replay_log.saved_changes = max(replay_log.saved_changes, changes)
                    attempt.failures = [step for step in attempt.failures if step not in failures]
                self._began[name] = time.monotonic()
                return await operation(), None
            except StepFailed as error:
                return self._failure(runtime, kind, name, [error.error_type, error.traceback]), error
            except Exception as error:
                if kind == "step" and not isinstance(error, huton.InvalidRequest):
                    raise
                is_own = kind == "step" or type(error) in (huton.InvalidRequest, OversizedValue)
                saved_as = name if is_own else refusal_name(name)
                rejection = self._failure(runtime, "rejected", saved_as, describe_error(error))
                value = describe_rejection(error, has_run=name in self._unsaved)
                return attrs.evolve(rejection, value=value, duration=None), error
            finally:
                self._operations.pop()

        step, error = await (run() if branches is None else branches.step(run, can_stop))
        if branches is not None:
            await branches.turn(order_of(step, self._history.revision))
            self._replay_log.latest = step
        if error is not None:
            attempt.failures.append(step)
            attempt.raised.append((error, step))
            raise error
        self._path.has_new_step |= is_reaction
        return step

    def _failure(self, runtime: Runtime, kind: StepKind, name: str, error: list[str]) -> Step:
        branches = self._branches_for(runtime)
        order = None if branches is None else branches.next_order()
        return evolve(_new_step(kind, name, time.time(), None, order, duration=self._duration(kind, name)), error=error)

    def _duration(self, kind: StepKind, name: str) -> float | None:
        began = None if kind == "start" else self._began.get(name)
        return None if began is None else round(time.monotonic() - began, 3)

    async def _save(
        self,
        runtime: Runtime,
        kind: StepKind,
        name: str,
        produce: Callable[[RunStore], object],
        may_speculate: bool = True,
        *,
        error: list[str] | None = None,
    ) -> Step:
        """Save the result of *produce* together with its writes, unless an unconfirmed commit has done so."""
        attempt, branches = self._attempt, self._branches_for(runtime)

        def change(store: RunStore) -> Step:
            stored, step = store.state_and_step(self.id, kind, name)
            state = attempt.own(stored)
            if step is None:
                step = _new_step(kind, name, store.now, produce(store), order, duration=self._duration(kind, name))
                store.save_step(self.id, step := evolve(step, error=error, digest=self._path.digests.get(name)))
                if attempt.tries_left < state.tries - 1 and not state.has_progressed and self._is_progress(name):
                    store.save(self.id, state, attrs.evolve(state, has_progressed=True))
            return step

        with nullcontext() if branches is None else branches.saving() as order:
            if may_speculate:
                return await attempt.commit_from_task(runtime, change)
            first_keys = keys_of(self.id)[1], step_key(self.id, kind, name)
            return await attempt.commit_from_task(runtime, UserChange(change, first_keys), may_speculate=False)

    def _is_progress(self, name: str) -> bool:
        """Return whether the step *name* follows all saved ones. If names change in each try, none does."""
        saved = [each for kind, each in self._history.records if kind == "step"]
        return name in self._used and self._used.issuperset(saved)

    async def _save_result(self, runtime: Runtime, name: str, data: object, error: list[str] | None = None) -> Step:
        """Save what the function of a step has returned, even after the try's time limit or a cancellation.

        With an *error*, save the rejection of that result.
        """
        attempt = self._attempt
        kind: StepKind = "rejected" if error else "step"
        try:
            return await self._save(runtime, kind, name, lambda _: data, error=error)
        except Suspended:
            late = evolve(_new_step(kind, name, time.time(), data), error=error, digest=self._path.digests.get(name))
            fence = attempt.token.fence
            with suppress(huton.RequestError):
                await attempt.connection.transact(runtime, lambda it: it.save_late_step(self.id, late, fence))
            raise

    def _dump(self, name: str, function: object, value: object, kind: Any) -> Any:
        if inspect.iscoroutine(value):
            value.close()  # Avoids the "never awaited" warning.
            raise huton.InvalidRequest(f"the step {name!r} needs a plain function, not an async one")
        subject = f"the result of the step {name!r}"
        return dump_result(function, subject, value, kind, self._codec, is_guarded=self._attempt.is_guarded)

    def _check_result_type(self, name: str, function: object, kind: Any) -> None:
        try:
            if self._attempt.is_guarded:
                check_result_type(function, f"the result of the step {name!r}", kind, self._codec)
        except huton.InvalidRequest as error:
            raise self._final(error) from None

    def _load(self, step: Step, kind: Any) -> Any:
        if step.error is not None:
            raise self._final(replayed_failure(f"the step {step.name!r}", *step.error), step)
        subject = f"the result of the step {step.name!r}"
        self._add_shortcut(step, partial(loader, subject, step.value, step.exact, kind, self._codec))
        return load(subject, Exact.join(step.value, step.exact), kind, self._codec)

    async def _step(
        self,
        runtime: Runtime,
        name: str,
        target: Callable[..., Any],
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        *,
        tries: StepTries | None = None,
    ) -> Any:
        self._begin(name)
        if not callable(target):
            advice = ": use context.start, or pass its attribute function" * isinstance(cast("object", target), Task)
            raise self._final(huton.InvalidRequest(f"the step {name!r} needs a function, got {target!r:.50}{advice}"))
        self._path.check_arguments("step", name, target, args, kwargs, key=self.key)
        function = partial(target, *args, **kwargs)
        attempt, kind, is_awaiting, is_wanted = self._attempt, result_type(function), False, True
        returned: list[object] = []
        hooked = None if self._hooks is None else self._hooks.around(function, may_await=runtime is not BLOCKING)
        if tries is not None:
            blocks = [each for each in enclosing.get() if not each.position.has_passed(f"step/{name}")]
            tries = attrs.evolve(tries, time_left=lambda: time_left(blocks) if is_wanted else 0)

        def can_stop() -> bool:
            nonlocal is_wanted
            is_wanted = False  # A thread cannot be interrupted, but it begins no further try.
            return is_awaiting

        async def save(runtime: Runtime, value: object) -> Step:
            report_try(attempt.id, name, None)
            try:
                return await self._save_result(runtime, name, self._dump(name, function, value, kind))
            except huton.InvalidRequest as error:
                if not inspect.iscoroutine(value):  # The function has had its effect, so no later try may repeat it.
                    self._unsaved.add(name)
                    rejection = describe_rejection(error, has_run=True)
                    await self._save_result(runtime, name, rejection, describe_error(error))
                raise self._final(error) from None

        def call() -> Any:
            with attempt.activity:
                with Inside(name, reports=True):
                    target = function if hooked is None else hooked.function
                    try:
                        value = target() if tries is None else tries.call(target)
                    except BaseException:
                        if hooked is not None:
                            hooked.is_abandoned = True
                        raise
                if not inspect.isawaitable(value):
                    returned.append(value)
                    if attempt.is_timed_out or attempt.is_lost:
                        complete(save(BLOCKING, value))  # An event loop has stopped waiting for this thread.
                return value

        async def operation() -> Step:
            nonlocal is_awaiting
            self._check_result_type(name, function, kind)
            try:
                is_inline = runtime is BLOCKING or inspect.iscoroutinefunction(function)
                value = call() if is_inline else await runtime.offload(call)
                if not is_wanted and inspect.iscoroutine(value):
                    value.close()
                    raise DeadlinePassed
                if runtime is not BLOCKING and inspect.isawaitable(value):
                    with Inside(name, reports=True):
                        is_awaiting = True
                        returned.append(value := await value)
                        is_awaiting = False
                return await save(runtime, value)
            except asyncio.CancelledError, trio.Cancelled:
                if returned and (attempt.is_timed_out or attempt.is_lost):
                    attempt.finish_in_thread(lambda: complete(save(BLOCKING, returned[0])))
                raise

        try:
            step = await self._once(runtime, "step", name, operation, can_stop)
        except asyncio.CancelledError, trio.Cancelled:
            is_intended = attempt.handled == len(attempt.raised)  # Otherwise ``Branches.step`` lets it continue.
            if is_intended and not attempt.is_over and self._history.outcome("step", name) is None:
                attempt.failures.append(self._failure(runtime, "step", name, list(STEP_CANCELLED)))
            raise
        if step.error == list(STEP_CANCELLED):
            message = (
                f"the workflow has stopped waiting for the step {name!r}: an earlier replay cancelled it, but this one "
                "has not, so its path may differ. The cause is changed code, or an error outside a step. "
                "If this fails the run, retry the run to repeat the step"
            )
            if tries is not None and tries.timeout is not None:  # That may have replaced a timeout of asyncio or trio.
                raise self._final(replayed_failure(f"the step {name!r}", *describe_error(TaskTimeout(message))), step)
            raise self._final(TimeoutError(message), step)
        return self._load(step, kind)

    async def _transact(
        self, runtime: Runtime, name: str, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        self._begin(name)
        self._path.check_arguments("transact", name, function, args, kwargs, key=self.key)
        kind = result_type(function)

        def produce(store: RunStore) -> object:
            call = partial(function, store.transaction, *args, **kwargs)
            with Inside(name):
                value = call() if self._hooks is None else self._hooks.call_in_transaction(call)
                data = self._dump(name, function, value, kind)
            report_try(self._attempt.id, name, None)
            return data

        async def operation() -> Step:
            self._check_result_type(name, function, kind)
            try:
                return await self._save(runtime, "transact", name, produce, may_speculate=False)
            except Exception as error:
                failure = step_failed(name, error)
                raise (self._final(failure) if refuses_hidden_field(error) else failure) from error

        with self._path.calling("transact", name):
            return self._load(await self._once(runtime, "transact", name, operation), kind)

    async def _enqueue(self, runtime: Runtime, task: Task[..., Any], call: Call) -> str:
        """Enqueue *call* unless an earlier replay has, and return the id of its run."""
        self._begin("enqueue", is_new=False)
        if runtime is not BLOCKING and self._branches is not None:
            runtime = self._branches.runtime

        async def fetch(run_id: str, runtime: Runtime) -> Call | None:
            bucket = (await task._connection.node_for(runtime)).bucket(task._connection.bucket)
            data = await self._attempt.persist(runtime, partial(runtime.call, bucket.get, keys_of(run_id)[0]))
            return None if data is None else Call.decode(data)

        for _, step in self._attempt.raised:
            if step.kind == "event":  # An expired timeout also ends a wait.
                self._enqueues.pass_wait(step)
        branches = self._branches_for(runtime)
        name = await self._enqueues.name(task, call, lambda run_id: self._at_once(runtime, partial(fetch, run_id)))
        key = task._unique_key
        run_id = derive_id(self.id, self._enqueued_at, "enqueue", name) if key is None else derive_id(task.name, key)

        def add(runtime: Runtime, call: Call) -> Awaitable[str]:
            return self._attempt.persist(runtime, partial(task._add, runtime, run_id, call, may_exist=True))

        is_alone = branches is None or branches.was_alone
        was_made = None if key is None else self._enqueues.was_made(task, name, self._used, is_alone=is_alone)
        if was_made is not None:
            if was_made or self._attempt.new_steps is not None:
                return run_id
            return await self._at_once(runtime, lambda it: task._send(call, partial(add, it)))

        async def operation() -> Step:
            value = Exact.join(await task._send(call, partial(add, runtime)), arguments_to_keep(task, call))
            return await self._save(runtime, "transact", name, lambda _: value)

        self._path.hooks[name] = partial(task._with_headers, call)
        check = partial(self._enqueues.check, task.name, name, branches)
        with self._path.calling("transact", name), self._enqueues.recording(task, call, name):
            saved_id: str = (await self._once(runtime, "transact", name, operation, check=check)).value
        if key is None:  # Other callers may share a run with a key, so the next try leaves it alone.
            self._attempt.enqueued.add(saved_id)
        return saved_id

    def _timeout(self, name: str, duration: Seconds | datetime) -> Timeout:
        self._begin(check_name("the timeout's name", name), is_new=False)
        if name in self._block_names:
            raise self._final(huton.InvalidRequest(f"the timeout name {name!r} is used twice: in a loop, add a number"))
        deadline = to_deadline("duration", duration)
        self._block_names.add(name)
        self._check_room()
        return Timeout(self._blocks, name, deadline, self._branches is not None)

    async def _wait(self, runtime: Runtime, method: str, name: str, waits: Waits, number: int = 1) -> Step:
        """Return the step among *waits* that was saved first, for the call *number* of *method* with *name*."""
        recorded, blocks = RecordedOutcome(self._attempt, self._replay_log, method, name, number), enclosing.get()
        if method == "event":
            self._event_waits[name] = recorded
        if self._natives:
            natives = self._natives.around(recorded.key, self._history.first(waits)[0], sum(it.is_new for it in blocks))
            native = self._blocks.take_over(natives, blocks)
            if native and method != "sleep" and (deadline := max(filter(None, waits.values()), default=None)):
                waits = {**waits, ("event", native): deadline}
                if recorded.has_native_cause:
                    recorded.forget()
        order, step = self._history.first(waits)
        if not recorded.was_interrupted:
            recorded.expect(step)
        with calling(self._attempt, blocks, recorded.key, waits) if blocks else nullcontext():
            if (branches := self._branches_for(runtime)) is not None:
                await branches.wait(recorded, order, waits, blocks)
                if step := step or self._history.first(waits)[1]:
                    self._replay_log.latest = step
            elif blocks and (block := first_due(blocks, None if recorded.was_interrupted else order)):
                try:
                    self._blocks.unwind(block)
                finally:
                    recorded.interrupted()
            recorded.expect(step)
            if (blocks and not self._blocks.check_wait(order, blocks)) or step is None:
                self._suspend({**waits, **self._blocks.timers()})
        self._enqueues.pass_wait(step)
        recorded.returned(step, has_rivals=method == "first" or self._history.expiries > 0)
        return step

    def _cancel_children(self, block: Block) -> None:
        """Cancel the children that *block*, which expires, has started and that any of its tasks is waiting for."""
        attempt, waits = self._attempt, {wait: None for each in list(block.calls.values()) for wait in each}
        if not self._cancels_children or attempt.is_over:
            return
        cancelled, ids = attempt.cancelled_children.setdefault(block.timer, []), {}
        for name in [name for kind, name in waits if kind == "result" and name in block.children]:
            if (found := self._history.find("result", name)) is None:
                ids[self._children[name].id] = name
            elif CANCELLED_ERROR in (found[1].error or ()):
                cancelled.append(name)
        if ids and attempt.new_steps is None:
            done = complete(self._at_once(BLOCKING, lambda it: trees.cancel(attempt.access(it), list(ids))))
            cancelled += [ids[each] for each in done]

    def _suspend(self, waits: Waits) -> NoReturn:
        self._attempt.waits.update(waits)
        self._attempt.is_over = True
        raise Suspended

    async def _sleep(self, runtime: Runtime, name: str, deadline: float | None) -> None:
        self._begin(name)
        await self._wait(runtime, "sleep", name, {("sleep", name): deadline})

    async def _first(
        self, runtime: Runtime, name: str, choices: Sequence[str | Child[Any]], timeout: Seconds | datetime | None
    ) -> str | Child[Any] | None:
        self._begin(name)
        if not choices:
            raise self._final(huton.InvalidRequest("expected the name of the step, and then events or children"))
        subjects: dict[tuple[StepKind, str], str | Child[Any]] = {}
        for each in choices:
            is_event = isinstance(each, str)
            subjects[("event", check_name("event", each)) if is_event else ("result", self._name_of(each))] = each
        waits: dict[tuple[StepKind, str], float | None] = dict.fromkeys(subjects)
        if timeout is not None:
            waits["sleep", name] = to_deadline("timeout", timeout)
        step = await self._wait(runtime, "first", name, waits)
        return subjects.get((step.kind, step.name))

    async def _event(self, runtime: Runtime, name: str, kind: Any, timeout: Seconds | datetime | None) -> Any:
        earlier = self._event_waits.get(check_name("the step's name", name))
        if earlier is not None and not earlier.is_interrupted:
            # The task of the earlier wait may have yet to see its cancellation.
            await (runtime if self._branches is None else asyncio).sleep(0)
            earlier = self._event_waits[name]
        advice = "each event needs its own name. To wait for one repeatedly, use context.first"
        self._begin(name, is_new=earlier is None or not earlier.is_interrupted, advice=advice)
        deadline = None if timeout is None else to_deadline("timeout", timeout)
        if earlier is not None and self._replay_log.replace(earlier.key, AWAITED_AGAIN):
            self._replay_log.set_timer(name, deadline)  # The earlier wait may have left its own.
        number = 1 if earlier is None else earlier.number + 1
        step = await self._wait(runtime, "event", name, {("event", name): deadline}, number)
        if step.error is not None:
            raise self._final(EventTimeout(f"the event {name!r} did not arrive in time"), step)
        try:
            return load(f"the event {name!r}", Exact.join(step.value, step.exact), kind, sent_at=step.at)
        except huton.InvalidRequest as error:
            remedy = "If this fails the run, retry the run, and then send the event again with a matching value"
            raise self._final(huton.InvalidRequest(f"{error}. {remedy}"), step) from None

    async def _start[T](
        self, runtime: Runtime, name: str, task: Task[..., T], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Child[T]:
        if getattr(task, "_connection", None) is not self._attempt.connection:
            raise self._final(huton.InvalidRequest(f"expected a task of the workflow's Tasks object, got {task!r}"))
        if task._key is not None or task._transaction is not None:
            raise self._final(huton.InvalidRequest("a child takes no key or transaction: its step starts it once"))

        def create(call: Call, store: RunStore) -> str:
            task._create(self.key(name), call, [self.id, name], store)
            return self.key(name)

        async def operation() -> Step:
            task._check_result_type()
            call = task._to_call(args, kwargs)
            return await task._send(call, lambda it: self._save(runtime, "start", name, partial(create, it)))

        self._begin(name)
        self._path.check_arguments("start", name, task.name, args, kwargs, key=self.key)
        self._path.hooks[name] = lambda: task._with_headers(task._to_call(args, kwargs))
        self._attempt.has_children = True
        with self._path.calling("start", name):
            step = await self._once(runtime, "start", name, operation)
        child = self._children[name] = Child(step.value, name, task)
        for block in enclosing.get():
            block.children.add(name)
        self._add_shortcut(step, lambda: repeat(child).__next__)
        return child

    def _name_of(self, child: object) -> str:
        if type(child) is not Child or (own := self._children.get(child.name)) is None or child.id != own.id:
            raise self._final(huton.InvalidRequest(f"expected a child that this run has started, got {child!r}"))
        return child.name

    async def _result[T](self, runtime: Runtime, child: Child[T]) -> T:
        self._begin(name := child.name, is_new=False)
        is_first = name not in self._awaited
        self._awaited.add(name)
        self._repeats[name] += not is_first
        step = await self._wait(runtime, "result", name, {("result", name): None}, 1 + self._repeats[name])
        subject = f"{child._task.name}[{child.id}]"
        if step.error is None:
            if is_first:  # A shortcut serves the first call of each replay.
                self._add_shortcut(step, partial(child._task._result_loader, step.value, step.exact))
            return cast("T", child._task._load_result(step.value, step.exact))
        if step.error[0] == CANCELLED_ERROR:
            raise self._final(TaskCancelled(f"{subject} was cancelled"), step)
        raise self._final(TaskFailed(subject, *step.error), step)


def _new_step(
    kind: StepKind, name: str, at: float, value: object, order: Order | None = None, *, duration: float | None = None
) -> Step:
    data, patch = Exact.split(value)
    return Step(kind=kind, name=name, at=at, value=data, exact=patch, order=order and order.stored(), duration=duration)
