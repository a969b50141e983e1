"""``ReplayPosition``: how far a replay has come in a block of ``Context.timeout``, compared with earlier replays.

The position decides whether the block's deadline applies to a call. For example, a deployment adds the step "audit"::

    with context.timeout("checkout", 60):
        context.step("audit", audit)      # new
        context.step("charge", charge)    # has ended
        context.event("paid")             # the run is suspended here

No event comes, and the run resumes after the deadline. If the block expired at "audit", the workflow would forget that
it has charged. So the replay log lists each call in the block, and a replay is *behind* until it has repeated those
that have ended. An unlisted call that it makes until then was *added*, and an added step runs regardless of the
deadline. Here, "audit" runs, "charge" returns its saved result, and the block expires at "paid".

Other changes follow these rules:

- An added wait or polling step could last forever, so the deadline applies to it. If the block expires there, ahead
  of a wait that has already ended, the run stops.
- If a deployment removes "charge", the replay stops expecting it after "paid", where the run had stopped, unless an
  added call is holding up another branch.
- A branch that has passed its own stopping place makes ordinary new calls, even while other branches are behind.
- The list also has the errors that the workflow has caught. If ``Run.retry`` forgets one, the workflow takes another
  path, so the list is cut there.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Final

from huton._runtime.runs.records import Step, refusal_name
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.retries import requested_retry
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.history import History

BEGUN: Final = "begun"
ENDED: Final = "ended"
POLLING: Final = "polling"  # An added step that has asked for another try.
CANCELLED: Final = "cancelled"  # It has ended, but can still return if a failed try was the reason.
CAUGHT: Final = "caught"

_passed: Final[ContextVar[frozenset[ReplayPosition]]] = ContextVar("passed", default=frozenset())
"""The positions that the calling branch has passed while the replay was behind."""


class ReplayPosition:
    """How far one replay has come in *block*. A call is "KIND/NAME" for a step, and ``RecordedOutcome.key`` for a wait.

    *raised* is ``Attempt.raised``.
    """

    def __init__(
        self, block: str, history: History, replay_log: ReplayLog, raised: Sequence[tuple[object, Step]]
    ) -> None:
        self._key: Final = f"frontier/{block}"
        self._replay_log: Final = replay_log
        self._raised: Final = raised
        self._raised_before = len(raised)
        self._ended_calls = 0  # Since the latest call began.
        self._errors: Final[dict[str, Step]] = {}
        self._earlier: Final[dict[str, str]] = {}
        while entry := replay_log.get(f"{self._key}/{len(self._earlier)}"):
            self._earlier[entry[0]] = entry[1]
        replay_log.truncate(self._key, len(self._earlier))
        self._numbers: Final = {call: number for number, call in enumerate(self._earlier)}
        begun = [call for call, state in self._earlier.items() if state == BEGUN]
        saved = [call for call in begun if _record_of(call, history) is not None]
        self._stops: Final = {call for call, state in self._earlier.items() if state in (BEGUN, CANCELLED)}
        self._history: Final = history
        self._unrecorded: Final = dict.fromkeys(saved, ENDED)  # A step is saved before the log learns of its end.
        self._earlier.update(self._unrecorded)
        self._ahead: Final = {call: None for call, state in self._earlier.items() if state in (ENDED, CANCELLED)}
        self._latest: Final = {replay_log.get(f"{self._key}/last"), *saved} - {None}  # Those of them that ended last.
        self._added: Final[set[str]] = set()  # Only while they are in progress.
        self._reached_stops: Final[set[str]] = set()  # No added step can keep the replay from these any more.
        self._last: str | None = None

    def has_passed(self, step: str) -> bool:
        """Return whether an earlier replay has gone beyond the place of the new *step*."""
        is_behind = not self._ahead.keys() <= self._reached_stops
        return is_behind and step not in self._earlier and self not in _passed.get()

    def held_up_wait(self) -> str | None:
        """Return a wait that has ended before, if an added call keeps this replay from reaching it."""
        waits = (call for call in self._ahead if call.startswith("wait/") and call not in self._unrecorded)
        return next(waits, None) if self._added else None

    def begin(self, call: str) -> None:
        self._list_errors()
        state = self._earlier.get(call, BEGUN)
        if self.has_passed(call) or (self._ahead and state == POLLING):
            self._added.add(call)
        if call in self._stops and not self._has_failed(call):
            self._reached_stops.add(call)
        self._record(call, BEGUN if state == POLLING else state)

    def end(self, call: str, error: BaseException | None) -> None:
        is_polling = error is not None and (retry := requested_retry(error)) is not None and not retry.use_try
        is_at_position = self._earlier.get(call) == BEGUN or self._latest == {call}
        self._ahead.pop(call, None)
        self._latest.discard(call)
        self._ended_calls += 1
        if is_polling or isinstance(error, Suspended):
            if self.held_up_wait() is None:
                self._ahead.clear()
            elif is_polling and call in self._added:
                self._put(call, POLLING)
        else:
            self._added.discard(call)
            if is_at_position and not self._added:
                self._ahead.clear()
        if error is None and self._ahead and call in self._reached_stops:
            _passed.set(_passed.get() | {self})
        has_ended = not isinstance(error, Exception | Suspended)  # A failed step gets another try.
        self._last = call if has_ended else self._last
        self._record(call, ENDED if error is None else CANCELLED if has_ended else BEGUN)

    def _list_errors(self) -> None:
        """List at most one error for each call that has ended, because other blocks raise errors too."""
        for _, step in self._raised[max(self._raised_before, len(self._raised) - self._ended_calls) :]:
            self._errors[error := f"error/{step.kind}/{step.name}"] = step
            self._unrecorded[error] = CAUGHT
        self._raised_before, self._ended_calls = len(self._raised), 0

    def _has_failed(self, call: str) -> bool:
        """Return whether *call* is a step with a saved failure, which means that the workflow has continued."""
        record = _record_of(call, self._history)
        return record is not None and Step.decode(record[1]).error is not None

    def _record(self, call: str, state: str) -> None:
        """Update the log once the replay has caught up. Until then, the next one must find the same calls added."""
        self._unrecorded[call] = state
        if not self._ahead:
            for each, its_state in self._unrecorded.copy().items():
                self._put(each, its_state)
                self._unrecorded.pop(each, None)
            self._replay_log.put(f"{self._key}/last", self._last)

    def _put(self, call: str, state: str) -> None:
        number = self._numbers.setdefault(call, len(self._numbers))
        self._replay_log.put(f"{self._key}/{number}", [call, state], self._errors.get(call))


def _record_of(call: str, history: History) -> tuple[int, bytes] | None:
    kind, _, name = call.partition("/")
    get = history.records.get
    return get((kind, name)) or get(("rejected", name)) or get(("rejected", refusal_name(name)))
