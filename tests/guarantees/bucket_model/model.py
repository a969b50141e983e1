"""Calls of a bucket as data, and the dict that says what each must return."""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from math import inf
from typing import Any

import attrs

import huton
from huton import CompareFailed, InvalidRequest, NotAnInteger, WrongType

DAY_S = 86_400
"""Each TTL is a number of days, so it does not run out, and the remaining time rounds to the same number."""

ERRORS = (CompareFailed, InvalidRequest, NotAnInteger, WrongType, IndexError)
TYPES = {"as_dict": "hash", "as_set": "set", "as_deque": "list", "as_ranking": "zset"}


@attrs.frozen
class Call:
    """A method of a bucket, such as ``get``, or of the collection at the first argument, such as ``as_dict.get``."""

    name: str
    args: tuple[Any, ...] = ()
    options: dict[str, Any] = attrs.field(factory=dict)

    def on(self, bucket: Any) -> Any:
        handle, _, method = self.name.rpartition(".")
        if handle:
            return getattr(getattr(bucket, handle)(self.args[0]), method)(*self.args[1:], **self.options)
        return getattr(bucket, method)(*self.args, **self.options)


@attrs.frozen
class Entry:
    """A key. The ``value`` of a collection is its length, and ``revision`` is 0 until the write has committed."""

    key: bytes
    type: str
    value: bytes | int
    ttl: float
    revision: int


def round_ttl(ttl: float | None) -> float:
    return inf if ttl is None or ttl == inf else round(ttl / DAY_S) * DAY_S


def normalize(call: Call, result: Any) -> Any:
    """Convert a result of the Python API to the form that the model returns."""
    if isinstance(result, list | Iterator):
        return [normalize(call, item) for item in result]
    if isinstance(result, huton.KeyValue):
        value = result.value if result.type == "string" else result.length
        return Entry(result.key, result.type, value, round_ttl(result.ttl), result.mod_revision)
    return round_ttl(result) if call.name == "ttl" and result is not None else result


def outcome(function: Any, *args: Any) -> Any:
    """Return the result of *function*, or the class of its error."""
    try:
        return function(*args)
    except huton.Conflict:
        raise
    except ERRORS as error:
        return next(kind for kind in type(error).__mro__ if kind in ERRORS)


@attrs.define
class Model:
    """A bucket. Its methods are those of ``huton.Bucket``, but return no revisions.

    Attributes:
        events: the kind and the key of each change that a watch must report.
    """

    entries: dict[bytes, Entry] = attrs.field(factory=dict)
    elements: dict[bytes, Any] = attrs.field(factory=dict)
    events: list[tuple[str, bytes]] = attrs.field(factory=list)

    def fork(self) -> Model:
        return Model(dict(self.entries), dict(self.elements))

    def run(self, call: Call) -> Any:
        return outcome(self._run_on_collection, call) if "." in call.name else outcome(call.on, self)

    def commit(self, revision: int) -> None:
        for key, entry in self.entries.items():
            if not entry.revision:
                self.entries[key] = attrs.evolve(entry, revision=revision)

    def get_entry(self, key, min_revision=None):
        if not key:
            raise InvalidRequest("empty key")
        return self.entries.get(key)

    def _find(self, key, type):
        if (entry := self.get_entry(key)) and entry.type != type:
            raise WrongType("another type")
        return entry

    def get(self, key, min_revision=None):
        return (entry := self._find(key, "string")) and entry.value

    def ttl(self, key):
        return (entry := self.get_entry(key)) and entry.ttl

    def get_many(self, keys, min_revision=None):
        return [self.get_entry(key) for key in keys]

    def count(self, min_revision=None):
        return len(self.entries)

    def scan(self, prefix, *, start=b"", stop=None, limit=None, reverse=False, min_revision=None):
        keys = [key for key in self.entries if key.startswith(prefix) and start <= key and (not stop or key < stop)]
        return [self.entries[key] for key in sorted(keys, reverse=reverse)[:limit]]

    def keys(self, prefix, **bounds):
        return [entry.key for entry in self.scan(prefix, **bounds)]

    def items(self, prefix, **bounds):
        return [(key, self.get(key)) for key in self.keys(prefix, **bounds)]

    def values(self, prefix, **bounds):
        return [value for _, value in self.items(prefix, **bounds)]

    def _check(self, key, only_if):
        if only_if == ("absent" if self.get_entry(key) else "present"):
            raise CompareFailed(only_if)

    def set(self, key, value, **options):
        self.set_many({key: value}, **options)

    def set_many(self, items, *, ttl=inf, only_if=None):
        for key in items:
            self._check(key, only_if)
        for key, value in items.items():
            self.entries[key] = Entry(key, "string", value, (self.ttl(key) or inf) if ttl == "keep" else ttl, 0)
            self.events.append(("set", key))

    def compare_and_set(self, key, value, *, expected_revision):
        entry = self.get_entry(key)
        if not (0 < entry.revision == expected_revision if entry else expected_revision == 0):
            raise CompareFailed("another revision")
        self.set(key, value)

    def increment(self, key, amount, *, ttl=inf):
        old = self.get(key)
        if old is not None and not old.removeprefix(b"-").isdigit():
            raise NotAnInteger("not a number")
        number = int(old or 0) + amount
        self.set(key, b"%d" % number, ttl=ttl if old is None else "keep")
        return number

    def delete(self, *keys):
        deleted = [("deleted", key) for key in keys if self.entries.pop(key, None)]
        self.events += deleted
        return len(deleted)

    def clear(self):
        if count := len(self.entries):
            self.entries.clear()
            self.events.append(("cleared", b""))
        return count

    def expire(self, key, ttl):
        if (entry := self.get_entry(key)) and ttl:
            self.entries[key] = attrs.evolve(entry, ttl=ttl)
            self.events.append(("ttl" if entry.type == "string" else "changed", key))
            return True
        return bool(self.delete(key))

    def persist(self, key):
        return self.ttl(key) not in (None, inf) and self.expire(key, inf)

    def _run_on_collection(self, call: Call) -> Any:
        (handle, method), (key, *args) = call.name.split("."), call.args
        entry = self._find(key, TYPES[handle])
        old = self.elements[key] if entry else {"as_set": set, "as_deque": list}.get(handle, dict)()
        new = copy(old)
        result = COLLECTION_METHODS[method](new, *args)
        if not new:
            self.delete(key)
        elif new != old or call.name == "as_dict.update":
            self.elements[key] = new
            self.entries[key] = Entry(key, TYPES[handle], len(new), self.ttl(key) or inf, 0)
            self.events.append(("changed", key))
        if call.name in ("as_set.update", "as_ranking.update"):
            return len(new) - len(old)
        return result


COLLECTION_METHODS = {
    "count": len,
    "copy": copy,
    "get": dict.get,
    "contains": lambda elements, member: member in elements,
    "top": lambda scores, count: sorted(scores.items(), key=lambda item: item[::-1], reverse=True)[:count],
    "update": lambda elements, more: elements.update(more),
    "extend": list.extend,
    "popleft": lambda elements: elements.pop(0),
}
