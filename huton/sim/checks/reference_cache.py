"""A reference model of a bucket with a size limit. It states the rules of docs/guide/cache.md, and keeps no index.

The model does not predict how many keys a command evicts. It applies the command's own writes, is told which keys
remain, and decides whether the rules allow the missing keys to be evicted.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from huton.core.kv.commands import (
    Command,
    Operation,
    Set,
    SetMany,
    SetSizeLimit,
    SetWithOptions,
    Sweep,
    TransactionCommand,
)
from huton.core.kv.index_commands import BuildStep
from huton.core.kv.redis.refusals import REFUSALS_ABORT_SINCE
from huton.sim.workloads.app.commands import OPERATIONS
from huton.sim.workloads.app.model import BucketModel, Stored, StoreModel

OVERHEAD_BYTES: Final = 128
SPARE_SHARE: Final = 64
"""A write may evict more keys than it must, as long as at most this fraction of the limit becomes free."""


class BrokenRule(Exception):
    """A command did something that the model does not allow."""


class ReferenceCache:
    """The expected contents of *bucket*.

    Attributes:
        limit: the size limit, if any.
        evicted: the number of unexpired keys evicted since the bucket got a limit.
    """

    def __init__(self, bucket: bytes, keys: dict[bytes, Stored], limit: int | None) -> None:
        self._bucket = bucket
        self._store = StoreModel({bucket: keys})
        self.limit = limit
        self.evicted = 0
        # The size that a write must not exceed. It is above the limit while the bucket shrinks to a new limit.
        self._allowed = self.size

    @property
    def keys(self) -> dict[bytes, Stored]:
        """The stored keys, including the expired ones."""
        return self._store.buckets[self._bucket]

    @property
    def size(self) -> int:
        """The size of the bucket."""
        return sum([_size(key, cached.value) for key, cached in self.keys.items()])

    def apply(self, command: Command, revision: int, now: int, version: int) -> bool:
        """Apply the writes of *command*, without evicting. Return False if it must be refused as too large."""
        self._store.revision, self._store.time = revision, now
        operations: Sequence[Command] = (command,)
        if isinstance(command, SetSizeLimit) and command.bucket == self._bucket and command.limit != self.limit:
            self.evicted = 0 if command.limit is None else self.evicted
            self.limit, self._allowed = command.limit, self.size
        elif isinstance(command, TransactionCommand):
            operations = command.then
        own = [part for part in operations if isinstance(part, Operation) and part.bucket == self._bucket]
        fitting = [operation for operation in own if self._fits(operation)]
        continues = isinstance(command, TransactionCommand) and command.continue_on_error
        if len(fitting) < len(own) and not (continues and version < REFUSALS_ABORT_SINCE):
            return False
        for operation in fitting:
            OPERATIONS[type(operation)](BucketModel(self._store, self._bucket), operation)
        return True

    def evict(self, command: Command, revision: int, remaining: Collection[bytes], *, is_measured: bool) -> None:
        """Remove the keys that are not *remaining* after *command*, which was just applied.

        *is_measured* says whether the state machine knew the bucket's size before the command.

        Raises:
            BrokenRule: the wrong keys, too many keys or too few keys were removed.
        """
        size_before, limit = self.size, self.limit
        gone = {key: self.keys.pop(key) for key in sorted(self.keys) if key not in remaining}
        live = sorted([(cached.modified, key) for key, cached in gone.items() if not self._is_expired(cached)])
        self.evicted += len(live)
        size = self.size
        if live:
            last_revision, last = live[-1]
            if limit is None or size_before <= limit:
                raise BrokenRule(f"evicted {last!r} at the size {size_before}, with the limit {limit}")
            for key, cached in self.keys.items():
                if self._is_expired(cached) or (cached.modified, key) < live[-1]:
                    raise BrokenRule(f"evicted {last!r}, but kept {key!r}, which is expired or older")
            was_needed = size + _size(last, gone[last].value) > limit
            if not was_needed and (last_revision == revision or size < limit - limit // SPARE_SHARE):
                raise BrokenRule(f"evicted {last!r} needlessly: the size is now {size}, and the limit is {limit}")
        if limit is None:
            return
        if not is_measured:
            self._allowed = size
        elif isinstance(command, Sweep | BuildStep):
            self._allowed = min(self._allowed, size)
        if size > max(limit, self._allowed):
            raise BrokenRule(f"let the bucket grow to {size} bytes, above its limit of {limit}")

    def _fits(self, operation: Operation) -> bool:
        return self.limit is None or all(_size(key, value) <= self.limit for key, value in _items(operation))

    def _is_expired(self, cached: Stored) -> bool:
        return cached.expiry <= self._store.time


def _size(key: bytes, value: bytes) -> int:
    return len(key) + len(value) + OVERHEAD_BYTES


def _items(operation: Operation) -> list[tuple[bytes, bytes]]:
    """Return the keys and values that *operation* sets."""
    if isinstance(operation, Set):
        return [(operation.key, operation.value)]
    return list(dict(operation.items).items()) if isinstance(operation, SetMany | SetWithOptions) else []
