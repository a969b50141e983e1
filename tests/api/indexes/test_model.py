"""``find`` agrees with a sorted list: with cursors, in transactions, and while another client writes.

The model also predicts each conflict. A transaction must fail if a row has entered, left or changed in the part of a
range that it has read, and must commit otherwise.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest

import huton
from huton._api.transactions import Transaction
from tests.api.indexes.store import new_bucket
from tests.runtime.backend.fake_backend import run_now

SECOND = 1_000_000_000
ROOMS = ("", "a", "a\0", "ab", "b")


@dataclass(frozen=True)
class Row:
    """A stored value."""

    room: str
    floor: int | None
    code: str | None
    stamp: int  # Differs in each write.


INDEXES = {
    ("room", "floor"): huton.Index(Row, "room", "floor"),
    ("floor",): huton.Index(Row, "floor"),
    ("code",): huton.Index(Row, "code", unique=True),
}
VALUES = {"room": ROOMS, "floor": (None, -10, -1, 0, 2, 10), "code": (None, "a", "a3", "ab", "b")}


@dataclass(frozen=True)
class Lookup:
    """The arguments of ``find``. *after* is the rank of the row whose cursor is passed."""

    fields: tuple[str, ...]
    values: tuple[object, ...]
    bounds: dict[str, object]
    limit: int | None
    reverse: bool
    after: tuple | None = None
    cursor: str | None = field(default=None, repr=False)

    def rank(self, key, row):
        return *[(getattr(row, name) is not None, getattr(row, name)) for name in self.fields], key

    def precedes(self, first, second):
        return first > second if self.reverse else first < second

    def matches(self, key, row):
        values, bounds = [getattr(row, name) for name in self.fields], self.bounds
        if tuple(values[: len(self.values)]) != self.values:
            return False
        if self.after is not None and not self.precedes(self.after, self.rank(key, row)):
            return False
        return not bounds or (
            (value := values[len(self.values)]) is not None
            and ("prefix" not in bounds or value.startswith(bounds["prefix"]))
            and ("start" not in bounds or value >= bounds["start"])
            and ("stop" not in bounds or value < bounds["stop"])
        )

    def select(self, rows, through=None):
        """Return the matching items of *rows* in order, up to the rank *through*."""
        found = sorted([item for item in rows.items() if self.matches(*item)], key=lambda item: self.rank(*item))
        found = [item for item in found if through is None or not self.precedes(through, self.rank(*item))]
        return found[::-1] if self.reverse else found

    def call(self, bucket, cursor=None):
        options = {"limit": self.limit, "reverse": self.reverse, "after": cursor or self.cursor}
        return bucket.find(INDEXES[self.fields], *self.values, **self.bounds, **options)


class Run:
    """A bucket and its model. *seen* counts the cases that have occurred."""

    def __init__(self, seed):
        self.random, self.stamps, self.seen = Random(seed), count(), Counter()
        self.bucket = new_bucket(Row)
        self.backend = self.bucket._backend
        self.rows, self.expiries, self.cursors = {}, {}, []
        for index in INDEXES.values():
            run_now(self.bucket.create_index(index))

    def draw_row(self):
        choice, key = self.random.choice, str(self.random.randrange(14))
        code = choice([None, choice("ab") + key])
        return key, Row(choice(ROOMS), choice(VALUES["floor"]), code, next(self.stamps))

    def draw_lookup(self):
        random = self.random
        fields = random.choice(list(INDEXES))
        values = tuple(random.choice(VALUES[name]) for name in fields[: random.randint(0, len(fields))])
        bounds = {}
        for name in fields[len(values) :][:1]:
            options = ("start", "stop") if name == "floor" else ("start", "stop", "prefix")
            bounds = {each: random.choice(VALUES[name][1:]) for each in options if random.random() < 0.25}
        # A cursor may be from any earlier lookup in this index.
        cursors = [each[1:] for each in self.cursors if each[0] == fields and random.random() < 0.3]
        position = random.choice(cursors) if cursors and random.random() < 0.4 else ()
        return Lookup(fields, values, bounds, random.choice([None, 1, 1, 2, 4]), random.random() < 0.5, *position)

    def check(self, lookup, page, rows):
        """Compare *page* with the model *rows*. Return the rank of the first row after the page, if there is one."""
        expected = lookup.select(rows)
        assert [(entry.key, entry.value) for entry in page] == expected[: lookup.limit], lookup
        assert (page.cursor is not None) == (len(expected) > len(page)), lookup
        if page.cursor is None:
            return None
        self.cursors = [*self.cursors[-20:], (lookup.fields, lookup.rank(*expected[len(page) - 1]), page.cursor)]
        return lookup.rank(*expected[len(page)])

    def write_outside(self):
        (key, row), draw = self.draw_row(), self.random.random()
        with huton.outside_transaction():
            if draw < 0.65:
                ttl = self.random.choice([None, None, 2])
                run_now(self.bucket.set(key, row, ttl=ttl))
                self.rows[key], self.expiries[key] = row, ttl and self.backend.replica.cluster_time + ttl * SECOND
            elif draw < 0.8:
                run_now(self.bucket.delete(key))
                self.rows.pop(key, None)
            elif draw < 0.9:
                run_now(self.bucket.as_deque("list").append(row))
            else:
                self.backend.replica.advance_time(SECOND * 3 // 4)
                now = self.backend.replica.cluster_time
                self.rows = {key: row for key, row in self.rows.items() if (self.expiries[key] or now + 1) > now}

    def page_through(self):
        lookup = self.draw_lookup()
        self.check(lookup, page := run_now(lookup.call(self.bucket)), self.rows)
        while page.cursor is not None:
            self.seen["further page"] += 1
            if self.random.random() < 0.3:
                self.write_outside()
            lookup = Lookup(**vars(lookup) | {"after": self.cursors[-1][1], "cursor": page.cursor})
            self.check(lookup, page := run_now(lookup.call(self.bucket)), self.rows)

    def forge_cursor(self):
        lookup = Lookup(**vars(self.draw_lookup()) | {"after": None, "cursor": None, "limit": None})
        cursor = self.random.choice(self.cursors)[2]
        cut = self.random.randrange(len(cursor))
        forged = cursor[:cut] + self.random.choice(["A", "_", "__w", "=", "é", "_" * 20_000]) + cursor[cut + 1 :]
        with suppress(huton.InvalidRequest):
            found = [(entry.key, entry.value) for entry in run_now(lookup.call(self.bucket, forged))]
            allowed = lookup.select(self.rows)
            assert found == allowed[len(allowed) - len(found) :]
            self.seen["accepted forgery"] += 1

    def transact(self):
        transaction = run_now(Transaction(self.backend).__aenter__())
        bucket = transaction.bucket("b", type=Row, key_type=str)
        writes, reads, is_cleared = {}, [], False

        def visible():
            return {key: row for key, row in (({} if is_cleared else self.rows) | writes).items() if row is not None}

        def is_outdated():
            return any(lookup.select(self.rows, through) != rows for lookup, through, rows in reads)

        bucket.as_deque("list").append(self.draw_row()[1])  # So it has a write, which reads nothing.
        try:
            for _ in range(self.random.randint(1, 8)):
                (key, row), draw = self.draw_row(), self.random.random()
                if draw < 0.3:
                    bucket[key] = writes[key] = row
                elif draw < 0.4:
                    writes[key] = bucket.delete(key)
                elif draw < 0.41:
                    bucket.clear()
                    writes, is_cleared = {}, True
                elif draw < 0.7:
                    self.write_outside()
                else:
                    lookup = self.draw_lookup()
                    through = self.check(lookup, lookup.call(bucket), visible())
                    if not is_cleared:
                        assert not is_outdated(), "two lookups have seen different states"
                        reads.append((lookup, through, lookup.select(self.rows, through)))
        except huton.Conflict as error:
            run_now(transaction.__aexit__(type(error), error, None))
            assert is_outdated(), "a write outside the ranges has made a lookup conflict"
            self.seen["conflict in a lookup"] += 1
            return
        if is_outdated():
            with pytest.raises(huton.Conflict, match="lookup by"):
                run_now(transaction.__aexit__(None, None, None))
            self.seen["conflict at commit"] += 1
        else:
            run_now(transaction.__aexit__(None, None, None))
            self.rows, self.expiries = visible(), self.expiries | dict.fromkeys(writes)
            self.seen["commit after a lookup"] += bool(reads)


@pytest.mark.slow
@pytest.mark.seeds([1, 2], long=range(3, 30))
def test_lookups_and_conflicts_match_the_model(seed):
    run = Run(seed)
    for _ in range(500):
        run.write_outside()
        run.transact()
        run.page_through()
        if run.cursors:
            run.forge_cursor()

    assert len(+run.seen) == 5, run.seen


def test_a_lookup_sees_a_row_that_replaces_a_collection():
    bucket, index, row = new_bucket(Row), INDEXES["floor",], Row("a", 1, None, 0)
    run_now(bucket.create_index(index))
    transaction = run_now(Transaction(bucket._backend).__aenter__())
    own = transaction.bucket("b", type=Row, key_type=str)

    own.as_deque("key").append(row)
    own["key"] = row

    assert [entry.value for entry in own.find(index, 1)] == [row]
    run_now(transaction.__aexit__(None, None, None))


def test_a_range_with_too_many_expired_keys_counts_as_changed(monkeypatch):
    monkeypatch.setattr("huton.core.kv.transactions.EXPIRED_KEYS_MAX", 1)
    bucket, index = new_bucket(Row), INDEXES["floor",]
    run_now(bucket.create_index(index))
    run_now(
        bucket.set_many({key: Row("a", floor, None, 0) for key, floor in zip("abc", (1, 2, 2), strict=True)}, ttl=1)
    )
    bucket._backend.replica.advance_time(2 * SECOND)

    def look_up_and_write(floor):
        transaction = run_now(Transaction(bucket._backend).__aenter__())
        assert transaction.bucket("b").find(index, floor) == []
        transaction.bucket("other").set("key", b"")
        run_now(transaction.__aexit__(None, None, None))

    look_up_and_write(1)
    with pytest.raises(huton.Conflict):
        look_up_and_write(2)
