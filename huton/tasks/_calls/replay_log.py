"""``ReplayLog``: what earlier replays of a workflow have seen, where the saved steps alone do not determine that.

A saved event does not say whether its wait had timed out by then. That follows from the code, which a deployment can
change. So a replay notes such facts, and they are saved before its next step begins. The names in parentheses below
are modules of ``huton.tasks._workflows``.

    key                  value
    wait/KIND/NAME/N     the step that ended the N-th such wait, ``INTERRUPTED`` or ``AWAITED_AGAIN`` (``outcomes``)
    block/NAME           how a block of ``Context.timeout`` ended (``blocks``)
    frontier/NAME/N      the N-th call or caught error in that block, and its state (``replay_positions``)
    frontier/NAME/last   the one of those that has ended last
    last_try/STEP        the ``Order`` at which the deadline of a block ended the tries of a step
    enqueue/N            the task, name and arguments of an interrupted call (``enqueues``)
    point/PLACE          stored by versions up to 0.8: the timeouts of asyncio and trio there (``native_timeouts``)
    expiry/NAME          stored by the same versions: what the expiry of one of those did
    native/NAME          the one of those that the block NAME has taken over
    warning              how a replay has first left the saved steps (``path_check``); ``RunInfo`` shows it
    optional/NAME        true for a call of ``enqueue`` that a replay may skip, ``BEFORE_RETRY`` or ``KEYED``
    reaction/NAME        true for such a call once the failure that has led to it is saved
    abandoned/N          the name of a call that the workflow has cancelled
    resumable/NAME       true for such a call after a failed try; it may begin although later steps are saved
    restart              the revision up to which a replay may skip any step, or 0 until the next replay knows it

An entry can have a *cause*, which is a saved step. It is void once ``Run.retry`` has deleted that step.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from typing import Any, Final

from huton._runtime.runs.records import State, Step, StepKind, evolve, is_timeout, replay_log_name, timeout_name
from huton._runtime.runs.store import RunStore

INTERRUPTED: Final = "interrupted"
AWAITED_AGAIN: Final = "an interruption and a further wait (this needs huton 0.8)"
"""Version 0.7 would fail the run at the further wait. It takes this for another outcome, and postpones the run."""

INTERRUPTIONS: Final = (INTERRUPTED, AWAITED_AGAIN)

BEFORE_RETRY: Final = "before a retry"

RESTART_KEY: Final = "restart"
ABANDONED_PREFIX: Final = "abandoned"

PAGE_ENTRIES: Final = 50
"""How many entries share a record. A change rewrites only its own page."""

# Any, throughout this module: JSON values.


def wait_name(key: str) -> str:
    """Return the NAME in the *key* of a wait."""
    return key.split("/", 2)[2].rpartition("/")[0]


class ReplayLog:
    """The replay log of the run *run_id* in one replay. *find* is ``History.find``.

    Attributes:
        latest: the last outcome or expiry that the workflow has seen.
        repeated: the keys of the waits and blocks that have ended in this replay.
        settled_calls: how many of the abandoned calls outlast a failed try; see ``path_check``.
        changes, saved_changes: how many changes this replay has made, and how many of them are committed.
    """

    def __init__(self, run_id: str, find: Callable[[StepKind, str], tuple[object, Step] | None]) -> None:
        self.latest: Step | None = None
        self.changes = self.saved_changes = self.settled_calls = 0
        self.repeated: Final[set[str]] = set()
        self._id: Final = run_id
        self._find: Final = find
        self._pages: Final[list[dict[str, Any]]] = []
        self._changed_at: Final[dict[int, int]] = {}
        self._timers: Final[dict[str, float | None]] = {}
        for number in count():
            if (found := find("sleep", replay_log_name(number))) is None:
                break
            self._pages.append(found[1].value)
        self._numbers: Final = {key: number for number, page in enumerate(self._pages) for key in page}

    def get(self, key: str) -> Any:
        """Return the value of *key*, or None if it is missing or void."""
        if (number := self._numbers.get(key)) is None:
            return None
        value, *cause = self._pages[number][key]
        if cause and ((found := self._find(*cause[:2])) is None or found[1].at != cause[2]):
            return None
        return value

    def cause(self, key: str) -> str:
        """Return the name of the step that has caused the existing entry *key*, or an empty string."""
        _, *cause = self._pages[self._numbers[key]][key]
        return str(cause[1]) if cause else ""

    def keys(self, prefix: str) -> list[str]:
        return [key for key in self._numbers if key.startswith(prefix)]

    def interruptions(self) -> Iterator[str]:
        """Yield the keys of the waits that were interrupted."""
        return (key for key, number in list(self._numbers.items()) if self._pages[number][key][0] in INTERRUPTIONS)

    def unrepeated(self) -> Iterator[str]:
        """Yield the names of the waits and blocks that have ended in an earlier replay, but not in this one."""
        timers = {timeout_name(key.removeprefix("block/")) for key in self.repeated if key.startswith("block/")}
        for key in self._numbers:
            if self.cause(key) in timers:  # The block has expired again, at a step that was added before this wait.
                continue
            kind, _, name = key.partition("/")
            if kind in ("wait", "block") and key not in self.repeated and self.get(key) is not None:
                yield name if kind == "block" else wait_name(key)

    def put(self, key: str, value: object, cause: Step | None = None) -> None:
        if key not in self._numbers and (not self._pages or len(self._pages[-1]) >= PAGE_ENTRIES):
            self._pages.append({})
        number = self._numbers.setdefault(key, len(self._pages) - 1)
        entry = [value] if cause is None else [value, cause.kind, cause.name, cause.at]
        if self._pages[number].get(key) != entry:
            self._pages[number][key] = entry
            self._changed_at[number] = self.changes = self.changes + 1

    def replace(self, key: str, value: object) -> bool:
        """Give the existing entry *key* another value with the same cause. Return whether that is a change."""
        page = self._pages[number := self._numbers[key]]
        if is_change := page[key][0] != value:
            page[key] = [value, *page[key][1:]]
            self._changed_at[number] = self.changes = self.changes + 1
        return bool(is_change)

    def truncate(self, prefix: str, length: int) -> None:
        """Drop the entries PREFIX/N, except for the first *length*."""
        while (key := f"{prefix}/{length}") in self._numbers:
            self.put(key, None)
            length += 1

    def set_timer(self, name: str, deadline: float | None) -> None:
        """Add a timer to the run's state, or remove one, together with the next entries."""
        self._timers[name] = deadline
        self.changes += 1

    def forget_cancellations(self) -> None:
        """Drop the interruptions that no timeout has caused. The error of a failed try may have caused them."""
        for key in self.interruptions():
            if not is_timeout(self.cause(key)):
                self.put(key, None)

    def resume_calls(self, kept: int) -> None:
        """Let later replays finish the abandoned calls, except for the first *kept*."""
        for number in count(kept):
            if (name := self.get(f"{ABANDONED_PREFIX}/{number}")) is None:
                break
            self.put(f"resumable/{name}", True)
        self.truncate(ABANDONED_PREFIX, kept)

    def allow_restart(self) -> None:
        """Let later replays skip the steps that are saved by now. ``Run.retry`` undoes a failure that led to some."""
        self.put(RESTART_KEY, 0)

    def mark_optional_calls(self) -> None:
        """Note that the run has failed, so that only ``Run.retry`` can lead a replay past its optional calls."""
        for key in list(self._numbers):
            if key.startswith("optional/") and self.get(key) is True:
                self.put(key, BEFORE_RETRY)

    def save(self, store: RunStore, state: State) -> State:
        """Write the uncommitted changes, and return the run's new state."""
        for number, changed_at in list(self._changed_at.items()):
            if changed_at > self.saved_changes:
                # The read makes the commits of two branches conflict, so an older copy cannot replace a newer one.
                stored = store.state_and_step(self._id, "sleep", name := replay_log_name(number))[1]
                if (page := self._pages[number].copy()) != (stored and stored.value):
                    store.save_step(self._id, Step(kind="sleep", name=name, at=store.now, value=page))
        changes = self._timers.copy()
        timers = [each for each in state.timers or () if each[1] not in changes]
        timers += [["event", name, deadline] for name, deadline in changes.items() if deadline is not None]
        timers.sort(key=lambda each: each[2])
        if timers == (state.timers or []):
            return state
        store.save(self._id, state, after := evolve(state, timers=timers or None))
        return after
