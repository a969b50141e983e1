"""``Frontier``: how far a run has come within a block of ``Context.timeout``.

The journal lists every call in the block. A replay is *behind* until it has repeated those that have ended, and an
unlisted call that it makes until then was *added* by a deployment. If the block expired there, the workflow would
forget outcomes that it has seen. So an added step runs regardless of the deadline. An added wait or polling step could
last forever, so the run stops if the block expires during it, before a wait that has ended.

A deployment can also remove calls. The replay stops expecting them once it has passed the place where the run had
stopped, unless an added call is holding up another branch.
"""

from __future__ import annotations

from typing import Final

from huton.tasks.history import History
from huton.tasks.journal import Journal
from huton.tasks.retries import requested_retry
from huton.tasks.unwinding import Suspended

__all__ = ["Frontier"]

BEGUN: Final = "begun"
ENDED: Final = "ended"
POLLING: Final = "polling"  # An added step that has asked for another try.


class Frontier:
    """The frontier of *block* in one replay. A call is "KIND/NAME" for a step, and ``Ending.key`` for a wait."""

    def __init__(self, block: str, history: History, journal: Journal) -> None:
        self._key: Final = f"frontier/{block}"
        self._journal: Final = journal
        self._earlier: Final[dict[str, str]] = {}
        while entry := journal.get(f"{self._key}/{len(self._earlier)}"):
            self._earlier[entry[0]] = entry[1]
        self._numbers: Final = {call: number for number, call in enumerate(self._earlier)}
        begun = [call for call, state in self._earlier.items() if state == BEGUN]
        saved = [call for call in begun if call.partition("/")[::2] in history.records]
        self._unrecorded: Final = dict.fromkeys(saved, ENDED)  # A step is saved before the journal learns of its end.
        self._earlier.update(self._unrecorded)
        self._ahead: Final = {call: None for call, state in self._earlier.items() if state == ENDED}
        self._latest: Final = {journal.get(f"{self._key}/last"), *saved} - {None}  # Those of them that ended last.
        self._added: Final[set[str]] = set()  # Only while they are in progress.
        self._last: str | None = None

    def has_passed(self, step: str) -> bool:
        """Return whether an earlier replay has gone beyond the place of the new *step*."""
        return bool(self._ahead) and step not in self._earlier

    def held_up_wait(self) -> str | None:
        """Return a wait that has ended before, if an added call keeps this replay from reaching it."""
        waits = (call for call in self._ahead if call.startswith("wait/") and call not in self._unrecorded)
        return next(waits, None) if self._added else None

    def begin(self, call: str) -> None:
        if self._ahead and self._earlier.get(call) in (None, POLLING):
            self._added.add(call)
        self._record(call, ENDED if self._earlier.get(call) == ENDED else BEGUN)

    def end(self, call: str, error: BaseException | None) -> None:
        is_polling = error is not None and (retry := requested_retry(error)) is not None and not retry.use_try
        is_at_frontier = self._earlier.get(call) == BEGUN or self._latest == {call}
        self._ahead.pop(call, None)
        self._latest.discard(call)
        if is_polling or isinstance(error, Suspended):
            if self.held_up_wait() is None:
                self._ahead.clear()
            elif is_polling and call in self._added:
                self._put(call, POLLING)
        else:
            self._added.discard(call)
            if is_at_frontier and not self._added:
                self._ahead.clear()
        has_ended = not isinstance(error, Exception | Suspended)  # A failed step gets another try.
        self._last = call if has_ended else self._last
        self._record(call, ENDED if has_ended else BEGUN)

    def _record(self, call: str, state: str) -> None:
        """Update the journal once the replay has caught up. Until then, the next one must find the same calls added."""
        self._unrecorded[call] = state
        if not self._ahead:
            for each, its_state in self._unrecorded.copy().items():
                self._put(each, its_state)
                self._unrecorded.pop(each, None)
            self._journal.put(f"{self._key}/last", self._last)

    def _put(self, call: str, state: str) -> None:
        self._journal.put(f"{self._key}/{self._numbers.setdefault(call, len(self._numbers))}", [call, state])
