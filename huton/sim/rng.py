"""Keyed random numbers: every draw has its own key, so removing one draw does not change any other.

With an ordinary random stream, removing one message from a run would change every later number. Here each number is
derived from a key that names the decision, such as the delay of the 17th message from n1 to n2. A run can therefore be
shrunk, or a fault disabled, without changing the other random decisions.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from struct import Struct
from typing import Final

UINT64_RANGE: Final = 1 << 64
"""The exclusive upper bound of ``KeyedRandom.bits``."""

UINT32_RANGE: Final = 1 << 32
"""The exclusive upper bound of each value from ``KeyedRandom.numbers``."""

_SIXTEEN_UINT32: Final = Struct(">16I")


class KeyedRandom:
    """Random numbers by key; the same seed and key give the same number on every machine.

    Args:
        seed: any integer.
    """

    def __init__(self, seed: int) -> None:
        self.reseed(seed)

    def reseed(self, seed: int) -> None:
        """Switch to a new seed. Functions that ``series`` has already returned keep the old seed."""
        self._hash = blake2b(b"%d\0" % seed, digest_size=8)
        self._wide_hash = blake2b(b"%d\0" % seed, digest_size=64)

    def bits(self, *key: str | int) -> int:
        """Return 64 random bits for *key*."""
        digest = self._hash.copy()
        digest.update("\0".join(map(str, key)).encode())
        return int.from_bytes(digest.digest(), "big")

    def numbers(self, *key: str | int) -> tuple[int, ...]:
        """Return 16 random 32-bit numbers for *key*, at the cost of one hash."""
        digest = self._wide_hash.copy()
        digest.update("\0".join(map(str, key)).encode())
        return _SIXTEEN_UINT32.unpack(digest.digest())

    def series(self, *key: str | int) -> Callable[[int], tuple[int, ...]]:
        """Return a fast function that maps *number* to ``numbers(*key, number)``."""
        prefix_hash = self._wide_hash.copy()
        prefix_hash.update("\0".join(map(str, key)).encode())

        def numbers(number: int) -> tuple[int, ...]:
            digest = prefix_hash.copy()
            digest.update(b"\0%d" % number)
            return _SIXTEEN_UINT32.unpack(digest.digest())

        return numbers

    def fraction(self, *key: str | int) -> float:
        """Return a float in the range [0, 1)."""
        return self.bits(*key) / UINT64_RANGE

    def chance(self, probability: float, *key: str | int) -> bool:
        """Return True with the given *probability*, and False otherwise."""
        return self.bits(*key) < probability * UINT64_RANGE

    def between(self, low: int, high: int, *key: str | int) -> int:
        """Return an integer from *low* to *high*, inclusive."""
        return low + self.bits(*key) * (high - low + 1) // UINT64_RANGE

    def choice[T](self, options: Sequence[T], *key: str | int) -> T:
        """Return a random item of *options*."""
        return options[self.bits(*key) * len(options) // UINT64_RANGE]

    def shuffled[T](self, items: Sequence[T], *key: str | int) -> list[T]:
        """Return *items* in a random order."""
        order = sorted(range(len(items)), key=lambda position: (self.bits(*key, position), position))
        return [items[position] for position in order]
