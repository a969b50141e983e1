"""``TransactionBucket``: the reads and writes of a bucket in a transaction."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, TypeVar, overload

from huton._api.arguments import Items, Key, Prefix, Seconds, Ttl, check_batch, parse_write_ttl
from huton._api.bucket_view import BucketView
from huton._api.codecs import NO_CODEC, Coder, E
from huton._api.collections.access import TransactionAccess
from huton._api.collections.target import make_target
from huton._api.collections.views_and_transactions import (
    TransactionDeque,
    TransactionDict,
    TransactionRanking,
    TransactionSet,
)
from huton._api.paging import Page
from huton._api.ranges import as_page, as_scan, clear_query
from huton._runtime.backend.key_conditions import check_presence
from huton._runtime.backend.transactions.transaction_buffer import Steps, TransactionBuffer
from huton._runtime.backend.ttl import ttl_ns
from huton._util.public import public
from huton._util.signatures import MISSING, K, S, TextK, TupleK
from huton._util.signatures import ValueT as V
from huton.core.kv.commands import OnlyIf, check_amount, check_items, check_key, check_only_if, check_revision
from huton.core.kv.entry import KeyValue
from huton.core.kv.queries import PageQuery, ScanQuery, TtlQuery
from huton.core.kv.values.strings import add_integer
from huton.errors import CompareFailed

R = TypeVar("R")


@public("huton")
class TransactionBucket(BucketView[V, K, S, E]):
    """A bucket within a transaction, from ``Transaction.bucket``. Its methods are those of ``Bucket``, without await.

    Writes take effect when the transaction commits, so they return no revision, and a TTL starts at the commit. Until
    then, a key that the transaction itself has set has revision 0.

    ``scan`` and ``count`` read a whole range, so the transaction also conflicts if another client inserts a key there.
    A scan reads nothing beyond its *limit*, so a full page always has a cursor. A transaction can read at most 250,000
    keys. A change of only a key's TTL causes a conflict if the transaction has read that TTL, with ``ttl``, ``persist``
    or the attribute ``ttl`` of an entry. That attribute cannot raise ``Conflict``, so only the commit confirms it.

    A call on a collection reads the whole key if it needs a result. Other calls, such as ``append`` and ``add``, read
    nothing and cause no conflict. If the key holds another type of value, their ``WrongType`` is raised at commit.

    Every call can raise ``InvalidRequest``, or ``Closed`` outside the transaction's block. Reads, and writes
    that depend on a key's current state, can also raise ``Conflict``.

    For each read of a collection, the node replays the transaction's earlier writes to that key, or only those to the
    fields or members that the call names. A loop of calls such as ``popleft`` therefore takes quadratic time; keep it
    to about a hundred calls. Toward the limit of 250,000 writes, a call on a collection counts as up to three, and
    ``rotate`` as one for each step. ``del bucket[key]`` also reads the key.
    """

    def __init__(self, buffer: TransactionBuffer, name: bytes, coder: Coder[V, K] = NO_CODEC) -> None:
        super().__init__(buffer, name, coder)
        self._transaction = buffer

    def _buffer(self) -> TransactionBuffer:
        self._transaction.check_open()
        return self._transaction

    def set(self, key: K | S, value: V, *, ttl: Ttl | None = None, only_if: OnlyIf | None = None) -> None:
        """Set *key* to *value*. *ttl* and *only_if* are as for ``Bucket.set``.

        Raises:
            CompareFailed: the *only_if* condition is not met.
        """
        self._perform(self._put({self._coder.encode_key(key): self._coder.encode(value)}, ttl, only_if))

    def set_many(
        self, items: Items[V] | Mapping[K, V], *, ttl: Ttl | None = None, only_if: OnlyIf | None = None
    ) -> None:
        """Set all *items*, like ``set``. If one item is invalid or fails *only_if*, no key is set."""
        self._perform(self._put(self._coder.encode_items(items), ttl, only_if))

    def compare_and_set(self, key: K | S, value: V, *, expected_revision: int, ttl: Ttl | None = None) -> None:
        """Set *key* only if its ``mod_revision`` equals *expected_revision*, which is 0 if the key must not exist.

        Raises:
            CompareFailed: the key has a different revision, or this transaction has already set it.
        """
        encoded, data = self._coder.encode_key(key), self._coder.encode(value)
        self._perform(self._compare_and_set(encoded, data, expected_revision, ttl))

    def compare_and_delete(self, key: K | S, *, expected_revision: int) -> None:
        """Delete *key* only if its ``mod_revision`` equals *expected_revision*.

        Raises:
            CompareFailed: the key has a different revision or does not exist, or this transaction has already set it.
        """
        self._perform(self._compare_and_delete(self._coder.encode_key(key), expected_revision))

    def delete(self, *keys: K | S) -> None:
        """Delete *keys*, without reading them. Missing keys are ignored."""
        self._run(self._delete, check_batch(keys, self._coder.encode_key))

    def __setitem__(self, key: K | S, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: K | S) -> None:
        if key not in self:
            raise KeyError(key)
        self.delete(key)

    def clear(self, prefix: Prefix = MISSING) -> None:
        """Delete any number of keys without reading them. With *prefix*, read and delete only the keys that have it."""
        if prefix is MISSING:
            self._run(self._clear)
        else:
            self._perform(self._clear_prefix(clear_query(self._name, self._coder, prefix)))

    def increment(
        self, key: K | S, amount: int = 1, *, ttl: Seconds | None = None, only_if: OnlyIf | None = None
    ) -> int:
        """Read *key*, add *amount* to its decimal integer, and return the result; see ``Bucket.increment``.

        Raises:
            CompareFailed: the *only_if* condition is not met.
            NotAnInteger: the value is not a 64-bit integer, or the result would overflow.
        """
        return self._perform(self._increment(self._coder.encode_key(key), amount, ttl, only_if))

    def expire(self, key: K | S, ttl: Seconds) -> bool:
        """Set the time to live of *key*, and return whether the key exists. A *ttl* of 0 deletes the key."""
        return self._perform(self._expire(self._coder.encode_key(key), ttl))

    def persist(self, key: K | S) -> bool:
        """Remove the time to live of *key*, and return whether it had one."""
        return self._perform(self._persist(self._coder.encode_key(key)))

    @overload
    def as_dict(
        self: TransactionBucket[V, TextK, Any, Any], key: Key, *, ttl: Seconds | None = None
    ) -> TransactionDict[V, TextK]: ...

    @overload
    def as_dict(
        self: TransactionBucket[V, TupleK, Any, Any], key: TupleK, *, ttl: Seconds | None = None
    ) -> TransactionDict[V, str]: ...

    def as_dict(self, key: object, *, ttl: Seconds | None = None) -> TransactionDict[V, Any]:
        """Return a handle for the collection at *key* in this transaction; see ``Bucket.as_dict``."""
        return TransactionDict(self._access(key, ttl), self._coder)

    def as_set(self, key: K | S, *, ttl: Seconds | None = None) -> TransactionSet[V]:
        """Return a handle for the collection at *key* in this transaction; see ``Bucket.as_set``."""
        return TransactionSet(self._access(key, ttl), self._coder)

    def as_deque(self, key: K | S, *, maxlen: int | None = None, ttl: Seconds | None = None) -> TransactionDeque[V]:
        """Return a handle for the collection at *key* in this transaction; see ``Bucket.as_deque``."""
        return TransactionDeque(self._access(key, ttl, maxlen), self._coder)

    def as_ranking(self, key: K | S, *, ttl: Seconds | None = None) -> TransactionRanking[V]:
        """Return a handle for the collection at *key* in this transaction; see ``Bucket.as_ranking``."""
        return TransactionRanking(self._access(key, ttl), self._coder)

    def _access(self, key: object, ttl: Seconds | None, maxlen: int | None = None) -> TransactionAccess:
        target = make_target(self._name, self._coder.encode_key(key), ttl, maxlen)
        return TransactionAccess(target, self._transaction, run=self._run)

    def _scan(self, query: ScanQuery) -> Page[E]:
        """Unlike other scans, read nothing beyond the limit, and do not defer decoding errors."""
        page = as_page(query, self._query(query))
        return Page(self._coder.decode_optional_entries(page), page.cursor)

    def _perform(self, steps: Steps[R]) -> R:
        result: R = self._run(self._run_steps, steps)
        return result

    # ------------------------------------------------------------------ in the node's event loop

    def _run_steps(self, steps: Steps[R]) -> R:
        return self._transaction.run(steps)

    def _delete(self, keys: Sequence[bytes]) -> None:
        buffer = self._buffer()
        for key in keys:
            buffer.delete(self._name, key)

    def _clear(self) -> None:
        self._buffer().clear(self._name)

    # ------------------------------------------------------------------ writes that read; ``Bucket.within`` awaits them

    def _entry(self, key: bytes) -> Steps[KeyValue | None]:
        checked = check_key(key)
        return (yield from self._buffer().get(self._name, (checked,)))[0]

    def _put(self, items: Mapping[bytes, bytes], ttl: Ttl | None, only_if: OnlyIf | None) -> Steps[None]:
        buffer, (duration_ns, keep_ttl) = self._buffer(), parse_write_ttl(ttl)
        checked = check_items(items, buffer.value_bytes_max) if items else ()
        if (only_if := check_only_if(only_if)) is not None:
            for entry in (yield from buffer.get(self._name, tuple(items))):
                check_presence(only_if, exists=entry is not None)
        for key, value in checked:
            buffer.set(self._name, key, value, duration_ns, keep_ttl=keep_ttl)

    def _compare_and_set(self, key: bytes, value: bytes, expected_revision: int, ttl: Ttl | None) -> Steps[None]:
        expected = check_revision(expected_revision)
        entry = yield from self._entry(key)
        if (expected != 0) if entry is None else not 0 < entry.mod_revision == expected:
            raise CompareFailed("the key has a different revision")
        yield from self._put({key: value}, ttl, None)

    def _compare_and_delete(self, key: bytes, expected_revision: int) -> Steps[None]:
        expected = check_revision(expected_revision)
        entry = yield from self._entry(key)
        if entry is None or not 0 < entry.mod_revision == expected:
            raise CompareFailed("the key has a different revision or does not exist")
        self._buffer().delete(self._name, entry.key)

    def _clear_prefix(self, query: PageQuery) -> Steps[int]:
        entries = yield from self._transaction.evaluate(as_scan(query))
        self._delete([entry.key for entry in entries])
        return len(entries)

    def _increment(self, key: bytes, amount: int, ttl: Seconds | None, only_if: OnlyIf | None) -> Steps[int]:
        checked, amount = check_key(key), check_amount(amount)
        duration_ns = None if ttl is None else ttl_ns(ttl)
        entry = yield from self._entry(checked)
        exists = entry is not None
        check_presence(check_only_if(only_if), exists=exists)
        number = add_integer(None if entry is None else entry.value, amount)
        self._buffer().set(self._name, checked, b"%d" % number, None if exists else duration_ns, keep_ttl=exists)
        return number

    def _expire(self, key: bytes, ttl: Seconds) -> Steps[bool]:
        duration_ns = ttl_ns(ttl, allow_zero=True)
        entry = yield from self._entry(key)
        if entry is not None:
            self._buffer().expire(self._name, entry.key, duration_ns)
        return entry is not None

    def _persist(self, key: bytes) -> Steps[bool]:
        checked = check_key(key)
        remaining = yield from self._transaction.evaluate(TtlQuery(self._name, checked))
        if remaining is not None:
            self._buffer().expire(self._name, checked, None)
        return remaining not in (None, inf)
