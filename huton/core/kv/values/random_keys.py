"""Pick a random key of a bucket without reading all its keys."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from huton.core.kv import keyspace
from huton.core.kv.entry import string_size
from huton.core.statemachine import StateReader

RANDOM_KEY_SAMPLES: Final = 8
"""The number of keys that RANDOMKEY samples before it picks one of them."""

SAMPLE_BYTES_MAX: Final = 4 << 20


def choose_sample(samples: Sequence[tuple[bytes | None, int]], random_bits: Callable[[int], int]) -> bytes | None:
    """Pick one of several results of ``sample_key`` by their weights, which reduces that function's bias."""
    threshold = random_bits(64) * sum([weight for _, weight in samples]) >> 64
    for key, weight in samples:
        threshold -= weight
        if threshold < 0:
            return key
    return None


def sample_key(state: StateReader, bucket: bytes, random_bits: Callable[[int], int]) -> tuple[bytes | None, int]:
    """Return a random key (None if the bucket is empty) and the inverse of the probability of picking that key.

    The function treats the sorted keys as a trie, and descends it by choosing uniformly at each branch. Looking up a
    key also fetches its value, so the descent stops early once it has read ``SAMPLE_BYTES_MAX`` bytes of values.
    """
    prefix, weight, bytes_read = b"", 1, 0
    while True:
        ends = [
            *keyspace.scan(state, bucket, prefix, limit=1),
            *keyspace.scan(state, bucket, prefix, limit=1, reverse=True),
        ]
        bytes_read += sum(map(string_size, ends))
        if not ends or ends[0] == ends[1] or bytes_read > SAMPLE_BYTES_MAX:
            return (ends[0].key if ends else None), weight
        first, last = ends[0].key, ends[1].key
        common_length = next((index for index, byte in enumerate(first) if byte != last[index]), len(first))
        branches = [first]
        while branches[-1][: common_length + 1] != last[: common_length + 1] and bytes_read <= SAMPLE_BYTES_MAX:
            # Seek to the next branch: increment the branching byte, or use 0 if the last key ends here.
            after = first[:common_length] + bytes(
                [branches[-1][common_length] + 1] if len(branches[-1]) > common_length else [0]
            )
            found = keyspace.scan(state, bucket, start=after, limit=1)[0]
            bytes_read += string_size(found)
            branches.append(found.key)
        weight *= len(branches)
        key = branches[random_bits(32) * len(branches) >> 32]
        if len(key) == common_length:
            return key, weight
        prefix = key[: common_length + 1]
