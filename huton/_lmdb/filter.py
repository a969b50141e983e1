"""A Bloom filter of the stored keys, which confirms most misses without reading a page."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from zlib import crc32

FILTER_BYTES_PER_KEY: Final = 4
FILTER_BYTES_MIN: Final = 1 << 20
FILTER_BYTES_MAX: Final = 32 << 20
"""The bounds for the size of a filter. A crowded filter only makes more misses read pages."""


class KeyFilter:
    """One bit for each key that a scrub has verified or a checkpoint has written.

    A bit cannot be cleared when its key is deleted, so each scrub builds a new filter.

    Attributes:
        scrub_count: the number of scrubs that have begun. If it changes between a checkpoint's ``add`` and its commit,
            the scrub's thread may have missed the key, and the checkpoint must add it again.
    """

    def __init__(self) -> None:
        self.scrub_count = 0
        self._bits = bytearray(b"\xff")  # Any key may exist until the first scrub is complete.
        self._next_bits = bytearray(1)
        self._next_start: bytes | None = None

    def may_contain(self, key: bytes) -> int:
        """Return 0 if the state certainly lacks *key*."""
        bits, code = self._bits, crc32(key)
        return bits[(code >> 3) % len(bits)] >> (code & 7) & 1

    def add(self, key: bytes) -> None:
        """Note that the state has *key*, or is about to."""
        code = crc32(key)
        position, bit, bits, next_bits = code >> 3, 1 << (code & 7), self._bits, self._next_bits
        bits[position % len(bits)] |= bit
        next_bits[position % len(next_bits)] |= bit

    def begin_scrub(self, key_count: int) -> None:
        """Start a new filter, for a state with *key_count* keys."""
        self._next_bits = bytearray(min(max(FILTER_BYTES_PER_KEY * key_count, FILTER_BYTES_MIN), FILTER_BYTES_MAX))
        self._next_start = b""
        self.scrub_count += 1

    def finish_step(self, start: bytes, stop: bytes | None, keys: Iterable[bytes]) -> None:
        """Add the *keys* that the scrub has found from *start* to *stop*. Use the new filter once it is complete."""
        if start == self._next_start:
            for key in keys:
                self.add(key)
            self._next_start = stop
            if stop is None:
                self._bits = self._next_bits
