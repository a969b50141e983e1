"""The model's data in plain Python containers, and the access to it that the model of each command gets.

The model follows the documentation of Redis, and shares no logic with the state machine. It parses only well-formed
commands, because ``huton.sim.workloads.datatypes.generator`` marks all others with ``JUNK``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from fnmatch import fnmatchcase
from typing import Any, Final

import attrs
import msgspec

from huton.sim.workloads.datatypes.generator import BUCKETS

NEVER: Final = 1 << 128
"""The expiry time of a key without a TTL."""

LAST_ID: Final = "last id"
"""The key under which the dict of a stream holds the highest id that the stream has had."""

STATE: Final = "state"
"""The key under which the dict of a stream holds its ``StreamState``."""

Id = tuple[int, int]

_EMPTY: Final[dict[str, Any]] = {"string": b"", "hash": {}, "list": [], "set": set(), "zset": {}, "stream": {}}


class Refused(Exception):
    """The command must fail with an error that starts with *code*, and must change nothing."""

    def __init__(self, code: str = "ERR") -> None:
        self.code = code


class Mismatch(Exception):
    """The real reply or state contradicts the model."""


@attrs.define
class GroupState:
    """A consumer group.

    Attributes:
        read: the number of entries up to *last_id*, if it is known.
        consumers: the times of each consumer's last attempt and last success.
        pending: the consumer, the time of the last delivery and the number of deliveries of each pending entry.
    """

    last_id: Id = (0, 0)
    read: int | None = None
    consumers: dict[bytes, tuple[int, int]] = attrs.Factory(dict)
    pending: dict[Id, tuple[bytes, int, int]] = attrs.Factory(dict)


@attrs.define
class StreamState:
    """The counters and the groups of a stream. Times are milliseconds of cluster time, plus *clock_offset*."""

    removed: int = 0
    max_deleted: Id = (0, 0)
    clock_offset: int = 0
    groups: dict[bytes, GroupState] = attrs.Factory(dict)

    def copy(self) -> StreamState:
        """Return an independent copy."""
        groups = {
            name: GroupState(group.last_id, group.read, dict(group.consumers), dict(group.pending))
            for name, group in self.groups.items()
        }
        return StreamState(self.removed, self.max_deleted, self.clock_offset, groups)

    def size(self) -> int:
        """Return what this adds to the size of its stream."""
        size = 32 * any([self.removed, *self.max_deleted, self.clock_offset]) + 25 * bool(self.groups)
        for name, group in self.groups.items():
            size += 49 + len(name) + 166 * len(group.pending) + sum([84 + 2 * len(each) for each in group.consumers])
        return size


@attrs.frozen
class Value:
    """What a key holds. *data* is never changed in place.

    Attributes:
        type: "string", "hash", "list", "set", "zset" or "stream".
        data: bytes, a dict of fields, a list, a set, a dict of scores, or a dict of entries.
        modified: the revision of the last write.
    """

    type: str
    data: Any
    expiry: int = NEVER
    modified: int = 0

    def size(self, key: bytes) -> int:
        """Return what the value counts toward the size limit of its bucket."""
        if self.type == "string":
            return 128 + len(key) + len(self.data)
        if self.type == "stream":
            state: StreamState = self.data[STATE]
            entries = [msgspec.msgpack.encode(fields) for id, fields in self.data.items() if id not in (LAST_ID, STATE)]
            return 128 + len(key) + 16 + 32 * len(entries) + sum(map(len, entries)) + state.size()
        values = sum(map(len, self.data.values())) if self.type == "hash" else 0
        return 128 + len(key) + sum(map(len, self.data)) + values + (24 if self.type == "zset" else 16) * len(self.data)

    def __str__(self) -> str:
        data = sorted(self.data) if self.type == "set" else self.data
        return f"the {self.type} {data!r} of revision {self.modified}" + f" until {self.expiry}" * (self.expiry < NEVER)


@attrs.define
class Store:
    """The keys of each bucket, including expired ones that are still stored, and the buckets' size limits."""

    buckets: dict[bytes, dict[bytes, Value]] = attrs.Factory(lambda: {name: {} for name in BUCKETS})
    limits: dict[bytes, int | None] = attrs.Factory(lambda: dict.fromkeys(BUCKETS))

    def copy(self) -> Store:
        """Return an independent copy."""
        return Store({name: dict(keys) for name, keys in self.buckets.items()}, dict(self.limits))

    def find(self, bucket: bytes, key: bytes, time: int) -> Value | None:
        """Return the value of *key*, unless it is absent or has expired by *time*."""
        value = self.buckets[bucket].get(key)
        return value if value is not None and value.expiry > time else None

    def size(self, bucket: bytes) -> int:
        """Return the size of *bucket*, as its size limit counts it."""
        return sum([value.size(key) for key, value in self.buckets[bucket].items()])


class ModelCall:
    """One command on a *bucket* of *store* at the cluster time *time*. If the command fails, discard *store*.

    Attributes:
        name: the command's name in upper case.
        real: the real reply. Commands with a random result check it, and then follow it.
        version: the data version.
    """

    def __init__(self, store: Store, bucket: bytes, time: int, name: str, real: Any, *, version: int) -> None:
        self.version = version
        self.store = store
        self.bucket = bucket
        self.time = time
        self.name = name
        self.real = real
        self._opened: dict[bytes, Value] = {}

    def find(self, key: bytes) -> Value | None:
        """Return the value of *key*, whatever its type."""
        return self.store.find(self.bucket, key, self.time)

    def read(self, key: bytes, type: str) -> Any:
        """Return the data of *key*, which is empty if the key is absent. The caller must not change it."""
        value = self.find(key)
        if value is not None and value.type != type:
            raise Refused("WRONGTYPE")
        return _EMPTY[type] if value is None else value.data

    def open(self, key: bytes, type: str) -> Any:
        """Like ``read``, but return a collection that the caller may change. ``save`` stores it."""
        data, old = self.read(key, type), self.find(key)
        return self._opened.setdefault(key, Value(type, copy(data), old.expiry if old else NEVER)).data

    def save(self) -> None:
        """Store the opened collections. One that does not grow may exceed the size limit."""
        for key, value in self._opened.items():
            old = self.find(key)
            if not value.data:
                self.delete(key)
            elif old is None or value.size(key) > old.size(key):
                self.put(key, value)
            else:
                self.store.buckets[self.bucket][key] = attrs.evolve(old, data=value.data)

    def put(self, key: bytes, value: Value, bucket: bytes | None = None) -> None:
        """Give *key* a new value. An expiry time that has passed deletes the key."""
        bucket = bucket or self.bucket
        if value.expiry <= self.time:
            self.delete(key)
        elif value.size(key) > (self.store.limits[bucket] or NEVER):
            raise Refused("OOM")
        else:
            old = self.store.find(bucket, key, self.time)
            self.store.buckets[bucket][key] = attrs.evolve(value, modified=old.modified if old else 0)

    def touch(self, key: bytes) -> None:
        """Require a new revision for the existing *key*, even if its data is as before."""
        values = self.store.buckets[self.bucket]
        values[key] = attrs.evolve(values[key], modified=0)

    def replace(self, key: bytes, type: str, data: Any) -> int:
        """Store the result of a command such as SUNIONSTORE without a TTL, and return its length."""
        if data:
            self.put(key, Value(type, data))
        else:
            self.delete(key)
        return len(data)

    def delete(self, key: bytes) -> int:
        """Delete *key*, and return 1 if it existed, otherwise 0."""
        if self.find(key) is None:
            return 0
        del self.store.buckets[self.bucket][key]
        return 1

    def check_sample(self, chosen: Sequence[bytes], population: Any, count: int) -> list[bytes]:
        """Return *chosen*, which must be *count* distinct items of *population*, or any ``-count`` items."""
        length = min(count, len(population)) if count >= 0 or not population else -count
        is_valid = all(item in population for item in chosen) and (count < 0 or len(set(chosen)) == len(chosen))
        if not is_valid or len(chosen) != max(length, 0):
            raise Mismatch(f"expected a sample of {count} from {sorted(population)}")
        return list(chosen)

    def check_scan(self, chosen: Sequence[bytes], population: Any, arguments: Sequence[bytes]) -> bytes:
        """Check that a scan with *arguments* may return the items *chosen* of *population*, and return its cursor."""
        wanted = self.matching(population, option(arguments, b"MATCH", b"*"))
        cursor: bytes = self.real[0]
        self.check_sample(chosen, wanted, len(wanted) if arguments[0] == cursor == b"0" else len(chosen))
        return cursor

    @staticmethod
    def matching(population: Any, pattern: bytes) -> list[bytes]:
        """Return the items of *population* that match *pattern*, in byte order. Only digits may be escaped."""
        pattern = pattern.replace(b"[^", b"[!").replace(b"\\", b"")
        return [item for item in sorted(population) if fnmatchcase(item, pattern)]


MODELS: Final[dict[str, Callable[..., object]]] = {}
"""For each command, the function that takes a ``ModelCall`` and the arguments, and returns the reply."""


def models[T](names: str) -> Callable[[T], T]:
    """Return a decorator that makes a function the model of the commands *names*, which are separated by spaces."""

    def register(function: Any) -> Any:
        MODELS.update(dict.fromkeys(names.split(), function))
        return function

    return register


def option(words: Sequence[bytes], name: bytes, default: Any = None) -> Any:
    """Return the word after the keyword *name* in *words*, which is empty at their end, or else *default*."""
    keywords = [word.upper() for word in words]
    return (*words, b"")[keywords.index(name) + 1] if name in keywords else default


def has(words: Sequence[bytes], name: bytes) -> bool:
    """Return whether *words* contain the keyword *name*."""
    return option(words, name) is not None


def at_least(word: bytes, minimum: int) -> int:
    """Return the number in *word*, and refuse the command if it is below *minimum*."""
    if int(word) < minimum:
        raise Refused
    return int(word)


def split_keys(arguments: Sequence[bytes]) -> tuple[Sequence[bytes], Sequence[bytes]]:
    """Split ``numkeys key [key ...] [option ...]`` into the keys and the options."""
    stop = 1 + int(arguments[0])
    return arguments[1:stop], arguments[stop:]


def span[T](items: Sequence[T], first: bytes, last: bytes) -> list[T]:
    """Return the *items* from the index *first* to the index *last*. Negative indexes count from the end."""
    low, high = [int(index) + len(items) * (int(index) < 0) for index in (first, last)]
    return [item for index, item in enumerate(items) if low <= index <= high]
