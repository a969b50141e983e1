"""``PathCheck``: a replay begins no new step, and does not return, before it has reached all saved steps.

A replay that breaks this rule may have taken another path. The rule needs no knowledge of the cause, which can be a
deployment, or a value that the workflow has computed outside its steps. Nor does a replay fail
with a saved error that an earlier replay has gone past. Other errors are not checked, because they can be temporary.

A call that the workflow has cancelled is *abandoned*. Its effect may be saved all the same, so the saved steps do not
show that the workflow went on without its result. The replay log lists such calls, and a replay must cancel them again.
``Context.step`` needs no entry, because it saves the cancellation in place of its result.

An error cancels calls too, and the next try may not raise it again. So a failed try drops the entries that its error
may have caused. That excludes the *settled* ones: those of earlier replays, and those whose task has gone on to another
step outside an exception handler. It also excludes all if the error came later; see ``Attempt.is_fresh``.
The next try may begin a dropped call before it reaches the saved cleanup, which had to allow for that call's effect.

``Run.retry`` undoes the failure of a run, so it must be forced if steps were saved in reaction to that failure. Even
a strict replay may then skip them, which only earns a warning.

A numbered loop over a set reaches the same names with other items in each process. So a step is saved with a digest of
its arguments. A changed digest alone is harmless, as after a new literal. It is not if the old one appears elsewhere.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from huton._runtime.runs.records import WARNING_KEY, StepKind, refusal_name
from huton._util.exception_groups import leaves
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import ABANDONED_PREFIX, BEFORE_RETRY, RESTART_KEY, ReplayLog
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.arguments import digests_of
from huton.tasks._workflows.enqueues import KEYED, Enqueues
from huton.tasks._workflows.history import History, Order
from huton.tasks.errors import ReplayMismatch

EFFECTS: Final[tuple[StepKind, ...]] = ("step", "transact", "start")

ADVICE: Final = (
    "If the code has changed, restore it. Otherwise move any changing value into a step, and sort the items of a loop "
    "over a set. To let this run continue on the new path, which can repeat an effect, pass strict=False"
)

CHECKED_KEY: Final = "checked"


class PathCheck:
    """The check of one replay. *used* has the names of the steps that the workflow has reached so far.

    Attributes:
        warning: what this replay has added to the replay log, if anything.
        has_new_step: whether this replay has saved the result of a step.
        may_need_hook: whether an error of ``on_enqueue`` could lead to the saved step that the replay has skipped.
        thread: that of a plain workflow.
        hooks: for a call of ``enqueue`` or ``start``, a function that calls the hooks of ``on_enqueue``.
        digests: those of the arguments of the steps that this replay has reached, by name.
    """

    def __init__(
        self, attempt: Attempt, history: History, replay_log: ReplayLog, used: Collection[str], enqueues: Enqueues
    ) -> None:
        self.warning: str | None = None
        self.has_new_step = self.may_need_hook = False
        self.thread: threading.Thread | None = None
        self.hooks: Final[dict[str | None, Callable[[], object]]] = {}
        self.digests: Final[dict[str, str | None]] = {}
        self._attempt: Final = attempt
        self._history: Final = history
        self._replay_log: Final = replay_log
        self._used: Final = used
        self._enqueues: Final = enqueues
        if replay_log.get(WARNING_KEY) is not None and not replay_log.get(CHECKED_KEY):
            attempt.is_strict = False  # The run has left its saved steps already, so it could never finish.
        self._is_done = not history.records or (not attempt.is_strict and replay_log.get(WARNING_KEY) is not None)
        if replay_log.get(RESTART_KEY) == 0:
            replay_log.put(RESTART_KEY, history.revision)
        self._abandoned: Final[dict[str, None]] = {}  # By earlier replays, or listed by this one.
        while (name := replay_log.get(f"{ABANDONED_PREFIX}/{len(self._abandoned)}")) is not None:
            self._abandoned[name] = None
        replay_log.settled_calls = len(self._abandoned)
        self._cancelled: Final[list[str]] = []  # Those that ``list_abandoned`` has yet to list.
        self._lengths: Final[dict[object, int]] = {}  # The list's length up to the last call of each cancelled task.
        self._dropped: Final[set[str]] = set()  # Saved calls that only this replay has cancelled.
        self._displaced: Final[dict[str, str]] = {}  # By its saved digest, each step that now has another one.
        self._arrived: Final[dict[str, str]] = {}  # By its current digest, each step that was not saved with that.
        self._outer_error: Final = sys.exception()
        self._after_errors: Final[dict[str, tuple[int, BaseException | None]]] = {}
        attempt.reactions = []

    def check_thread(self, name: str) -> None:
        """Stop a strict, plain workflow that begins the step *name* in another thread."""
        if self._attempt.is_strict and self.thread is not None and self.thread is not threading.current_thread():
            risk = "a replay cannot repeat the order of its steps"
            problem = f"the workflow calls {name!r} from another thread, so {risk}"
            self._attempt.refuse(ReplayMismatch(f"{problem}. Use an async workflow or children, or pass strict=False"))
            raise Suspended

    def check_arguments(
        self,
        kind: StepKind,
        name: str,
        target: object,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        *,
        key: Callable[[str], str],
    ) -> None:
        """``report`` if the step *name* calls *target* with the arguments of another one. *key* is ``Context.key``."""
        digests = digests_of(self._attempt.id, name, target, args, kwargs, key=key)
        self.digests[name], found = " ".join(digests) or None, self._history.find(kind, name)
        if not digests or (found is not None and found[1].digest in (None, self.digests[name])):
            return
        saved = [] if found is None else (found[1].digest or "").split()
        self._arrived.update(dict.fromkeys({*digests} - {*saved}, name))
        self._displaced.update(dict.fromkeys({*saved} - {*digests}, name))
        for each in (*digests, *saved):
            if (new := self._arrived.get(each)) and (old := self._displaced.get(each)):
                self.report(f"give the step {new!r} the arguments of the saved step {old!r}")

    def begin(self, name: str) -> None:
        """Note the errors that precede the new or saved step *name*, which may be a reaction to one of them."""
        if self._attempt.raised or sys.exception() is not None:
            self._after_errors[name] = len(self._attempt.raised), sys.exception()

    def _reactions_to(self, error: Exception) -> list[str]:
        """Return the steps that have begun after the failure that *error* reports, and have not failed themselves."""
        raised, causes = self._attempt.raised, self._attempt.causes(error)
        repeated = [*causes, *self._attempt.failures]  # A retry also repeats a failure that is not saved.
        first = next((number for number, (_, step) in enumerate(raised) if step in repeated), len(raised))
        own = [] if causes else [each for it in (error, *leaves(error)) for each in (it, it.__cause__, it.__context__)]
        known = {id(each) for each in (None, self._outer_error, *(each for each, _ in raised))}
        own_ids, failed = set(map(id, own)) - known, {step.name for _, step in raised if step.kind != "result"}
        after = [name for name, (count, it) in self._after_errors.items() if count > first or id(it) in own_ids]
        return [name for name in after if name not in failed and refusal_name(name) not in failed]

    @contextmanager
    def calling(self, kind: StepKind, name: str) -> Iterator[None]:
        """Surround the call *name*, and note if the workflow cancels it."""
        before = self._replay_log.latest
        try:
            yield
        except asyncio.CancelledError:
            if not self._attempt.is_over and name not in self._abandoned:
                has_cause = (latest := self._replay_log.latest) is not before and latest and latest.name != name
                if (kind, name) in self._history.records and not has_cause:
                    self._dropped.add(name)
                else:
                    self._cancelled.append(name)
                    self._lengths[asyncio.current_task()] = len(self._abandoned) + len(self._cancelled)
            raise

    def list_abandoned(self) -> None:
        """Add the cancelled calls to the replay log, because the workflow carries on without them."""
        for name in self._cancelled:
            self._replay_log.put(f"{ABANDONED_PREFIX}/{len(self._abandoned)}", name)
            self._abandoned[name] = None
        self._cancelled.clear()

    def settle(self) -> None:
        """Note that the current task begins a step. Unless that is cleanup, no error has cancelled its calls."""
        if self._lengths and sys.exception() is None:
            length = self._lengths.pop(asyncio.current_task(), 0)
            self._replay_log.settled_calls = max(self._replay_log.settled_calls, length)

    def check_abandoned(self, name: str) -> None:
        if name in self._abandoned:
            self.report(f"finish the call {name!r}, which the workflow had cancelled")

    def excuse(self, enqueue: str) -> None:
        """Let later replays skip the call *enqueue*. It reacts to a failed step, which may succeed in the next try."""
        self._replay_log.put(f"optional/{enqueue}", True)
        self._replay_log.put(f"reaction/{enqueue}", True, self._attempt.failures[-1])

    def skipped(self, new_step: str | None, after: Order | None = None) -> str | None:
        """Return the oldest saved step that the replay has not reached, as it is about to begin *new_step*.

        Args:
            after: if given, only the steps that ended later count.
        """
        if self._is_done or (new_step is not None and self._replay_log.get(f"resumable/{new_step}")):
            return None
        since = self._replay_log.get(RESTART_KEY) or 0
        # A saved step with the name of the new one belongs to another method.
        reached = {*self._used, *self._enqueues.repeated} - {*self._dropped, new_step}
        unreached = [
            (created, kind, name)
            for (kind, name), (created, _) in self._history.records.items()
            if name not in reached and kind in EFFECTS and created > since
        ]
        for _, kind, name in sorted(unreached):
            found = self._history.find(kind, name)
            if found is None or (after is not None and found[0] < after):
                continue
            if found[1].error is None and self._replay_log.get(f"optional/{name}") in (None, KEYED):
                return name
        self._is_done = True
        return None

    def check(self, new_step: str | None) -> None:
        """Before *new_step* or the workflow's end, ``report`` a saved step that the replay has skipped."""
        if (skipped := self.skipped(new_step)) is not None:
            self.may_need_hook = new_step in self.hooks and not self._attempt.is_guarded
            if self.may_need_hook and self._attempt.new_steps is None:
                self.hooks[new_step]()  # Version 0.8.0 does not save their error, which may have led to that step.
            action = "return" if new_step is None else f"begin the step {new_step!r}"
            self.report(f"{action} without reaching the saved step {skipped!r}")

    def check_failure(self, error: Exception) -> None:
        """If the workflow's *error* is a saved outcome, ``report`` a later saved step that the replay has skipped."""
        attempt = self._attempt
        if attempt.waits or attempt.is_lost or attempt.is_timed_out:
            return
        attempt.reactions = self._reactions_to(error)
        saved = (self._history.find(each.kind, each.name) for each in attempt.causes(error, depth=0))
        orders = [order for order, _ in filter(None, saved)]
        if orders and (skipped := self.skipped(None, after=min(orders))) is not None:
            self.report(f"fail with {type(error).__name__} without reaching the saved step {skipped!r}")

    def check_retry(self, *, has_returned: bool) -> None:
        """At the end of a replay, warn of a step from before ``Run.retry`` that it has skipped.

        Unless the workflow *has_returned* or has saved a new step, it may still fail again, and reach that step.
        """
        attempt, replay_log = self._attempt, self._replay_log
        if not (has_returned or self.has_new_step) or attempt.refusal or attempt.is_lost or attempt.is_timed_out:
            return
        since, reached = replay_log.get(RESTART_KEY) or 0, {*self._used, *self._enqueues.repeated}
        for (kind, name), (created, _) in self._history.records.items():
            if name in reached or kind not in EFFECTS:
                continue
            is_before_retry = created <= since or replay_log.get(f"optional/{name}") == BEFORE_RETRY
            if is_before_retry and (found := self._history.find(kind, name)) and found[1].error is None:
                self._warn(f"skip the saved step {name!r} after a retry", "Check whether its effect must be undone")
                return

    def report(self, action: str) -> None:
        """Stop a strict run whose replay is about to take *action*. Warn of any other run, but only once."""
        if self._attempt.is_strict:
            self._attempt.refuse(ReplayMismatch(f"the replay would {action}. {ADVICE}"))
            raise Suspended
        self._warn(action, "To stop such runs, drop strict=False")
        self._is_done = True

    def _warn(self, action: str, advice: str) -> None:
        if self._replay_log.get(WARNING_KEY) is None:
            self.warning = f"a replay went on to {action}"
            self._attempt.logger.warning("%s may have changed its path: %s. %s", self._attempt, self.warning, advice)
            self._replay_log.put(WARNING_KEY, self.warning)
            self._replay_log.put(CHECKED_KEY, self._attempt.is_strict)
