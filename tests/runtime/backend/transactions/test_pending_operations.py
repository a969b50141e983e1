"""``PendingOperations`` against a plain list."""

from __future__ import annotations

from random import Random

from huton._runtime.backend.transactions.pending_operations import Elements, PendingOperations
from huton.core.kv.commands import Increment


def expected_selection(on_key, wanted):
    """Omit those of the latest operations on elements of the wanted type that name only other elements."""
    selected, may_omit = [], wanted is not None
    for operation, elements in reversed(on_key):
        may_omit = may_omit and elements is not None and elements.type == wanted.type
        if not may_omit or set(elements.names) & set(wanted.names):
            selected.insert(0, operation)
    return selected


def test_a_selection_has_exactly_the_operations_that_can_affect_it():
    random, pending, added, omissions = Random(1), PendingOperations(), [], 0
    choices = [None, Elements("set", [b"x"]), *[Elements("hash", names) for names in ([b"x"], [b"y"], [b"y", b"x"])]]
    for number in range(400):
        bucket, key, elements = random.choice([b"a", b"b"]), random.choice([b"k", b"l", None]), random.choice(choices)
        if number % 20 == 19:
            kept = [each for each in added if each[0].bucket != bucket or each[1] is None]
            assert pending.discard_bucket(bucket) == len(added) - len(kept)
            added = kept
        else:
            added.append((Increment(bucket, b"k", number), key, elements))
            pending.add(*added[-1])
        on_key = [(each, named) for each, name, named in added if (each.bucket, name) == (bucket, b"k")]
        for wanted in choices:
            expected = expected_selection(on_key, wanted)
            assert pending.select(bucket, b"k", wanted) == expected
            omissions += expected != [each for each, _ in on_key]
        changed = {(each.bucket, name) for each, name, _ in added if name}
        assert {(each, name) for each in pending.buckets() for name in pending.keys(each)} == changed
        assert (pending.has_key(bucket, b"k"), list(pending)) == (bool(on_key), [each[0] for each in added])

    assert omissions > 50
