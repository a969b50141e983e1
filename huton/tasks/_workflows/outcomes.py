"""``RecordedOutcome``: check that a wait ends as it did in earlier replays, and otherwise stop the run."""

from __future__ import annotations

from typing import Final, NoReturn

from huton._runtime.runs.records import TIMEOUT_NAME, Step, is_timeout
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import INTERRUPTED, INTERRUPTIONS, ReplayLog
from huton.tasks._calls.unwinding import Suspended
from huton.tasks.errors import ReplayMismatch

ADVICE: Final = (
    "Restore the earlier code to resume the run, or cancel it. "
    "A block of context.timeout survives other edits as long as it keeps its name. "
    "If the code is unchanged, look for a value that changes between replays, and compute it in a step"
)


def mismatch(difference: str) -> ReplayMismatch:
    return ReplayMismatch(f"{difference}. {ADVICE}")


class RecordedOutcome:
    """The end of the call *number* of the context's *method* with *name*.

    Attributes:
        was_interrupted: whether a timeout or a cancellation has ended it before, so that it must return nothing.
        is_interrupted: whether that has happened in this replay.
    """

    def __init__(self, attempt: Attempt, replay_log: ReplayLog, method: str, name: str, number: int) -> None:
        self.key: Final = f"wait/{method}/{name}/{number}"
        self.name: Final = name
        self.number: Final = number
        self.is_interrupted = False
        self._attempt: Final = attempt
        self._replay_log: Final = replay_log
        self._earlier: str | None = replay_log.get(self.key)
        self.was_interrupted = self._earlier in INTERRUPTIONS

    @property
    def has_native_cause(self) -> bool:
        """Whether a timeout of asyncio or trio has interrupted it, in version 0.8 or earlier."""
        return self.was_interrupted and TIMEOUT_NAME.fullmatch(self._replay_log.cause(self.key)) is not None

    def forget(self) -> None:
        """Let the wait end in any way in this replay. The entry stays, so that version 0.8 can still replay the run."""
        self._earlier, self.was_interrupted = None, False

    def expect(self, step: Step | None) -> None:
        """Stop unless the wait may end with the saved *step*, or without one, may continue."""
        if self._earlier is not None and self._earlier != (step and _describe(step)):
            self._stop("continue" if step is None else f"end with {_describe(step)}")

    def returned(self, step: Step, *, has_rivals: bool) -> None:
        """Note that the wait has ended with *step*, if it *has_rivals*: saved outcomes that could take its place."""
        self._replay_log.repeated.add(self.key)
        if has_rivals and not TIMEOUT_NAME.fullmatch(step.name):
            self._replay_log.put(self.key, _describe(step), step)

    def interrupted(self) -> None:
        """Note that the workflow has stopped waiting, in reaction to the latest outcome."""
        cause, self.is_interrupted = self._replay_log.latest, True
        self._replay_log.repeated.add(self.key)
        if self._earlier is None:
            self._replay_log.put(self.key, INTERRUPTED, cause)
        elif not self.was_interrupted:
            self._stop("be interrupted")
        elif cause is not None and cause.name != (earlier := self._replay_log.cause(self.key)):
            is_other_block = is_timeout(cause.name) and is_timeout(earlier) and not self.has_native_cause
            if is_other_block:
                self._stop(f"be interrupted by {cause.name}")

    def mismatch(self, now: str = "continue") -> ReplayMismatch:
        before = f"ended with {self._earlier}"
        if self.was_interrupted:
            cause = self._replay_log.cause(self.key)
            before = f"was interrupted by {cause}" if is_timeout(cause) else "was cancelled"
        return mismatch(f"the wait {self.name!r} {before}, but would now {now}")

    def _stop(self, now: str) -> NoReturn:
        self._attempt.refuse(self.mismatch(now))
        raise Suspended from None


def _describe(step: Step) -> str:
    return f"the {step.kind} '{step.name}'"
