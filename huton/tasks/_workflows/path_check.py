"""``PathCheck``: a replay begins no new step, and does not return, before it has reached all saved steps.

A replay that breaks this rule may have taken another path. The rule needs no knowledge of the cause, which can be a
deployment, a native timeout, or a value that the workflow has computed outside its steps.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from huton._runtime.runs.records import WARNING_KEY, StepKind
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import RESTART_KEY, ReplayLog
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.enqueues import Enqueues
from huton.tasks._workflows.history import History
from huton.tasks.errors import ReplayMismatch

EFFECTS: Final[tuple[StepKind, ...]] = ("step", "transact", "start")


class PathCheck:
    """The check of one replay. *used* has the names of the steps that the workflow has reached so far."""

    def __init__(
        self, attempt: Attempt, history: History, replay_log: ReplayLog, used: Collection[str], enqueues: Enqueues
    ) -> None:
        self._attempt: Final = attempt
        self._history: Final = history
        self._replay_log: Final = replay_log
        self._used: Final = used
        self._enqueues: Final = enqueues
        self._is_done = not history.records or (not attempt.is_strict and replay_log.get(WARNING_KEY) is not None)
        if replay_log.get(RESTART_KEY) == 0:
            replay_log.put(RESTART_KEY, history.revision)

    def excuse(self, enqueue: str) -> None:
        """Let later replays skip the call *enqueue*. It reacts to a failed step, which may succeed in the next try."""
        self._replay_log.put(f"optional/{enqueue}", True)

    def skipped(self, new_step: str | None) -> str | None:
        """Return the oldest saved step that the replay has not reached, as it is about to begin *new_step*."""
        if self._is_done:
            return None
        since, repeated, used = self._replay_log.get(RESTART_KEY) or 0, set(self._enqueues.repeated), self._used
        unreached = [
            (created, kind, name)
            for (kind, name), (created, _) in self._history.records.items()
            # A saved step with the name of the new one belongs to another method.
            if (name not in used or name == new_step) and kind in EFFECTS and name not in repeated and created > since
        ]
        for _, kind, name in sorted(unreached):
            found = self._history.find(kind, name)
            if found is not None and found[1].error is None and not self._replay_log.get(f"optional/{name}"):
                return name
        self._is_done = True
        return None

    def check(self, new_step: str | None) -> bool:
        """Before *new_step* or the workflow's end, stop a strict run that has skipped a step, or else warn.

        Returns:
            Whether the replay log has a new warning.
        """
        if (skipped := self.skipped(new_step)) is None:
            return False
        action = "return" if new_step is None else f"begin the step {new_step!r}"
        if self._attempt.is_strict:
            advice = "Restore the earlier code, or cancel the run. To let it continue on this path, drop strict=True"
            self._attempt.refuse(
                ReplayMismatch(f"the replay would {action} without reaching the saved step {skipped!r}. {advice}")
            )
            raise Suspended
        warning = f"a replay went on to {action} without reaching the saved step {skipped!r}"
        message = "%s may have changed its path: %s. To stop such runs, declare the workflow with strict=True"
        self._attempt.logger.warning(message, self._attempt, warning)
        self._replay_log.put(WARNING_KEY, warning)
        self._is_done = True
        return True
