"""A deterministic random number generator for the shrinker's searches."""

from __future__ import annotations

from collections.abc import Sequence

from huton.sim.rng import KeyedRandom
from huton.sim.shrink.oracle import SMALL_COUNT_MAX


class ShrinkRandom:
    """Sequential random draws from a fixed seed, so that shrinking is reproducible."""

    def __init__(self, seed: int) -> None:
        self._rng = KeyedRandom(seed)
        self._count = 0

    def fraction(self) -> float:
        self._count += 1
        return self._rng.fraction(self._count)

    def below(self, end: int) -> int:
        return int(self.fraction() * end)

    def chance(self, probability: float) -> bool:
        return self.fraction() < probability

    def choice[T](self, options: Sequence[T]) -> T:
        return options[self.below(len(options))]

    def drop_some[T](self, items: Sequence[T]) -> tuple[T, ...]:
        """Return *items* with some removed at random: a prefix, a contiguous range or a scattered subset.

        The number of removed items ranges from one to nearly all.
        """
        count = min(len(items), 1 + int(self.fraction() ** 2 * len(items)))
        if len(items) > 2 * SMALL_COUNT_MAX and self.below(2):
            # Keep very few items, since short runs are cheap to try.
            count = len(items) - int(len(items) ** self.fraction())
        strategy = self.below(3)
        first = self.below(len(items) - count + 1) if strategy else 0
        positions = range(len(items))
        dropped = set(
            self._rng.shuffled(positions, self._count)[:count] if strategy == 2 else positions[first : first + count]
        )
        return tuple([item for position, item in enumerate(items) if position not in dropped])

    def sample[T](self, items: Sequence[T], count: int, *, late_bias: int = 1) -> list[T]:
        """Return *count* randomly chosen *items*, in their original order.

        A higher *late_bias* favours items near the end.
        """
        positions = list(range(len(items)))
        taken = [
            positions.pop(-1 - int(self.fraction() ** late_bias * len(positions)))
            for _ in range(min(count, len(items)))
        ]
        return [items[position] for position in sorted(taken)]
