"""``TimeoutSnapshot``: the native timeouts of a workflow at rest, and how to recognize them in changed code."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import starmap
from typing import Final

import attrs

WAITS_MAX: Final = 10

TOLERANCE_S: Final = 1.0
"""Two replays can find the same timeout with durations that differ by this much."""


@attrs.frozen
class TimeoutSnapshot:
    """An entry of the replay log.

    Attributes:
        counts: the number of running timeouts, by the name of their function.
        timeouts: by the name of each timeout that was new, its position among all, its function, and its position
            within that.
        waits: the keys of the last ``WAITS_MAX`` waits that were in progress.
        later_wait: the latest wait during which all these timeouts were still running.
        branches: by the name of each new timeout in a subtask, its place; see ``places_in_branches``.
        durations: by the name of each other new timeout, the seconds that it had left.
    """

    counts: dict[str, int]
    timeouts: dict[str, tuple[int, str, int]]
    waits: list[str]
    later_wait: str | None = None
    branches: dict[str, Sequence[str | int]] = attrs.Factory(dict)
    durations: dict[str, float] = attrs.Factory(dict)

    @property
    def landmarks(self) -> list[str]:
        """The waits that show that a replay has come to the place of this snapshot."""
        return [each for each in (*self.waits[-1:], self.later_wait) if each is not None]

    def is_reached(self, waits: Collection[str]) -> bool:
        """Return whether a replay with these *waits* in progress has come this far. It may have lost a branch."""
        is_subset = bool(waits) and all(each in self.waits for each in waits)
        return not self.waits or is_subset or any(each in waits for each in self.landmarks)

    def match(self, functions: Sequence[str], branches: Sequence[str | None]) -> dict[int, str]:
        """Return the stored names by position, for running timeouts in these *functions* and *branches*.

        A branch that has the same wait and as many timeouts as before keeps their names, wherever it has moved.
        """
        names = {tuple(place): name for name, place in self.branches.items()}
        places = places_in_branches(branches).items()
        found = {names[tuple(place)]: position for position, place in places if tuple(place) in names}
        others = {position: name for position, name in self._match_functions(functions).items() if name not in found}
        return others | {position: name for name, position in found.items()}

    def reorder(self, matches: dict[int, str], waits: Sequence[str], durations: Mapping[int, float]) -> dict[int, str]:
        """Correct *matches* if the *waits* have changed places, and so have the *durations* at these positions.

        An application's own asyncio loop does not tell which task has started another, so the timeout of
        ``asyncio.wait`` has no branch there.
        """
        if waits[-WAITS_MAX:] == self.waits:
            return matches

        def fits(position: int, name: str) -> bool:
            return abs(durations[position] - self.durations[name]) <= TOLERANCE_S

        known = {position: name for position, name in matches.items() if position in durations}
        misfits = {at: name for at, name in known.items() if name in self.durations and not fits(at, name)}
        positions = sorted(misfits, key=durations.__getitem__)
        moved = dict(zip(positions, sorted(misfits.values(), key=self.durations.__getitem__), strict=True))
        return matches | moved if all(starmap(fits, moved.items())) else matches

    def _match_functions(self, functions: Sequence[str]) -> dict[int, str]:
        """Like ``match``, without regard to branches.

        A function that has as many timeouts as before keeps their names. If only the total is the same, functions
        were renamed, split or merged, and the positions decide. Any other timeout could be a new one.
        """
        counts = Counter(functions)
        if counts != self.counts and len(functions) == sum(self.counts.values()):
            return {position: name for name, (position, _, _) in self.timeouts.items()}
        positions: dict[str, list[int]] = {}
        for position, function in enumerate(functions):
            positions.setdefault(function, []).append(position)
        return {
            positions[function][index]: name
            for name, (_, function, index) in self.timeouts.items()
            if counts[function] == self.counts[function]
        }


def places_in_branches(branches: Sequence[str | None]) -> dict[int, Sequence[str | int]]:
    """Return, by position, the branch of each timeout that has one, its number there, and the total there."""
    totals, numbers = Counter(branches), Counter[str]()
    places: dict[int, Sequence[str | int]] = {}
    for position, branch in enumerate(branches):
        if branch is not None:
            numbers[branch] += 1
            places[position] = [branch, numbers[branch], totals[branch]]
    return places
