"""``Frontier``: how far a run has come within a block of ``Context.timeout``.

An overdue block interrupts its next new step. But a deployment can add a step before calls that have ended already. If
the block expired there, the workflow would forget their outcomes, so such a step runs regardless of the deadline.
"""

from __future__ import annotations

from collections import deque
from itertools import chain, islice
from typing import Final

from huton.tasks.history import History
from huton.tasks.journal import Journal
from huton.tasks.retries import requested_retry
from huton.tasks.unwinding import Suspended

__all__ = ["CALLS_MAX", "Frontier"]

CALLS_MAX: Final = 10
"""How many calls an entry of the journal lists."""


class Frontier:
    """The frontier of *block* in one replay. A call is "KIND/NAME" for a step, and ``Ending.key`` for a wait."""

    def __init__(self, block: str, history: History, journal: Journal) -> None:
        self._key: Final = f"frontier/{block}"
        self._journal: Final = journal
        self._steps: Final[dict[str, None]] = {}  # The unfinished ones, like the waits.
        self._waits: Final[dict[str, None]] = {}
        self._failed: Final[deque[str]] = deque()  # Those of the steps that have raised an error.
        self._last: str | None = None
        unfinished, last = journal.get(self._key) or ([], None)
        saved = {call for call in unfinished if call.partition("/")[::2] in history.records}
        self._pending: Final = {*unfinished} - saved  # The calls at which earlier replays have stopped.
        self._ahead: Final = {last, *saved} - {None}  # Calls that they have finished, unlike this one so far.

    def has_passed(self, step: str) -> bool:
        """Return whether an earlier replay has gone beyond the place of the new *step*."""
        return bool(self._ahead) and step not in self._pending

    def begin(self, call: str) -> None:
        (self._waits if call.startswith("wait/") else self._steps)[call] = None
        while self._failed and len(self._steps) > CALLS_MAX:  # The workflow has continued after those.
            self._steps.pop(self._failed.popleft(), None)
        self._record()

    def end(self, call: str, error: BaseException | None) -> None:
        is_suspended = isinstance(error, Suspended)
        self._ahead.discard(call)
        if call in self._pending or is_suspended or (error and (retry := requested_retry(error)) and not retry.use_try):
            self._ahead.clear()  # A deployment must have removed them.
        if error is None or (call in self._waits and not is_suspended):
            self._steps.pop(call, None)
            self._waits.pop(call, None)
            self._last = call
        elif not is_suspended:
            self._failed.append(call)
        self._record()

    def _record(self) -> None:
        if not self._ahead and len(self._steps) <= CALLS_MAX:  # An unlisted step would count as an added one.
            self._journal.put(self._key, [list(islice(chain(self._steps, self._waits), CALLS_MAX)), self._last])
