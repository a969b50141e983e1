"""``Enqueues``: recognize the calls of ``Task.enqueue`` in a workflow's body, which have no name of their own.

Such a call is saved under a digest of its arguments. That changes if their classes gain or lose a field. So a call
without a saved digest is compared with what the saved arguments are today.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from typing import Any, Final

from huton.errors import InvalidRequest
from huton.runs.records import Call, Step, derive_id, evolve
from huton.tasks.history import History
from huton.tasks.task import Task

__all__ = ["Enqueues", "arguments_to_keep"]

KEPT_CHARACTERS_MAX: Final = 64 << 10
"""Larger arguments are not copied to the step. They can be compared only until the enqueued run expires."""

SKIPPED_MAX: Final = 10
"""With how many skipped calls a new one is compared, in case they were moved and not removed."""

# Any, throughout this module: the arguments and results of tasks.


class Enqueues:
    """The calls of one replay."""

    def __init__(self, history: History) -> None:
        self._history: Final = history
        self._counts: Final = Counter[str]()
        self._unrepeated: Final = {task: names.copy() for task, names in history.enqueued.items()}
        self._passed = 0  # The latest revision at which a wait of this replay has ended.

    @property
    def repeated(self) -> list[str]:
        """The names of the saved calls that this replay has made again."""
        saved = self._history.enqueued
        return [name for task, left in self._unrepeated.items() for name in saved[task] if name not in left]

    def pass_wait(self, outcome: Step) -> None:
        """Note that a wait has ended with *outcome*. The replay has skipped older calls that it has not repeated."""
        if (record := self._history.records.get((outcome.kind, outcome.name))) is not None:
            self._passed = max(self._passed, record[0])

    async def name(self, task: Task[..., Any], call: Call, read: Callable[[str], Awaitable[Call | None]]) -> str:
        """Return the name of the step for *call*. *read* returns the call of the run with an id.

        Raises:
            InvalidRequest: the call is new, although the replay has yet to repeat or skip an earlier one of *task*.
        """
        self._counts[stem := f"enqueue {task.name} {_digest_of(call)[:16]}"] += 1
        name, unrepeated = f"{stem} {self._counts[stem]}", self._unrepeated.get(task.name, {})
        if name in unrepeated or not unrepeated:
            unrepeated.pop(name, None)
            return name
        oldest_first = sorted(unrepeated, key=unrepeated.__getitem__)
        skipped = [each for each in oldest_first if unrepeated[each] < self._passed]
        expected = oldest_first[len(skipped) :]
        for saved in (*expected, *skipped[:SKIPPED_MAX]):
            found = self._history.find("transact", saved)
            assert found is not None
            earlier = evolve(call, **found[1].exact) if found[1].exact else await read(found[1].value)
            if earlier is not None and saved in unrepeated and _is_repeated(task, earlier, call):
                del unrepeated[saved]
                return saved
        if not expected:
            return name
        raise InvalidRequest(
            f"the workflow has enqueued {task.name} before, with other arguments than in this replay: "
            "use context.start, or compute the arguments in a step"
        )


def arguments_to_keep(task: Task[..., Any], call: Call) -> dict[str, Any] | None:
    """Return the arguments of *call* for ``Step.exact``, unless they have no fields, or are too large."""
    kept = {"args": call.args, "kwargs": call.kwargs, "exact": call.exact}
    is_nested = any(isinstance(each, list | tuple | dict) for each in (*call.args, *call.kwargs.values()))
    has_fields = is_nested or task.options.codec == "pickle"
    return kept if has_fields and len(json.dumps(kept)) <= KEPT_CHARACTERS_MAX else None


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
