"""A Bloom filter of the stored keys, which confirms most misses without reading a page."""

from __future__ import annotations

from contextlib import suppress
from typing import Final
from zlib import crc32

FILTER_BYTES_PER_KEY: Final = 4
FILTER_BYTES_MIN: Final = 1 << 20
FILTER_BYTES_MAX: Final = 32 << 20
"""The bounds for the size of a filter. A crowded filter only makes more misses read pages."""

GROWTH_FACTOR: Final = 4


class KeyFilter:
    """One bit for each key that a scrub has verified or a checkpoint has written.

    A bit cannot be cleared when its key is deleted, so each scrub builds a new filter.

    Attributes:
        scrub_count: the number of scrubs that have begun. If it changes between a checkpoint's ``add`` and its commit,
            the scrub's thread may have missed the keys, and the checkpoint must add them again.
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

    def add(self, keys: list[bytes]) -> None:
        """Note that the state has *keys*, or is about to."""
        for bits in self._filters():
            _set_bits(bits, keys)

    def make_room(self, key_count: int) -> None:
        """Enlarge the filter if it is too small for *key_count* keys, and there is memory for that."""
        with suppress(MemoryError):
            for bits in self._filters():
                if len(bits) < FILTER_BYTES_PER_KEY * key_count:
                    # A position is taken modulo the length, so every earlier key has its bit in the repeated filter.
                    bits *= min(GROWTH_FACTOR, FILTER_BYTES_MAX // len(bits))  # in place

    def clear(self) -> None:
        """Note that the state is empty, so that the filter is complete without a scrub."""
        self._bits = self._next_bits = bytearray(FILTER_BYTES_MIN)

    def begin_scrub(self, key_count: int) -> None:
        """Start a new filter, for a state with *key_count* keys."""
        self._next_bits = bytearray(min(max(FILTER_BYTES_PER_KEY * key_count, FILTER_BYTES_MIN), FILTER_BYTES_MAX))
        self._next_start = b""
        self.scrub_count += 1

    def finish_step(self, start: bytes, stop: bytes | None, keys: list[bytes]) -> None:
        """Add the *keys* that the scrub has found from *start* to *stop*. Use the new filter once it is complete."""
        if start == self._next_start:
            _set_bits(self._next_bits, keys)
            self._next_start = stop
            if stop is None:
                self._bits = self._next_bits

    def _filters(self) -> list[bytearray]:
        """Return the filter in use and the one that a scrub is building, without placeholders."""
        next_bits, bits = self._next_bits, self._bits
        return [each for each in ([bits] if bits is next_bits else [bits, next_bits]) if len(each) > 1]


def _set_bits(bits: bytearray, keys: list[bytes]) -> None:
    size = 0
    while size != len(bits):  # Start again if a checkpoint's thread has enlarged the filter meanwhile.
        size = len(bits)
        for code in map(crc32, keys):
            bits[(code >> 3) % size] |= 1 << (code & 7)
