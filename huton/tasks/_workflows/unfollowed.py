"""Refuse the native timeouts that the module ``timeouts`` cannot keep running, such as one in an async generator.

They show as a timer of the event loop, or as trio's effective deadline, that no followed timeout explains. The worker
warns at once. It fails the run only when such a timeout is due, so a run whose waits end in time still succeeds.
"""

from __future__ import annotations

import time
from typing import Final

from huton._runtime.runs.records import Step, StepKind
from huton.errors import InvalidRequest
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._workflows.history import History

ADVICE: Final = "use context.timeout(name, duration)"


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

    def expiry(self, wait: str, number: int, seconds: float) -> Step | None:
        """Return the expiry of the timeout *number* at *wait*. If there is none, add a timer for *seconds*."""
        name = f"<timeout {number} around '{wait}'>"
        if (found := self._history.find("event", name)) is not None:
            return found[1]
        if not self.waits:
            self._warn(f"at the wait {wait!r}")
        self.waits["event", name] = time.time() + seconds
        return None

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
