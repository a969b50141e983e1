"""``Enqueues``: recognize the calls of ``Task.enqueue`` in a workflow's body, which have no name of their own.

Such a call is saved under a digest of its arguments. That changes if their classes gain or lose a field. So a call
without a saved digest is compared with what the saved arguments are today.

A call with a key is saved under that key instead. Version 0.8.0 does not save it, and relies on the other run's
retention. Its workers skip the record, because the name does not match ``ENQUEUE_NAME`` and is listed as optional.

A timeout or another branch can interrupt a call before it is saved. The replay log lists such calls, because a replay
makes them again, and they would look like saved ones whose arguments have changed.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, Final, cast, get_args

from huton._runtime.runs.records import Call, Step, StepKind, derive_id, evolve, is_replay_log, is_timeout
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import RESTART_KEY, ReplayLog
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.blocks import Blocks, Expired, enclosing, first_due
from huton.tasks._workflows.branches import Branches
from huton.tasks._workflows.history import History, Order
from huton.tasks._workflows.outcomes import RecordedOutcome
from huton.tasks.errors import ReplayMismatch
from huton.tasks.task import Task

KEPT_CHARACTERS_MAX: Final = 64 << 10
"""Larger arguments are not copied to the step. They can be compared only until the enqueued run expires."""

LISTED_CHARACTERS_MAX: Final = 4 << 10
"""Larger arguments are not copied to the replay log, whose entries share a record."""

SKIPPED_MAX: Final = 10
"""With how many skipped calls a new one is compared, in case they were moved and not removed."""

KEYED: Final = "keyed"
"""The value of ``optional/NAME`` for a call that only version 0.8.0 may skip."""

# Any, throughout this module: the arguments and results of tasks.


class Enqueues:
    """The calls of one replay."""

    def __init__(self, attempt: Attempt, history: History, replay_log: ReplayLog, blocks: Blocks) -> None:
        self._attempt: Final = attempt
        self._history: Final = history
        self._replay_log: Final = replay_log
        self._blocks: Final = blocks
        self._interrupted: Final[dict[str, dict[str, Any]]] = {}  # The arguments of unrepeated calls, by task and name.
        self._listed: Final[dict[str, int]] = {}  # The numbers of the replay log's entries, by name.
        while entry := replay_log.get(f"enqueue/{len(self._listed)}"):
            task, name, arguments = entry
            self._listed[name] = len(self._listed)
            if ("transact", name) not in history.records:
                self._interrupted.setdefault(task, {})[name] = arguments
        self._expected: Final[dict[str, list[tuple[Order, str]]]] = {}  # The saved calls that a new one may stand for.
        self._others: Final[list[str]] = []  # The calls that have a key, or whose error is saved.
        self._counts: Final = Counter[str]()
        self._unrepeated: Final = {task: names.copy() for task, names in history.enqueued.items()}
        self._passed = 0  # The latest revision at which a wait of this replay has ended.

    @property
    def repeated(self) -> list[str]:
        """The names of the saved calls that this replay has made again."""
        saved = self._history.enqueued
        added = [name for task, left in self._unrepeated.items() for name in saved[task] if name not in left]
        return added + self._others

    def pass_wait(self, outcome: Step) -> None:
        """Note that a wait has ended with *outcome*. The replay has skipped older calls that it has not repeated."""
        if (record := self._history.records.get((outcome.kind, outcome.name))) is not None:
            self._passed = max(self._passed, record[0])

    async def name(self, task: Task[..., Any], call: Call, read: Callable[[str], Awaitable[Call | None]]) -> str:
        """Return the name of the step for *call*. *read* returns the call of the run with an id."""
        if task._unique_key is not None:
            self._counts[stem := f"enqueue {task.name} with the key '{task._unique_key}'"] += 1
            self._others.append(name := f"{stem} #{self._counts[stem]}")
            return name
        self._counts[stem := f"enqueue {task.name} {_digest_of(call)[:16]}"] += 1
        name = f"{stem} {self._counts[stem]}"
        unrepeated, interrupted = self._unrepeated.get(task.name, {}), self._interrupted.get(task.name, {})
        is_known = name in unrepeated or name in interrupted
        if not is_known and self._history.outcome("transact", name) is not None:
            self._others.append(name)
        elif not is_known:
            oldest_first = sorted(unrepeated, key=unrepeated.__getitem__)
            skipped = [each for each in oldest_first if unrepeated[each] < self._passed]
            expected = oldest_first[len(skipped) :]
            for other in (*expected, *interrupted, *skipped[:SKIPPED_MAX]):
                if found := self._history.find("transact", other):
                    earlier = evolve(call, **found[1].exact) if found[1].exact else await read(found[1].value)
                else:
                    earlier = evolve(call, **interrupted[other]) if interrupted.get(other) else None
                is_free = other in unrepeated or other in interrupted  # Another branch can take it during a read.
                if earlier is not None and is_free and _is_repeated(task, earlier, call):
                    name = _first_equal(other, interrupted)
                    break
            else:
                saved = ((self._history.find("transact", each), each) for each in expected if self._must_repeat(each))
                self._expected[name] = sorted((found[0], each) for found, each in saved if found)
        unrepeated.pop(name, None)
        interrupted.pop(name, None)
        return name

    def was_made(self, task: Task[..., Any], name: str, used: Collection[str], *, is_alone: bool) -> bool | None:
        """Return whether version 0.8.0 has made the keyed call *name*, or None if the call is saved like any other.

        False means that it may have. The key then prevents a second run, and the call stays unsaved, because it would
        get a turn after the steps that have followed it.

        Args:
            used: the names of the steps that the replay has reached.
            is_alone: whether the workflow has had no other branch, to which a later step could belong.
        """
        history, reached = self._history, {*used, *self.repeated}
        if history.outcome("transact", name) is not None:
            return None
        times: list[float] = []  # At each of these, the run was at the call or beyond it.
        since = 0.0 if (state := history.state()) is None else state.started_at or 0.0
        for (kind, other), (created, _) in () if self._attempt.is_guarded else history.records.items():
            if kind in get_args(StepKind) and (found := history.find(cast("StepKind", kind), other)):
                if kind in ("event", "result") and created > self._passed:  # These can arrive ahead of their wait.
                    times.append(found[1].at)
                elif other in reached or kind in ("event", "result"):
                    since = max(since, found[1].at)
                elif kind != "rejected" and not is_replay_log(found[1]):
                    if is_alone:
                        return True
                    times.append(time.time())
        if self._attempt.new_steps is not None and not self._attempt.is_guarded:
            return False  # A dry run would stop at the call, and so miss the wait at which 0.8.0 has left the run.
        if not times:
            self._replay_log.put(f"optional/{name}", KEYED)
        return max(times) > since + (task.options.retention or inf) if times else None

    async def check(self, task: str, name: str, branches: Branches | None) -> None:
        """Return if the call *name* may continue. One that a timeout has interrupted must be interrupted again.

        A new call ahead of a saved one of *task* may stand for that one, so it stops even a run that is not strict.
        """
        recorded, blocks = self._recorded_outcome(name), enclosing.get()
        if recorded.was_interrupted:
            if branches is not None:
                await branches.wait(recorded, None, {}, blocks)
            elif block := first_due(blocks):
                self._blocks.unwind(block)
            recorded.expect(None)
        for order, saved in self._expected.pop(name, ()):
            if branches is not None and saved in self._unrepeated[task]:
                # Until that turn, another branch can repeat the saved call, or cancel this one.
                await branches.turn(order, within=blocks)
            if saved in self._unrepeated[task]:
                problem = f"the workflow has enqueued {task} before, with other arguments than in this replay"
                advice = "If the code has changed, restore it. Otherwise use context.start, or compute them in a step"
                self._attempt.refuse(ReplayMismatch(f"{problem}. {advice}"))
                raise Suspended

    @contextmanager
    def recording(self, task: Task[..., Any], call: Call, name: str) -> Iterator[None]:
        """Surround the call *name*, and note in the replay log if it is interrupted."""
        replay_log, before = self._replay_log, self._replay_log.latest
        try:
            yield
        except asyncio.CancelledError, Expired:
            if not self._attempt.is_over and ("transact", name) not in self._history.records:
                if task._unique_key is None:
                    number = self._listed.setdefault(name, len(self._listed))
                    arguments = arguments_to_keep(task, call, LISTED_CHARACTERS_MAX)
                    replay_log.put(f"enqueue/{number}", [task.name, name, arguments])
                if (cause := replay_log.latest) is not None and cause is not before and is_timeout(cause.name):
                    self._recorded_outcome(name).interrupted()
            raise

    def _must_repeat(self, name: str) -> bool:
        """Return False if the saved call *name* may have reacted to a failure that a try or a retry has forgotten."""
        get, (created, _) = self._replay_log.get, self._history.records["transact", name]
        return created > (get(RESTART_KEY) or 0) and bool(get(f"reaction/{name}") or not get(f"optional/{name}"))

    def _recorded_outcome(self, name: str) -> RecordedOutcome:
        return RecordedOutcome(self._attempt, self._replay_log, "enqueue", name, 1)


def arguments_to_keep(task: Task[..., Any], call: Call, limit: int = KEPT_CHARACTERS_MAX) -> dict[str, Any] | None:
    """Return the arguments of *call* for ``Step.exact``, unless they have no fields, or are too large."""
    kept = {"args": call.args, "kwargs": call.kwargs, "exact": call.exact}
    is_nested = any(isinstance(each, list | tuple | dict) for each in (*call.args, *call.kwargs.values()))
    has_fields = is_nested or task.options.codec == "pickle"
    return kept if has_fields and task._unique_key is None and len(json.dumps(kept)) <= limit else None


def _first_equal(name: str, others: Collection[str]) -> str:
    """Return the earliest call among *name* and those of *others* that have the same digest."""
    equal = [each for each in (name, *others) if each.rpartition(" ")[0] == name.rpartition(" ")[0]]
    return min(equal, key=lambda each: int(each.rpartition(" ")[2]))


def _is_repeated(task: Task[..., Any], earlier: Call, call: Call) -> bool:
    with suppress(Exception):  # Loading and comparing run the application's code.
        loaded = [task._parameters.load(each.args, each.kwargs) for each in (earlier.join(), call.join())]
        today = task._to_call(*loaded[0])
        # The default of a new field can differ each time, as a timestamp does.
        added = {*_paths(_arguments(today))} - {*_paths(_arguments(earlier))}
        return _digest_of(today, added) == _digest_of(call, added) or loaded[0] == loaded[1]
    return False


def _arguments(call: Call) -> object:
    return [list(enumerate(call.args)), call.kwargs]


def _paths(data: object, path: str = "") -> Iterator[str]:
    """Yield the path of each key in JSON *data*, without the indexes of lists."""
    if isinstance(data, dict):
        for key, value in data.items():
            yield f"{path}/{key}"
            yield from _paths(value, f"{path}/{key}")
    elif isinstance(data, list | tuple):
        for each in data:
            yield from _paths(each, path)


def _digest_of(call: Call, ignored: Collection[str] = ()) -> str:
    """Return a digest of the arguments that ignores the order of items, because that of a set differs by process."""

    def digest(data: object, path: str) -> str:
        if isinstance(data, dict):
            items = [(item, f"{path}/{item[0]}") for item in data.items()]
            return derive_id(sorted(digest(item, inner) for item, inner in items if inner not in ignored))
        if isinstance(data, list | tuple):
            return derive_id(sorted(digest(each, path) for each in data))
        return derive_id(data)

    return digest(_arguments(call), "")
