"""``CheckpointBatch`` yields any number of changes in key order."""

from __future__ import annotations

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from huton.core.storage.checkpoint_batch import CHUNK_KEYS, CheckpointBatch

VALUES = st.none() | st.binary(max_size=3)


@given(st.dictionaries(st.binary(min_size=1), VALUES))
def test_changes_are_yielded_in_key_order(others: dict[bytes, bytes | None]) -> None:
    """The sorted head comes first, and the batch can be iterated repeatedly."""
    changes = CheckpointBatch([(b"", b"first")], others)

    for _ in range(2):
        assert list(changes) == [(b"", b"first"), *sorted(others.items())]
    assert len(changes) == 1 + len(others)
    assert sum(changes.sizes()) == sum(len(key) + len(value or b"") for key, value in changes)


def test_sorted_chunks_are_merged() -> None:
    """The keys fill three sort chunks and part of a fourth."""
    keys = [b"%06d" % number for number in range(3 * CHUNK_KEYS + 5)]
    shuffled = keys.copy()
    Random(1).shuffle(shuffled)

    assert [key for key, _ in CheckpointBatch((), dict.fromkeys(shuffled))] == keys


def test_other_threads_get_a_turn_between_chunks() -> None:
    turns: list[None] = []
    keys = [b"%06d" % number for number in range(2 * CHUNK_KEYS + 1)]
    changes = CheckpointBatch((), dict.fromkeys(keys, b"v"), lambda: turns.append(None))

    assert (list(changes.sizes()), len(turns)) == ([7] * len(keys), 2)
    assert (len(list(changes)), len(turns)) == (len(keys), 4)
