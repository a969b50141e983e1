"""``HutonCache``, Django's cache backend, and the functions that return its node."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import cached_property, partial
from importlib import import_module
from typing import Any, Final
from weakref import WeakKeyDictionary

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends import cached_db
from django.core.cache import DEFAULT_CACHE_ALIAS, caches
from django.core.cache.backends.base import DEFAULT_TIMEOUT, MEMCACHE_MAX_KEY_LENGTH, BaseCache, default_key_func
from django.core.exceptions import ImproperlyConfigured

import huton
import huton.aio
import huton.sync
from huton._api.bridge.parts import ignore_transactions, local_hit, read_value, write_parts
from huton._api.bridge.write_behind import BackgroundSets
from huton._util.system.loggers import get_logger
from huton.contrib.django.encoding import (
    batches,
    decode_builtin_value,
    decode_value,
    encode_key,
    encode_value,
    is_counter,
    to_ttl,
)
from huton.contrib.django.options import CacheOptions, parse_options
from huton.contrib.django.outages import OUTAGE_ERRORS, is_down, note_outage, skipped_in_outages

__all__ = ["SESSION_PREFIX", "HutonCache", "aget_node", "get_node"]

log = get_logger("huton.contrib.django")

SESSION_PREFIX: Final = "django.contrib.sessions.cache"
"""The prefix of the keys that Django's cache session engine writes."""

CACHED_DB_PREFIX: Final = "django.contrib.sessions.cached_db"
"""The prefix of the keys of the ``cached_db`` engine. They are copies of database rows."""

PARSED_MAX: Final = 64
"""How many parsed ``CACHES`` entries a process remembers. At the limit, it forgets all of them."""

LOGGED_MAX: Final = 100
LOG_INTERVAL: Final = 1000
"""A process logs a cache's first ``LOGGED_MAX`` problems of each kind, and then one in ``LOG_INTERVAL``."""

DOES_NOT_FIT: Final = (huton.InvalidRequest, huton.ValueTooLarge, huton.StorageFull)
"""The errors of a write whose value is too large, or for which the store has no space."""

_MISSING: Final = object()

# Any, throughout this module: Django accepts any key, value and timeout, and returns what the caller stored.


class HutonCache(BaseCache):
    """A cache in a huton data directory or cluster. Every thread, process and machine sees the same data.

    Values are pickled, so anyone who can write to the cache's buckets can run code in the site's processes.

    Keys may have any length: the end of a key above 400 bytes is hashed. A timeout of None or above 146 years never
    expires, and one of 0 or less deletes the key. Timeouts include the time for which the node is not running.

    A value that is too large for one write is stored in parts, unless it is a session. It must fit in ``size_limit``,
    which each process applies before it first stores a value. A value that cannot be unpickled is a miss.

    Sessions have a bucket of their own, which has no size limit and which ``clear`` does not touch. ``close`` keeps the
    node open, because all requests of a process share it.

    Calls raise the errors of ``Bucket``, such as ``NoLeader`` without a quorum. If a value is too large or the store is
    full, ``set``, ``set_many`` and ``get_or_set`` skip the write, unless the value is a session. The logger
    ``huton.contrib.django`` reports a process's first 100 skipped writes or unreadable values, and then every 1,000th.

    With the option ``fail_open``, those methods also skip the write without a quorum, unless its timeout makes it a
    deletion, and reads then miss. They do so at once, until a background read finds a quorum; only the start and the
    end of the outage are logged. Sessions never fail open.

    With the option ``write_behind``, ``set`` and ``aset`` return before their write has completed, and errors are only
    logged. Sessions and values above 256 KiB are never deferred, and ``set`` waits while 128 writes are pending.
    ``get`` and ``has_key`` wait for a pending write of their key. ``get_many``, all other writes, and the writes,
    locks, transactions and puts of ``get_node()`` wait for all pending writes. So does an exiting process, for up to
    5 seconds. Other processes may see different keys change in another order.

    With the option ``max_staleness``, a cluster member serves hits from its own copy, which may lack what other
    processes have written or deleted in that many seconds. Misses, a ``get_many`` with a miss, values in parts,
    sessions, ``add``, ``incr`` and ``touch`` stay linearizable. The hits of one ``get_many`` may come from different
    moments.

    As in Django's own backends, the async methods run key functions and pickling in the request's synchronous thread,
    which owns the database connections, and ``aget_or_set`` calls a callable default in the event loop. ``aget`` needs
    no thread if the cache has no ``KEY_FUNCTION`` and the value consists of built-in types.
    """

    def __init__(self, location: object, params: Mapping[str, Any]) -> None:
        super().__init__(params if isinstance(params.get("OPTIONS", {}), Mapping) else {})
        if isinstance(params.get("TIMEOUT"), timedelta):  # Django would replace it with 300 seconds.
            self.default_timeout = params["TIMEOUT"].total_seconds()
        self._location = location
        self._params = params
        self._bound: tuple[huton.sync.Node, _Buckets] | None = None
        if "huton.contrib.django" not in settings.INSTALLED_APPS:
            # No system check will report an invalid setting, so report it as early as possible.
            _ = self.options

    @cached_property
    def options(self) -> CacheOptions:
        """The validated settings. Raises ``ImproperlyConfigured`` if one is invalid."""
        return _parse_once(self._location, self._params)

    def skipped_writes(self) -> int:
        """Return how many values this process did not store, because they were too large or the store was full.

        With ``write_behind``, wait for the pending writes, and also count those that failed for any other reason. With
        ``fail_open``, also count the writes that were skipped during an outage.
        """
        count = skipped_in_outages()[self.options.nodes.location, self.options.bucket]
        if self.options.nodes.is_open:  # Opening the node would fail during an outage.
            self._buckets().background.wait()
            count += self._buckets().failures["store"]
        return count

    def close(self, **kwargs: Any) -> None:
        """Wait for the pending writes of ``write_behind``. Django calls this method at the end of each request."""
        if self._bound is not None and self.options.write_behind:
            self._bound[1].background.wait()

    async def aclose(self, **kwargs: Any) -> None:
        if self._bound is not None and self.options.write_behind:
            await sync_to_async(self.close)()

    def validate_key(self, key: str) -> None:
        """Warn about keys that memcached would refuse, as Django's other backends do."""
        # Most keys skip Django's check, which would take a sixth of a cache hit's time.
        if len(key) > MEMCACHE_MAX_KEY_LENGTH or " " in key or not key.isprintable():
            super().validate_key(key)

    # ------------------------------------------------------------------ reads

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        if _is_session_copy(key):
            return default
        if not self.options.fail_open:
            return self._get(key, default, version)
        return self._fail_open([key], default, self._get, key, default, version)

    def _get(self, key: Any, default: Any, version: int | None) -> Any:
        bucket, name = self._buckets().sync[_is_session(key)], self._key(key, version)
        if self.options.write_behind:
            self._wait_for_write(name)
        if self.options.max_staleness and (data := self._local_hit(key, name)) is not None:
            return self._decode(key, data, default)
        try:
            data = bucket.get(name)
        except huton.WrongType:  # Here and below, this means that the value is stored in parts.
            data = read_value(bucket, name)
        return default if data is None else self._decode(key, data, default)

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        # Switching threads takes much longer than a hit, so stay in the event loop while no code of the site can run.
        is_bypassed = (self.options.fail_open and is_down(self.options)) or _is_session_copy(key)
        if is_bypassed or not self._has_builtin_key(key, version):
            return await super().aget(key, default, version)
        try:
            buckets, name = self._bind(await self.options.nodes.aget()), self._key(key, version)
            if self.options.write_behind and buckets.background.is_pending(name):
                return await super().aget(key, default, version)
            if self.options.max_staleness and (data := self._local_hit(key, name)) is not None:
                await asyncio.sleep(0)
            else:
                data = await buckets.aio[_is_session(key)].get(name)
        except huton.WrongType:
            return await super().aget(key, default, version)
        except OUTAGE_ERRORS as error:
            if not self._may_fail_open([key]):
                raise
            note_outage(self.options, error)
            data = None
        if data is None:
            return default
        with suppress(Exception):
            return decode_builtin_value(data)
        return await sync_to_async(self._decode)(key, data, default)

    def has_key(self, key: Any, version: int | None = None) -> bool:
        name = self._key(key, version)
        return not _is_session_copy(key) and bool(self._fail_open([key], False, self._has_key, key, name))

    def _has_key(self, key: Any, name: bytes) -> bool:
        return self._local_hit(key, name) is not None or self._exists(key, name)

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        return bool(await sync_to_async(self.has_key)(key, version))

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        return dict(self._fail_open(keys, {}, self._get_many, keys, version))

    def _get_many(self, keys: list[Any], version: int | None) -> dict[Any, Any]:
        work, found = _Batches(self, dict.fromkeys(keys, b""), version), {}
        for is_session, batch in work:
            if self.options.max_staleness and (hits := work.local_hits(self)) is not None:
                found.update({key: self._decode(key, data, _MISSING) for key, data in hits.items()})
                continue
            bucket = self._buckets().sync[is_session]
            try:
                entries = bucket.get_many(list(batch))
            except huton.InvalidRequest:  # The values are too large for one reply.
                if not work.split():
                    raise
            else:
                found.update({key: self._decode(key, data, _MISSING) for key, data in work.by_key(bucket, entries)})
        return {key: value for key, value in found.items() if value is not _MISSING}

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return dict(await sync_to_async(self.get_many)(keys, version))

    # ------------------------------------------------------------------ writes

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name, data, ttl = self._key(key, version), encode_value(value), self._ttl(timeout)
        if _is_session_copy(key):
            self._discard(key, name)
        elif ttl == 0:
            self._buckets().sync[_is_session(key)].delete(name)
        else:
            self._write_or_skip([key], None, self._set, key, name, data, ttl)

    def _set(self, key: Any, name: bytes, data: bytes, ttl: float | None) -> None:
        try:
            if not (self.options.write_behind and self._store_behind(key, name, data, ttl)):
                self._store(key, name, data, ttl)
        except DOES_NOT_FIT as error:
            self._skip([key], error)
            self._delete_outdated([name])

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        if (value := self.get(key, _MISSING, version)) is not _MISSING:
            return value
        value = default() if callable(default) else default
        return self._write_or_skip([key], value, self._add_and_get, key, value, timeout, version)

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        if (value := await self.aget(key, _MISSING, version)) is not _MISSING:
            return value
        # Django's own backends also call *default* in the event loop.
        value = default() if callable(default) else default
        return await sync_to_async(self._write_or_skip)([key], value, self._add_and_get, key, value, timeout, version)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Store *value* unless *key* exists, and return whether it was stored. Only one concurrent caller succeeds."""
        name, data, ttl = self._key(key, version), encode_value(value), self._ttl(timeout)
        if ttl == 0:
            return not self._exists(key, name)
        return self._store(key, name, data, ttl, if_absent=True)

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Store *data*, and return the keys whose values did not fit. The old values of those keys are deleted."""
        work, ttl = _Batches(self, _encode_values(data), version), self._ttl(timeout)
        if ttl == 0:
            self.delete_many(data, version)
            return []
        return list(self._write_or_skip(data, data, self._set_many, work, ttl))

    def _set_many(self, work: _Batches, ttl: float | None) -> list[Any]:
        skipped = []
        for is_session, batch in work:
            try:
                if len(batch) == 1:
                    [(name, value)] = batch.items()
                    self._store(work.current_keys()[0], name, value, ttl)
                else:
                    self._buckets().for_storing(is_session).set_many(batch, ttl=ttl)
            except DOES_NOT_FIT as error:
                if isinstance(error, huton.StorageFull) or not work.split():
                    self._skip(work.current_keys(), error)
                    self._delete_outdated(list(batch))
                    skipped += work.current_keys()
        return skipped

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return list(await sync_to_async(self.set_many)(data, timeout, version))

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Atomically add *delta* to the value of *key*, and return the sum. The key keeps its timeout.

        Floats, decimals and integers beyond 64 bits use a transaction, which is slower.

        Raises:
            ValueError: the key does not exist.
            TypeError: the value and *delta* cannot be added.
        """
        name, node = self._key(key, version), self.options.nodes.get()
        bucket = self._bind(node).sync[_is_session(key)]
        if is_counter(delta):
            try:
                return bucket.increment(name, delta, only_if="present")
            except huton.CompareFailed:
                raise _not_found(key) from None
            except huton.NotAnInteger, huton.WrongType:
                pass
        with huton.outside_transaction():
            return node.transact(_add_to_value, bucket.name, name, key, delta)

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        return await sync_to_async(self.incr)(key, delta, version)

    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        if self.options.max_staleness:
            self._catch_up(key, version)
        return super().incr_version(key, delta, version)

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        if self.options.max_staleness:
            await sync_to_async(self._catch_up)(key, version)
        return await super().aincr_version(key, delta, version)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl, bucket = self._key(key, version), self._ttl(timeout), self._buckets().sync[_is_session(key)]
        if ttl is None:
            return bucket.persist(name) or bucket.ttl(name) is not None
        return bucket.expire(name, ttl)

    def delete(self, key: Any, version: int | None = None) -> bool:
        name = self._key(key, version)
        if _is_session_copy(key):
            return self._discard(key, name)
        return self._buckets().sync[_is_session(key)].delete(name) > 0

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        for is_session, batch in _Batches(self, dict.fromkeys(keys, b""), version):
            self._buckets().sync[is_session].delete(*batch)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    def clear(self) -> None:
        """Delete all values in the cache's bucket, whatever their ``KEY_PREFIX``. Sessions are not deleted."""
        self._buckets().sync[False].clear()

    # ------------------------------------------------------------------ internals

    def _fail_open(self, keys: Iterable[Any], fallback: Any, function: Callable[..., Any], *args: Any) -> Any:
        """Return ``function(*args)``, or *fallback* if there is no quorum and the cache may do without *keys*."""
        if self.options.fail_open and is_down(self.options) and self._may_fail_open(keys):
            return fallback
        try:
            return function(*args)
        except OUTAGE_ERRORS as error:
            if not self._may_fail_open(keys):
                raise
            note_outage(self.options, error)
            return fallback

    def _write_or_skip(self, keys: Collection[Any], fallback: Any, function: Callable[..., Any], *args: Any) -> Any:
        """Like ``_fail_open``, for a *function* that stores *keys*. Count them if it is skipped."""
        if (result := self._fail_open(keys, _MISSING, function, *args)) is not _MISSING:
            return result
        skipped_in_outages()[self.options.nodes.location, self.options.bucket] += len(keys)
        return fallback

    def _discard(self, key: Any, name: bytes) -> bool:
        """Try to delete a copy of a session. Processes of version 0.8.0, as in a deployment, still use it."""

        def delete() -> bool:
            return self._exists(key, name) and self._buckets().sync[_is_session(key)].delete(name) > 0

        return bool(self._fail_open([key], False, delete))

    def _may_fail_open(self, keys: Iterable[Any]) -> bool:
        return self.options.fail_open and not any(_is_session(key) or _is_custom_session(key) for key in keys)

    def _store(self, key: Any, name: bytes, data: bytes, ttl: float | None, *, if_absent: bool = False) -> bool:
        """Store *data* under *name*, in parts if necessary. Return False if *if_absent* is true and the key exists."""
        bucket = self._buckets().for_storing(_is_session(key))
        try:
            bucket.set(name, data, ttl=ttl, only_if="absent" if if_absent else None)
        except huton.CompareFailed:
            return False
        except huton.InvalidRequest:
            # A value in parts can be a miss while it is replaced, which would log a user out.
            if _is_session(key) or _is_custom_session(key):
                raise
        else:
            return True
        return write_parts(bucket, name, data, ttl, if_absent=if_absent)

    def _store_behind(self, key: Any, name: bytes, data: bytes, ttl: float | None) -> bool:
        """Start to store *data* in the background, or return False if the caller must wait for this write."""
        if _is_any_session(key):  # A late write could restore a session after its user has logged out.
            return False
        buckets = self._buckets()
        buckets.for_storing(is_session=False)
        return buckets.background.add(name, data, ttl, partial(buckets.report, "store", key))

    def _local_hit(self, key: Any, name: bytes) -> bytes | None:
        """Return the value under *name* in the member's own copy, if ``max_staleness`` allows that."""
        options = self.options
        if not options.max_staleness or _is_any_session(key):
            return None
        buckets = self._buckets()
        if options.write_behind and buckets.background.is_pending(name):
            return None
        return local_hit(buckets.sync[False], name, options.max_staleness)

    def _catch_up(self, key: Any, version: int | None) -> None:
        """Make the next hit of *key* current. A stale value that is stored again would outlive ``max_staleness``."""
        self._buckets().sync[_is_session(key)].ttl(self._key(key, version))

    def _wait_for_write(self, name: bytes) -> None:
        if self._bound is not None and (background := self._bound[1].background).is_pending(name):
            background.wait()

    def _exists(self, key: Any, name: bytes) -> bool:
        bucket = self._buckets().sync[_is_session(key)]
        if self.options.write_behind:
            self._wait_for_write(name)
        return name in bucket

    def _add_and_get(self, key: Any, value: Any, timeout: Any, version: int | None) -> Any:
        """Store *value* unless another caller was faster, and return the value that *key* then has."""
        try:
            is_added = self.add(key, value, timeout, version)
        except DOES_NOT_FIT as error:
            self._skip([key], error)
            return value
        if (stored := self.get(key, _MISSING, version)) is not _MISSING:
            return stored
        if not is_added:  # The existing value does not decode.
            self.set(key, value, timeout, version)
        return value

    def _skip(self, keys: list[Any], error: huton.RequestError) -> None:
        """Log and count that *keys* were not stored. Raise *error* for a session, which has no other copy."""
        if any(_is_session(key) or _is_custom_session(key) for key in keys):
            raise error
        for key in keys:
            self._buckets().report("store", key, error)

    def _delete_outdated(self, names: list[bytes]) -> None:
        # A completely full disk refuses even deletions, which must not fail a call that has nothing to delete.
        bucket = self._buckets().sync[False]
        if len(names) > 1 or bucket.ttl(names[0]) is not None:
            bucket.delete(*names)

    def _decode(self, key: Any, data: bytes, default: Any) -> Any:
        try:
            return decode_value(data)
        except Exception as error:  # For example, the value's class no longer exists.
            self._buckets().report("decode", key, error)
            return default

    def _has_builtin_key(self, key: Any, version: int | None) -> bool:
        """Return whether only Django's and huton's code takes part in looking up *key*."""
        parts = {type(key), type(self.key_prefix), type(self.version if version is None else version)}
        return type(self) is HutonCache and self.key_func is default_key_func and parts <= {str, int}

    def _key(self, key: Any, version: int | None) -> bytes:
        return encode_key(self.make_and_validate_key(key, version))

    def _ttl(self, timeout: Any) -> float | None:
        return to_ttl(self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout)

    def _buckets(self) -> _Buckets:
        return self._bind(self.options.nodes.get())

    def _bind(self, node: huton.sync.Node) -> _Buckets:
        # The node changes when a test run begins or ends, and from one simulated process to another.
        bound = self._bound
        if bound is None or bound[0] is not node:
            bound = self._bound = (node, _Buckets.of(node, self.options))
        return bound[1]


def get_node(alias: str = DEFAULT_CACHE_ALIAS) -> huton.sync.Node:
    """Return the node of the cache *alias*, for locks, transactions and buckets of your own.

    The whole process shares this node, so do not close it or use it in a ``with`` statement.

    Raises:
        ImproperlyConfigured: the cache does not exist, has another backend, or has an invalid setting.
        NoLeader: the node is not open yet, and its cluster is unreachable.
    """
    return _get_cache(alias).options.nodes.get()


async def aget_node(alias: str = DEFAULT_CACHE_ALIAS) -> huton.aio.Node:
    """Like ``get_node``, but return the node with the asyncio API."""
    return huton.aio.Node.from_sync(await _get_cache(alias).options.nodes.aget())


def _get_cache(alias: str) -> HutonCache:
    cache = caches[alias]
    if not isinstance(cache, HutonCache):
        raise ImproperlyConfigured(
            f"expected CACHES[{alias!r}] to use huton.contrib.django.HutonCache, got {type(cache).__name__}"
        )
    return cache


_parsed: Final[list[tuple[object, Mapping[str, Any], CacheOptions]]] = []


def _parse_once(location: object, params: Mapping[str, Any]) -> CacheOptions:
    """Like ``parse_options``, but reuse earlier results. Under ASGI, Django creates a backend for each request."""
    for known_location, known_params, options in _parsed:
        if known_location == location and known_params == params:
            return options
    options = parse_options(location, params)
    if len(_parsed) >= PARSED_MAX:
        _parsed.clear()
    # Copy the nested dicts, so that a later change to the settings does not look like the same entry.
    copied = {name: dict(value) if isinstance(value, Mapping) else value for name, value in params.items()}
    _parsed.append((location, copied, options))
    return options


class _Buckets:
    """The buckets of one cache on one node.

    Attributes:
        sync, aio: the bucket of cached values and the bucket of sessions, in this order, with each API.
        background: stores cached values for ``write_behind``.
        limit_checked: whether this process has made sure that the bucket of cached values has its size limit.
        failures: how many values this process could not "store", and how many it could not "decode".
    """

    _by_node: Final[WeakKeyDictionary[huton.sync.Node, dict[tuple[str, int | None], _Buckets]]] = WeakKeyDictionary()

    def __init__(self, node: huton.sync.Node, options: CacheOptions) -> None:
        aio_node = huton.aio.Node.from_sync(node)
        self.sync: Final = (node.bucket(options.bucket), node.bucket(options.sessions_bucket))
        self.aio: Final = (aio_node.bucket(options.bucket), aio_node.bucket(options.sessions_bucket))
        ignore_transactions(*self.sync, *self.aio)
        self.background: Final = BackgroundSets(self.sync[False])
        self.limit_checked = False
        self.failures: Final[Counter[str]] = Counter()
        self._size_limit: Final = options.size_limit
        self._has_warned = False

    @classmethod
    def of(cls, node: huton.sync.Node, options: CacheOptions) -> _Buckets:
        known, key = cls._by_node.setdefault(node, {}), (options.bucket, options.size_limit)
        return known.get(key) or known.setdefault(key, cls(node, options))

    def for_storing(self, is_session: bool) -> huton.sync.Bucket:
        """Return the bucket for a write that stores a value. Before the first such write, set the size limit."""
        if not (self.limit_checked or is_session):
            self._set_limit()
        return self.sync[is_session]

    def report(self, action: str, key: object, error: Exception) -> None:
        """Count and log that *action* failed for *key*."""
        count = self.failures[action] = self.failures[action] + 1
        if count <= LOGGED_MAX or count % LOG_INTERVAL == 0:
            # The key of a session is a secret.
            is_secret = str(key).startswith(SESSION_PREFIX) or _is_custom_session(key)
            subject = "a session" if is_secret else f"the value of {key!r}"
            log.warning("the cache cannot %s %s (%d so far): %s", action, subject, count, error)

    def _set_limit(self) -> None:
        try:
            self.sync[False].set_size_limit(self._size_limit)
        except huton.NotUpgraded:
            # The cache must keep working during a rolling upgrade. The next write tries again.
            if self._size_limit is None:
                self.limit_checked = True
            elif not self._has_warned:
                self._has_warned = True
                log.warning("the bucket %r has no size limit until all members are upgraded", self.sync[False].name)
        else:
            self.limit_checked = True


class _Batches:
    """The requests of one ``..._many`` call. Iterating yields whether a batch holds sessions, and the batch's items."""

    def __init__(self, cache: HutonCache, items: Mapping[Any, bytes], version: int | None) -> None:
        # Several of the caller's keys, such as 1 and "1", can have the same name in the bucket.
        self._keys: Final[dict[bytes, list[Any]]] = {}
        by_bucket: tuple[dict[bytes, bytes], dict[bytes, bytes]] = ({}, {})
        for key, data in items.items():
            name = cache._key(key, version)
            self._keys.setdefault(name, []).append(key)
            by_bucket[_is_session(key)][name] = data
        pending = [(kind, batch) for kind in (False, True) for batch in batches(by_bucket[kind].items())]
        self._stack: Final = pending[::-1]
        self._current: tuple[bool, dict[bytes, bytes]] = (False, {})

    def __iter__(self) -> Iterator[tuple[bool, dict[bytes, bytes]]]:
        while self._stack:
            self._current = self._stack.pop()
            yield self._current

    def split(self) -> bool:
        """Retry the current batch as two halves. Return False if it has only one key."""
        is_session, batch = self._current
        items, middle = list(batch.items()), len(batch) // 2
        if middle:
            self._stack.extend([(is_session, dict(items[middle:])), (is_session, dict(items[:middle]))])
        return middle > 0

    def current_keys(self) -> list[Any]:
        """Return the caller's keys of the current batch."""
        return [key for name in self._current[1] for key in self._keys[name]]

    def local_hits(self, cache: HutonCache) -> dict[Any, bytes] | None:
        """Return the values of the current batch by the caller's keys, or None unless all of them are local hits."""
        hits = {}
        for name in self._current[1]:
            for key in self._keys[name]:
                if (data := cache._local_hit(key, name)) is None:
                    return None
                hits[key] = data
        return hits

    def by_key(self, bucket: huton.sync.Bucket, entries: list[huton.KeyValue | None]) -> Iterator[tuple[Any, bytes]]:
        """Yield the caller's keys and the values of the *entries* that exist. Parts are read from *bucket*."""
        for entry in filter(None, entries):
            data = entry.value if entry.type == "string" else read_value(bucket, entry.key)
            if data is not None:
                for key in self._keys[entry.key]:
                    yield key, data


def _is_session(key: object) -> bool:
    return isinstance(key, str) and key.startswith(SESSION_PREFIX) and not key.startswith(CACHED_DB_PREFIX)


def _is_any_session(key: object) -> bool:
    """Return whether *key* belongs to the ``cache`` or ``cached_db`` engine, or to the site's subclass of either."""
    store = getattr(sys.modules.get(settings.SESSION_ENGINE), "SessionStore", None)
    return isinstance(key, str) and key.startswith((SESSION_PREFIX, getattr(store, "cache_key_prefix", SESSION_PREFIX)))


def _is_custom_session(key: object) -> bool:
    """Return whether *key* belongs to the site's subclass of the cache session engine, whatever its prefix."""
    from django.contrib.sessions.backends.cache import SessionStore

    store = import_module(settings.SESSION_ENGINE).SessionStore
    return issubclass(store, SessionStore) and isinstance(key, str) and key.startswith(store.cache_key_prefix)


def _is_session_copy(key: object) -> bool:
    """Return whether *key* belongs to the ``cached_db`` engine or the site's subclass. The cache never serves those.

    That engine changes its database first, ignores a failed ``set``, and trusts any copy. After an outage, an old
    copy would therefore undo each update and logout that happened during it.
    """
    store = getattr(sys.modules.get(settings.SESSION_ENGINE), "SessionStore", None) if settings.configured else None
    prefix = store.cache_key_prefix if store and issubclass(store, cached_db.SessionStore) else CACHED_DB_PREFIX
    return isinstance(key, str) and key.startswith((CACHED_DB_PREFIX, prefix))


def _encode_values(data: Mapping[Any, Any]) -> dict[Any, bytes]:
    return {key: encode_value(value) for key, value in data.items()}


def _add_to_value(transaction: huton.sync.Transaction, bucket_name: bytes, name: bytes, key: Any, delta: Any) -> Any:
    """Add numbers that huton cannot increment by itself, such as floats and integers beyond 64 bits."""
    bucket = transaction.bucket(bucket_name)
    try:
        data = bucket.get(name)
    except huton.WrongType:
        raise TypeError(f"cannot add to the value of {key!r}: expected a number, got a value stored in parts") from None
    if data is None:
        raise _not_found(key)
    value = decode_value(data) + delta
    bucket.set(name, encode_value(value), ttl="keep")
    return value


def _not_found(key: Any) -> ValueError:
    return ValueError(f"Key '{key}' not found")  # The wording of Django's own backends.
