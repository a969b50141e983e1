"""A strict serializability checker: search for one order that explains all multi-key transactions that clients saw.

This is the search of Wing and Gong (1993), as in ``huton/sim/consistency/linearizability.py``, but over the state of
all keys together. The search builds the order one transaction at a time, and these rules keep it short:

- Every value is written once, so usually only one transaction's reads match a given state.
- A read-only transaction is added to the order as soon as its reads match.
- A key with a TTL may expire at any time, but the search removes it only when a transaction reads it as absent.
- A value is not overwritten while a transaction that reads it is still missing from the order.
- Keys that are never read are left out of the state.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

import attrs

from huton._util.public import public

BucketKey = tuple[bytes, bytes]
"""A (bucket, key) pair."""

STEPS_MAX: Final = 2_000_000
"""The default budget of one check: how many times the search may compare a transaction's reads with a state."""


@public("huton.testing")
@attrs.frozen
class ObservedTransaction:
    """One transaction, as its client observed it.

    Attributes:
        call, returned: the start and end times. *returned* is None if the outcome is unknown.
        reads: the values read; None for an absent key.
        writes: the values written; None for a deleted key.
        brief: the written keys that have a TTL.
    """

    client: str
    call: int
    returned: int | None
    reads: Mapping[BucketKey, bytes | None]
    writes: Mapping[BucketKey, bytes | None]
    brief: frozenset[BucketKey] = frozenset()

    def __str__(self) -> str:
        end = "no reply" if self.returned is None else f"{self.returned / 1e9:.6f}s"
        return (
            f"{self.client} [{self.call / 1e9:.6f}s, {end}] "
            f"read {_format_values(self.reads)}; wrote {_format_values(self.writes)}"
        )


def _format_values(values: Mapping[BucketKey, bytes | None]) -> str:
    return (
        ", ".join(f"{bucket.decode()}/{key.decode()} {value!r}" for (bucket, key), value in values.items()) or "nothing"
    )


StoreState = tuple[tuple[bytes | None, bool], ...]
"""A state of the whole store: for each key, its value and whether the key has a TTL."""


def check(transactions: Sequence[ObservedTransaction], steps_max: int = STEPS_MAX) -> tuple[str | None, bool]:
    """Search for a valid serial order of *transactions*, starting from an empty store.

    Return (evidence, finished). *evidence* describes why no valid order exists, or is None if the search found no
    violation. *finished* is False if the search ran out of its budget of steps.
    """
    transactions = sorted(transactions, key=lambda transaction: (transaction.call, transaction.client))
    key_indexes = {
        place: number
        for number, place in enumerate(sorted({p for transaction in transactions for p in transaction.reads}))
    }
    needs = [
        [(key_indexes[place], value) for place, value in transaction.reads.items()] for transaction in transactions
    ]
    effects = [
        [
            (key_indexes[place], (value, place in transaction.brief))
            for place, value in transaction.writes.items()
            if place in key_indexes
        ]
        for transaction in transactions
    ]
    readers = _reader_masks(transactions, key_indexes)
    returns = [inf if transaction.returned is None else transaction.returned for transaction in transactions]
    answered = sum([1 << number for number, transaction in enumerate(transactions) if transaction.returned is not None])
    stack: list[tuple[int, StoreState]] = [(0, ((None, False),) * len(key_indexes))]
    seen: set[tuple[int, StoreState]] = set()
    best, best_state, steps = 0, stack[0][1], 0
    while stack:
        placed, state = stack.pop()
        choices: list[tuple[int, StoreState]] = []
        bound, number = inf, (~placed & placed + 1).bit_length() - 1
        while number < len(transactions) and transactions[number].call <= bound:
            if not placed >> number & 1:
                steps += 1
                after = _apply(state, needs[number], effects[number])
                if after is state:
                    placed |= 1 << number
                else:
                    bound = min(bound, returns[number])
                    if after is not None:
                        choices.append((number, after))
            number += 1
        if placed & answered == answered:
            return None, True
        if steps > steps_max:
            return None, False
        if (placed, state) in seen:
            continue
        seen.add((placed, state))
        if placed.bit_count() > best.bit_count():
            best, best_state = placed, state
        # Try the transaction with the earliest return first, by pushing it last.
        choices.sort(key=lambda choice: returns[choice[0]], reverse=True)
        for number, after in choices:
            lost = [readers.get((place, old[0]), 0) for place, old in enumerate(state) if old != after[place]]
            if not any(reader_mask & ~(placed | 1 << number) for reader_mask in lost):
                stack.append((placed | 1 << number, after))
    left = [str(transaction) for number, transaction in enumerate(transactions) if not best >> number & 1][:6]
    found = _format_values({place: best_state[number][0] for place, number in key_indexes.items()})
    return "\n  ".join(["no order explains these transactions:", *left, f"the longest one ends with {found}"]), True


def _reader_masks(
    transactions: Sequence[ObservedTransaction], key_indexes: Mapping[BucketKey, int]
) -> dict[tuple[int, bytes | None], int]:
    """For each (key index, value) pair that is written exactly once, return the transactions that read it.

    Each set of readers is given as a bit mask over *transactions*.
    """
    written = Counter([item for transaction in transactions for item in transaction.writes.items()])
    readers: dict[tuple[int, bytes | None], int] = {}
    for number, transaction in enumerate(transactions):
        for place, value in transaction.reads.items():
            if transaction.returned is not None and value is not None and written[place, value] == 1:
                readers[key_indexes[place], value] = readers.get((key_indexes[place], value), 0) | 1 << number
    return readers


def _apply(
    state: StoreState,
    needs: Sequence[tuple[int, bytes | None]],
    effects: Sequence[tuple[int, tuple[bytes | None, bool]]],
) -> StoreState | None:
    """Return the store's state after a transaction, or None if the transaction's reads do not match *state*.

    If the transaction changes nothing, the result is *state* itself.
    """
    expired: list[int] = []
    for place, value in needs:
        found, expires = state[place]
        if found != value:
            if value is not None or not expires:
                return None
            expired.append(place)
    if not expired and not effects:
        return state
    changed = list(state)
    for place in expired:
        changed[place] = (None, False)
    for place, written in effects:
        changed[place] = written
    return tuple(changed)
