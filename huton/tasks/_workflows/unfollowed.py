"""Refuse the native timeouts that the module ``timeouts`` cannot keep running, such as one in an async generator.

They show as a timer of the event loop, or as trio's effective deadline, that no followed timeout explains. The worker
warns at once. It fails the run only when such a timeout is due, so a run whose waits end in time still succeeds.

A suspension also interrupts a branch that is in a long native sleep. The run wakes when that sleep is due, and each
later replay ends it early. A sleep has no name, so the seconds that it has left identify it, together with the number
of waits that have ended. After another wait, it could be another sleep, so it starts again.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable
from math import ceil
from typing import Final

from huton._runtime.runs.records import Step, StepKind
from huton.errors import InvalidRequest
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._workflows.history import History

ADVICE: Final = "use context.timeout(name, duration)"

EQUAL_SLEEPS_MAX: Final = 3
"""How many sleeps of one length wake a run. A branch can sleep in an endless loop, as for a heartbeat."""


class Unfollowed:
    """The timeouts that one replay cannot follow.

    Attributes:
        waits: the timers that wake the run when they are due.
    """

    def __init__(self, attempt: Attempt, history: History, replay_log: ReplayLog) -> None:
        self.waits: Final[dict[tuple[StepKind, str], float]] = {}
        self._attempt: Final = attempt
        self._history: Final = history
        self._replay_log: Final = replay_log
        self._ended_sleeps: Final = Counter[int]()

    def expiry(self, wait: str, number: int, seconds: float) -> Step | None:
        """Return the expiry of the timeout *number* at *wait*. If there is none, add a timer for *seconds*."""
        name = f"<timeout {number} around '{wait}'>"
        if (found := self._history.find("event", name)) is not None:
            return found[1]
        if not self.waits:
            self._warn(f"at the wait {wait!r}")
        self.waits["event", name] = time.time() + seconds
        return None

    def end_sleeps(self, sleeps: Iterable[tuple[float, Callable[[], object]]], *, is_repeating: bool) -> bool:
        """End those of *sleeps* that are due, and return whether any was. Otherwise add their timers.

        Args:
            sleeps: for each, the seconds that it has left in this replay, and a function that ends it.
            is_repeating: whether an earlier replay has gone further. More waits may have ended since.
        """
        counts, waits, has_ended = self._ended_sleeps.copy(), dict[tuple[StepKind, str], float](), False
        for left, end in sorted(sleeps, key=lambda each: each[0]):
            counts[seconds := max(1, ceil(left))] += 1
            stem = f"<timeout {counts[seconds]} of a sleep with {seconds} s left, after "
            name = f"{stem}{len(self._replay_log.repeated)} waits>"
            if any(each.startswith(stem if is_repeating else name) for _, each in self._history.records):
                self._ended_sleeps[seconds] += 1
                has_ended = True
                end()
            elif counts[seconds] <= EQUAL_SLEEPS_MAX:
                waits["event", name] = time.time() + left
        if not has_ended:
            self.waits.update(waits)
        return has_ended

    def refuse(self, wait: str, expiry: Step) -> None:
        error = _refusal(f"at the wait {wait!r}")
        self._attempt.raised.append((error, expiry))  # ``Run.retry`` forgets it.
        self._attempt.refuse(error)

    def poll(self, step: str, seconds: float) -> InvalidRequest | None:
        """Note that *step* ends the try to poll, which restarts a timeout of *seconds*. Return an error once due."""
        key, place = f"polling/{step}", f"around the step {step!r}, which raises Retry"
        if (deadline := self._replay_log.get(key)) is None:
            self._replay_log.put(key, time.time() + seconds)
            self._warn(place)
        elif deadline <= time.time():
            self._replay_log.put(key, None)  # ``Run.retry`` starts it again.
            return _refusal(place)
        return None

    def _warn(self, place: str) -> None:
        message = "%s has a timer that huton cannot follow %s. If that is a timeout, the run fails when it is due: %s"
        self._attempt.logger.warning(message, self._attempt, place, ADVICE)


def _refusal(place: str) -> InvalidRequest:
    return InvalidRequest(f"huton cannot follow the timeout {place}, and it is now due: {ADVICE}")
