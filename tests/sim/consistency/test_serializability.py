"""The serializability checker: multi-key histories that it accepts and rejects."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.sim.consistency.serializability import BucketKey, ObservedTransaction, check

A: BucketKey = (b"one", b"a")
B: BucketKey = (b"two", b"b")


def make_transaction(
    call: int,
    returned: int | None,
    reads: dict[BucketKey, bytes | None],
    writes: dict[BucketKey, bytes | None] | None = None,
    brief: tuple[BucketKey, ...] = (),
) -> ObservedTransaction:
    return ObservedTransaction("c", call, returned, reads, writes or {}, frozenset(brief))


def is_serializable(*transactions: ObservedTransaction) -> bool:
    evidence, known = check(transactions)
    assert known
    return evidence is None


def test_one_order_has_to_explain_all_keys_at_once() -> None:
    """A history is rejected if each key has a valid order but no single order fits all keys."""
    first, second = (
        make_transaction(0, 9, {}, {A: b"1", B: b"1"}),
        make_transaction(0, 9, {A: b"1", B: b"1"}, {A: b"2", B: b"2"}),
    )
    assert is_serializable(
        first, second, make_transaction(0, 9, {A: b"2", B: b"2"}), make_transaction(0, 9, {A: None, B: None})
    )
    assert not is_serializable(first, second, make_transaction(0, 9, {A: b"1", B: b"2"}))


def test_write_skew_is_rejected() -> None:
    """Each transaction read the old value of the key that the other one wrote."""
    skewed = (
        make_transaction(0, 9, {A: None, B: None}, {A: b"1"}),
        make_transaction(0, 9, {A: None, B: None}, {B: b"1"}),
    )

    assert not is_serializable(*skewed)
    assert is_serializable(skewed[0], make_transaction(0, 9, {A: b"1", B: None}, {B: b"1"}))


def test_order_must_respect_real_time() -> None:
    """A transaction that starts after a write has returned must see that write."""
    written = make_transaction(0, 3, {}, {A: b"1"})

    assert is_serializable(written, make_transaction(2, 5, {A: None}))
    assert not is_serializable(written, make_transaction(4, 5, {A: None}))


def test_unknown_transaction_may_or_may_not_take_effect() -> None:
    """A transaction with an unknown outcome may take effect long after its call, or never."""
    unknown = make_transaction(0, None, {A: None}, {A: b"1"})

    assert is_serializable(unknown, make_transaction(5, 6, {A: None}))
    assert is_serializable(unknown, make_transaction(5, 6, {A: None}), make_transaction(7, 8, {A: b"1"}))
    assert not is_serializable(unknown, make_transaction(5, 6, {A: b"1"}), make_transaction(7, 8, {A: None}))


def test_expired_key_does_not_reappear() -> None:
    """A key with a TTL may be read until it expires. A key without a TTL never disappears."""
    held = make_transaction(0, 1, {}, {A: b"1"}, brief=(A,))

    assert is_serializable(held, make_transaction(2, 3, {A: b"1"}), make_transaction(4, 5, {A: None}))
    assert not is_serializable(held, make_transaction(2, 3, {A: None}), make_transaction(4, 5, {A: b"1"}))
    assert not is_serializable(make_transaction(0, 1, {}, {A: b"1"}), make_transaction(2, 3, {A: None}))


def test_unknown_transactions_are_not_tried_in_every_order() -> None:
    """Any of 30 unknown transactions could have overwritten a key, but the search needs at most 1,000 steps."""
    places = [(b"many", b"%d" % number) for number in range(30)]
    first = dict.fromkeys(places, b"first")
    unknown = [make_transaction(2, None, {}, {place: b"second"}) for place in places]

    assert check(
        [make_transaction(0, 1, {}, first), *unknown, make_transaction(5, 6, first | {places[9]: b"second"})], 1000
    ) == (None, True)


def is_serializable_brute_force(transactions: list[ObservedTransaction], state: dict[BucketKey, bytes | None]) -> bool:
    """Decide serializability by trying every order."""
    ends = [one.returned for one in transactions if one.returned is not None]
    return not ends or any(
        one.call <= min(ends)
        and all(state.get(place) == value for place, value in one.reads.items())
        and is_serializable_brute_force([other for other in transactions if other is not one], {**state, **one.writes})
        for one in transactions
    )


SOME = st.dictionaries(st.sampled_from([A, B]), st.sampled_from([None, b"1", b"2"]))


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, 4), st.none() | st.integers(0, 4), SOME, SOME), max_size=6))
def test_search_agrees_with_brute_force(drawn) -> None:
    """The results also match when a value is written twice."""
    transactions = [make_transaction(call, None if took is None else call + took, *rest) for call, took, *rest in drawn]

    assert is_serializable(*transactions) == is_serializable_brute_force(transactions, {})
