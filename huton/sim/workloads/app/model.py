"""A reference model of buckets. It follows the documentation, and shares no logic with the state machine.

``BucketModel`` has the methods of ``Bucket``, without await. Clients call each of its public methods on the real
classes too, with random arguments. To simulate a new method, add it here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

import attrs

from huton.core.kv.absence_marks import get_mark, mark_key
from huton.core.kv.buckets import BucketUsage
from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import record_expiry, record_revisions, record_value, scan_with_expired
from huton.core.kv.results import BAD_COMMAND
from huton.core.kv.ttl import LONG_TTL_NS_MAX, unpack_time
from huton.core.statemachine import StateReader
from huton.errors import CommandFailed, CompareFailed, NotAnInteger
from huton.sim.option_types import MS, SECOND

BUCKETS: Final = (b"app1", b"app2")

KEYS: Final = (b"a", b"a\0", b"ab", b"b", b"b\xff", b"\xff")
LONG_KEYS: Final = (b"a" * 401, b"a" * 8191 + b"\0", b"a" * 8192, b"\xff" * 8192)
"""The keys in each bucket. They include the hard cases for prefixes and for the bounds of pages."""

NEVER: Final = 1 << 128
"""The expiry time of a key without a TTL."""

INTEGERS: Final = range(-(1 << 63), 1 << 63)


@attrs.frozen
class Stored:
    """A key's value and metadata. Within a transaction, the revisions of a key that it has written are 0."""

    value: bytes
    created: int
    modified: int
    version: int
    expiry: int


@attrs.define
class StoreModel:
    """The contents of the workload's buckets at one point in time.

    Attributes:
        buckets: the keys of each bucket, including expired keys that no sweep has removed yet.
        marks: the revision and expiry time of each absence mark, by bucket and key.
        revision: the revision that a write gets.
        time: the cluster time, which decides whether a key has expired.
        now: the time from which a read measures remaining TTLs.
    """

    buckets: dict[bytes, dict[bytes, Stored]] = attrs.Factory(lambda: {name: {} for name in BUCKETS})
    marks: dict[tuple[bytes, bytes], tuple[int, int]] = attrs.Factory(dict)
    revision: int = 0
    time: int = 0
    now: int = 0

    def copy(self, revision: int, time: int, now: int = 0) -> StoreModel:
        """Return an independent copy for another point in time, without the marks that have expired by then."""
        buckets = {name: dict(keys) for name, keys in self.buckets.items()}
        marks = {key: mark for key, mark in self.marks.items() if mark[1] > time}
        return StoreModel(buckets, marks, revision, time, max(time, now))

    def live(self, bucket: bytes) -> dict[bytes, Stored]:
        """Return the keys of *bucket* that have not expired, in byte order."""
        return {key: stored for key, stored in sorted(self.buckets[bucket].items()) if stored.expiry > self.time}


def read_bucket(state: StateReader, bucket: bytes) -> dict[bytes, Stored]:
    """Decode the keys of *bucket* from the real *state*, including the expired ones."""
    return {
        key: Stored(record_value(record), *record_revisions(record), unpack_time(record_expiry(record)) or NEVER)
        for key, record in scan_with_expired(state, bucket, b"")
    }


def read_store(state: StateReader) -> StoreModel:
    """Decode the workload's buckets from the real *state*."""
    store = StoreModel()
    for bucket in BUCKETS:
        store.buckets[bucket] = read_bucket(state, bucket)
        for key in KEYS + LONG_KEYS:
            store.marks[bucket, key] = get_mark(state, mark_key(bucket, key))
    return store.copy(0, state.cluster_time)


class BucketState:
    """One bucket of *store*, with the steps that methods and log commands have in common. TTLs are in nanoseconds."""

    def __init__(self, store: StoreModel, name: bytes) -> None:
        self.store = store
        self.name = name

    def find(self, key: bytes) -> Stored | None:
        """Return *key*, unless it is absent or has expired."""
        stored = self.store.buckets[self.name].get(key)
        return stored if stored is not None and stored.expiry > self.store.time else None

    def put(self, key: bytes, value: bytes, expiry: int) -> None:
        """Give *key* a new value."""
        old, revision = self.find(key), self.store.revision
        created, version = (revision, 1) if old is None else (old.created, old.version + 1)
        self.store.buckets[self.name][key] = Stored(bytes(value), created, revision, version, expiry)
        self.store.marks.pop((self.name, key), None)

    def update(self, key: bytes, value: bytes, new_key_ttl: int | None = None) -> None:
        """Give *key* a new value, and keep its TTL."""
        old = self.find(key)
        self.put(key, value, self.expiry_after(new_key_ttl) if old is None else old.expiry)

    def expiry_after(self, ttl: int | None) -> int:
        """Return when a key expires that gets *ttl* now. Times that exceed 63 bits are kept in milliseconds."""
        if ttl is not None and ttl > LONG_TTL_NS_MAX:
            raise CommandFailed(BAD_COMMAND, "ttl")
        expiry = NEVER if ttl is None else self.store.time + ttl
        return expiry // MS * MS if INTEGERS.stop <= expiry < NEVER else expiry

    def write(
        self,
        items: Mapping[bytes, bytes],
        ttl: int | None,
        only_if: str | None,
        revision: int | None,
        *,
        keep_ttl: bool,
    ) -> int:
        """Set all *items* or, if one of them fails a precondition, none."""
        for key in items:
            self._check_presence(key, only_if)
            old = self.find(key)
            if revision is not None and not (revision == 0 if old is None else 0 < old.modified == revision):
                raise CompareFailed("expected_revision")
        expiry = self.expiry_after(ttl)
        for key, value in items.items():
            if keep_ttl:
                self.update(key, value, ttl)
            else:
                self.put(key, value, expiry)
        return self.store.revision if items else 0

    def _check_presence(self, key: bytes, only_if: str | None) -> None:
        if only_if == ("present" if self.find(key) is None else "absent"):
            raise CompareFailed("only_if")

    def add(self, key: bytes, amount: int, ttl: int | None) -> int:
        """Add *amount* to a counter."""
        old = self.find(key)
        text = b"0" if old is None else old.value
        if not re.fullmatch(rb"-?\d+", text) or b"%d" % int(text) != text:
            raise NotAnInteger("value")
        if int(text) not in INTEGERS or int(text) + amount not in INTEGERS:
            raise NotAnInteger("sum")
        self.update(key, b"%d" % (int(text) + amount), ttl)
        return int(text) + amount

    def set_ttl(self, key: bytes, ttl: int | None, when: str | None, revision: int | None) -> bool:
        """Change the TTL of *key*. A *ttl* of 0 deletes the key, and None removes its TTL."""
        old = self.find(key)
        if old is None or (revision is not None and not 0 < old.modified == revision):
            return False
        has_ttl, expiry = old.expiry != NEVER, self.expiry_after(ttl)
        match when:
            case "no-ttl":
                allowed = not has_ttl
            case "has-ttl":
                allowed = has_ttl
            case "longer":
                allowed = expiry > old.expiry
            case "shorter":
                allowed = expiry < old.expiry
            case "has-ttl-shorter":
                allowed = has_ttl and expiry < old.expiry
            case _:
                allowed = True
        if allowed and ttl == 0:
            del self.store.buckets[self.name][key]
        elif allowed:
            self.store.buckets[self.name][key] = attrs.evolve(old, expiry=expiry)
        return allowed and (has_ttl or ttl is not None)


def _ns(seconds: float | str | None) -> int | None:
    return None if seconds is None or isinstance(seconds, str) else round(seconds * SECOND)


class BucketModel(BucketState):
    """The methods of ``Bucket``. The clients handle ``holding``, ``min_revision`` and the suffix ``_local``."""

    def set(self, key: bytes, value: bytes, ttl: float | str | None = None, only_if: str | None = None) -> int:
        return self.set_many({key: value}, ttl, only_if)

    def set_many(self, items: dict[bytes, bytes], ttl: float | str | None = None, only_if: str | None = None) -> int:
        return self.write(items, _ns(ttl), only_if, None, keep_ttl=ttl == "keep")

    def compare_and_set(self, key: bytes, value: bytes, expected_revision: int, ttl: float | str | None = None) -> int:
        return self.write({key: value}, _ns(ttl), None, expected_revision, keep_ttl=ttl == "keep")

    def compare_and_delete(self, key: bytes, expected_revision: int) -> None:
        if not self.set_ttl(key, 0, None, expected_revision):
            raise CompareFailed("expected_revision")

    def delete(self, *keys: bytes) -> int:
        return sum(self.set_ttl(key, 0, None, None) for key in keys)

    def clear(self) -> int:
        count, self.store.buckets[self.name] = self.count(), {}
        return count

    def increment(self, key: bytes, amount: int = 1, ttl: float | None = None, only_if: str | None = None) -> int:
        self._check_presence(key, only_if)
        return self.add(key, amount, _ns(ttl))

    def expire(self, key: bytes, ttl: float, when: str | None = None, expected_revision: int | None = None) -> bool:
        return self.set_ttl(key, _ns(ttl), when, expected_revision)

    def persist(self, key: bytes, expected_revision: int | None = None) -> bool:
        return self.set_ttl(key, None, None, expected_revision)

    def get(self, key: bytes, default: bytes | None = None) -> bytes | None:
        stored = self.find(key)
        return default if stored is None else stored.value

    def ttl(self, key: bytes) -> float | None:
        entry = self.get_entry(key)
        return None if entry is None else entry.ttl

    def get_entry(self, key: bytes) -> KeyValue | None:
        stored = self.find(key)
        if stored is None:
            return None
        ttl = inf if stored.expiry == NEVER else max(stored.expiry - self.store.now, MS) / SECOND
        return KeyValue(key, stored.value, stored.created, stored.modified, stored.version, ttl)

    def get_many(self, keys: Sequence[bytes]) -> list[KeyValue | None]:
        return [self.get_entry(key) for key in keys]

    def scan(
        self,
        prefix: bytes = b"",
        *,
        start: bytes | None = None,
        stop: bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[KeyValue]:
        keys = [
            key
            for key in sorted(self.store.live(self.name), reverse=reverse)
            if key.startswith(prefix) and (start is None or start <= key) and (stop is None or key < stop)
        ]
        return [entry for entry in self.get_many(keys[:limit]) if entry is not None]

    def count(self, prefix: bytes = b"") -> int:
        return len(self.scan(prefix) if prefix else self.store.buckets[self.name])

    def usage(self) -> BucketUsage:
        return BucketUsage(self.count(), None, None)

    def items(
        self, prefix: bytes = b"", *, start: bytes | None = None, stop: bytes | None = None, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        return [(entry.key, entry.value) for entry in self.scan(prefix, start=start, stop=stop, reverse=reverse)]

    def keys(
        self, prefix: bytes = b"", *, start: bytes | None = None, stop: bytes | None = None, reverse: bool = False
    ) -> list[bytes]:
        return [key for key, _ in self.items(prefix, start=start, stop=stop, reverse=reverse)]

    def values(
        self, prefix: bytes = b"", *, start: bytes | None = None, stop: bytes | None = None, reverse: bool = False
    ) -> list[bytes]:
        return [value for _, value in self.items(prefix, start=start, stop=stop, reverse=reverse)]


class TransactionModel(BucketModel):
    """A bucket of *store* within a transaction. ``commit`` writes the net effect of the calls to *store*."""

    def __init__(self, store: StoreModel, name: bytes) -> None:
        super().__init__(store.copy(0, store.time, store.now), name)
        self._target = BucketModel(store, name)
        self._cleared = False

    def put(self, key: bytes, value: bytes, expiry: int) -> None:
        self.store.buckets[self.name][key] = Stored(value, 0, 0, 0, expiry)

    def clear(self) -> int:
        self._cleared = True
        return super().clear()

    def count(self, prefix: bytes = b"") -> int:
        return len(self.scan(prefix))

    def commit(self) -> None:
        """Apply the transaction. A key that it has written several times gets one new version."""
        target = self._target
        if self._cleared:
            target.clear()
        for key in KEYS + LONG_KEYS:
            stored = self.find(key)
            if stored is None:
                target.delete(key)
            elif stored.modified:
                target.store.buckets[self.name][key] = stored
            else:
                target.put(key, stored.value, stored.expiry)
