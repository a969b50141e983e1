"""``SortedKeys``, checked against a sorted list."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.storage import sorted_keys
from huton.core.storage.sorted_keys import SortedKeys

KEYS = st.binary(max_size=2).map(lambda key: bytes(byte % 8 for byte in key))
BATCHES = st.lists(st.lists(KEYS, max_size=20), max_size=20)


@pytest.fixture(scope="module", autouse=True)
def small_chunks() -> Iterator[None]:
    """Use tiny chunks, so that a few keys fill several of them."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_keys, "CHUNK_KEYS_MAX", 4)
        yield


def add_batch(keys: SortedKeys, known: set[bytes], batch: Sequence[bytes]) -> None:
    fresh = [key for key in dict.fromkeys(batch) if key not in known]
    keys.add(fresh)
    known.update(fresh)


def within(known: set[bytes], start: bytes, stop: bytes | None, reverse: bool) -> list[bytes]:
    return sorted((key for key in known if start <= key and (stop is None or key < stop)), reverse=reverse)


@pytest.mark.slow
@given(batches=BATCHES, start=KEYS, stop=KEYS | st.none(), reverse=st.booleans())
def test_ranges_are_sorted(batches: list[list[bytes]], start: bytes, stop: bytes | None, reverse: bool) -> None:
    """This holds whether keys are added one at a time or in bulk."""
    keys, known = SortedKeys(), set[bytes]()
    for batch in batches:
        add_batch(keys, known, batch)

        expected = within(known, start, stop, reverse)
        assert list(keys.between(start, stop, reverse)) == expected
        assert keys.has_any(start, stop) == bool(expected)
        assert len(keys) == len(known)


@pytest.mark.slow
@given(first=st.lists(KEYS, min_size=5), batches=BATCHES, start=KEYS, stop=KEYS | st.none(), reverse=st.booleans())
def test_iteration_misses_no_key_during_insertions(
    first: list[bytes], batches: list[list[bytes]], start: bytes, stop: bytes | None, reverse: bool
) -> None:
    """A pinned view is read incrementally while the chunks change."""
    keys, known = SortedKeys(), set[bytes]()
    add_batch(keys, known, first)
    there = within(known, start, stop, reverse)

    found = []
    waiting = iter(batches)
    for key in keys.between(start, stop, reverse):
        found.append(key)
        add_batch(keys, known, next(waiting, ()))

    assert found == sorted(set(found), reverse=reverse)
    assert set(there) <= set(found) <= set(within(known, start, stop, reverse))
