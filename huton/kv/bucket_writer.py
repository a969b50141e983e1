"""Apply a command's changes to one bucket, and maintain its key count and expiry index.

Expired keys are treated as absent. Each change to a key is recorded for watchers as a
``huton.statemachine.ChangeRecord`` whose namespace is the bucket.
"""

from __future__ import annotations

from typing import Final

from huton.errors import CommandFailed
from huton.kv.absence_marks import LAST_MARK_EXPIRY_KEY, MARK_RECORD, get_mark, mark_key
from huton.kv.keyspace import (
    BUCKET_COUNT,
    HAS_CLEARED_KEY,
    HEADER,
    LAST_BUCKET_NUMBER_KEY,
    NEXT_EXPIRY_KEY,
    NO_TTL_PREFIX,
    STRING_KIND,
    bucket_key,
    bucket_prefix,
    cleared_prefix_key,
    expiry_key,
    is_expired,
    next_header,
    numbered_prefix,
    pack_header,
    record_expiry,
    record_revisions,
)
from huton.kv.limits import TTL_NS_MAX
from huton.kv.results import BAD_COMMAND
from huton.kv.ttl import LONG_TTL_NS_MAX, pack_time, unpack_time
from huton.statemachine import StateWriter
from huton.statemachine.context import ApplyContext

__all__ = [
    "BUCKET_CLEARED",
    "DELETED",
    "EXPIRED",
    "SET",
    "TTL",
    "BucketWriter",
    "schedule_expiry",
]

SET: Final = "set"
TTL: Final = "ttl"
"""The kind of change that watchers see when a key gets a new TTL. The key's value and revisions are unchanged."""
DELETED: Final = "deleted"
EXPIRED: Final = "expired"
BUCKET_CLEARED: Final = "cleared"
"""The kind of change that watchers see when a bucket is cleared. Users see this string, so it must not change."""


class BucketWriter:
    """Reads and writes one bucket on behalf of a command. Call ``close`` after making changes.

    Attributes:
        name: the bucket's name.
        revision: the command's revision.
        cluster_time: the command's timestamp on the cluster's replicated clock.
    """

    def __init__(self, context: ApplyContext, name: bytes, state: StateWriter) -> None:
        self._data_version = context.version
        self._state = state
        self.name = name
        self._key = bucket_key(name)
        self._record = state.get_cached(self._key)
        self._is_new = self._record is None and context.version > 1
        self._prefix = _next_prefix(state) if self._is_new else bucket_prefix(self._record, name)
        # The net change in the number of keys.
        self._count_delta = 0
        # The records of expired keys that ``get`` has seen. They stay stored until a ``Sweep`` command deletes them or
        # a write overwrites them.
        self._expired: dict[bytes, bytes] = {}
        self._changes = context.changes
        self.revision = context.revision
        self.cluster_time = context.cluster_time

    def expiry_after(self, ttl: int) -> int:
        """Return the time at which a key expires if the current command gives it this *ttl*.

        Both *ttl* and the result use the 64-bit encoding of ``huton.kv.ttl``, which is nanoseconds except for very
        large times.

        Raises:
            CommandFailed: *ttl* exceeds ``LONG_TTL_NS_MAX``.
        """
        if ttl <= TTL_NS_MAX:
            return pack_time(self.cluster_time + ttl)
        ttl_ns = unpack_time(ttl)
        if ttl_ns > LONG_TTL_NS_MAX:
            raise CommandFailed(BAD_COMMAND, "the time to live is too long")
        return pack_time(self.cluster_time + ttl_ns)

    def get(self, key: bytes) -> bytes | None:
        """Return the record of *key*, or None if the key is absent or expired."""
        record = self._state.get(self._prefix + key)
        if record is not None and is_expired(record, self.cluster_time):
            self._expired[key] = record
            return None
        return record

    def put(self, key: bytes, old: bytes | None, value: bytes, expiry: int = 0) -> None:
        """Set *key* to *value*. *old* is the key's current record. The key expires at *expiry*; 0 means never."""
        revision = self.revision
        created, version = revision, 0
        stored = old or self._expired.get(key)
        if stored is None:
            self._count_delta += 1
        elif old is None:
            self._record_change(EXPIRED, key, None, stored)
        if old is not None:
            created, _, version = record_revisions(old)
        elif self._state.get_cached(LAST_MARK_EXPIRY_KEY) is not None:
            self._unmark(key)
        self._schedule_expiry(key, 0 if stored is None else record_expiry(stored), expiry)
        record = pack_header(created, revision, version + 1, self._data_version, expiry) + value
        self._state.put(self._prefix + key, record)
        self._record_change(SET, key, record, old)

    def set(self, key: bytes, value: bytes) -> None:
        """Set *key* without a TTL. This is faster than ``put`` if the key exists and has no TTL."""
        state_key = self._prefix + key
        old = self._state.get(state_key)
        if old is None or not old.startswith(NO_TTL_PREFIX):
            self.put(key, old and self.get(key), value)
            return
        record = next_header(old, self.revision) + value
        self._state.put(state_key, record)
        self._changes.record(self.revision, SET, self.name, key, new=record, old=old)

    def put_all(self, items: dict[bytes, bytes]) -> None:
        """Set all keys in *items*, without a TTL.

        For speed, this method handles the common cases itself instead of calling ``put``: new keys, and existing keys
        that have no TTL.
        """
        get, put = self._state.get, self._state.put
        prefix, name, revision, changes, size = self._prefix, self.name, self.revision, self._changes, HEADER.size
        new_key_header = HEADER.pack(size, STRING_KIND, revision, revision, 1)
        has_marks = self._state.get_cached(LAST_MARK_EXPIRY_KEY) is not None
        for key, value in items.items():
            state_key = prefix + key
            old = get(state_key)
            if (old is not None and old[0] != size) or self._data_version == 1:
                self.put(key, self.get(key), value)
                continue
            if old is None:
                self._count_delta += 1
                record = new_key_header + value
                if has_marks:
                    self._unmark(key)
            else:
                record = next_header(old, revision) + value
            put(state_key, record)
            changes.record(revision, SET, name, key, new=record, old=old)

    def expire(self, key: bytes, record: bytes, value: bytes, expiry: int) -> None:
        """Make *key* expire at *expiry*; 0 means never. *record* and *value* are the key's current record and value."""
        self._schedule_expiry(key, record_expiry(record), expiry)
        changed = pack_header(*record_revisions(record), self._data_version, expiry) + value
        self._state.put(self._prefix + key, changed)
        self._record_change(TTL, key, changed, record)

    def remove(self, key: bytes, record: bytes) -> None:
        """Delete *key*, whose current record is *record*."""
        self._schedule_expiry(key, record_expiry(record), 0)
        self._state.delete(self._prefix + key)
        self._count_delta -= 1
        self._record_change(DELETED, key, None, record)

    def mark_absent(self, key: bytes, expiry: int) -> None:
        """Store a mark stating that *key* does not exist. Creating the key removes the mark.

        A transaction can later check the mark, with a ``StayedAbsent`` condition, to prove that the key was not created
        meanwhile. Unless the key is created, the mark lasts at least until *expiry*. See ``huton.kv.absence_marks``.
        """
        state, state_key = self._state, mark_key(self.name, key)
        revision, old_expiry = get_mark(state, state_key)
        if old_expiry >= expiry:
            return
        state.put(state_key, MARK_RECORD.pack(revision if self.cluster_time < old_expiry else self.revision, expiry))
        schedule_expiry(state, state_key, b"", old_expiry, expiry)
        last = int.from_bytes(state.get_cached(LAST_MARK_EXPIRY_KEY) or b"", "big")
        if last < expiry:
            state.put(LAST_MARK_EXPIRY_KEY, expiry.to_bytes(8, "big"))
            schedule_expiry(state, LAST_MARK_EXPIRY_KEY, b"", last, expiry)

    def _unmark(self, key: bytes) -> None:
        """Delete the record that ``mark_absent`` stored for *key*, because the key is now being created."""
        state_key = mark_key(self.name, key)
        expiry = get_mark(self._state, state_key)[1]
        if expiry:
            self._state.delete(state_key)
            schedule_expiry(self._state, state_key, b"", expiry, 0)

    def remove_expired(self, state_key: bytes) -> bool:
        """Delete the expired record at *state_key* if it belongs to this bucket. Return whether it was deleted."""
        if not state_key.startswith(self._prefix):
            return False
        self._record_change(EXPIRED, state_key[len(self._prefix) :], None, self._state.get(state_key))
        self._state.delete(state_key)
        self._count_delta -= 1
        return True

    def clear(self) -> int:
        """Remove all keys from the bucket, and return how many were removed.

        The keys' records stay on disk for now. Later ``Sweep`` commands delete them in batches to reclaim the space.
        """
        if self._record is None:
            return 0
        self._state.delete(self._key)
        self._state.put(cleared_prefix_key(self._prefix), self._prefix)
        self._state.put(HAS_CLEARED_KEY, b"")
        self._record_change(BUCKET_CLEARED, b"", None, None)
        count: int = BUCKET_COUNT.unpack_from(self._record)[0]
        return count

    def close(self) -> None:
        """Update the key count in the bucket's record. The record exists only while the bucket has keys."""
        if not self._count_delta:
            return
        record = self._record
        count = self._count_delta if record is None else BUCKET_COUNT.unpack_from(record)[0] + self._count_delta
        if not count:
            self._state.delete(self._key)
            return
        if self._is_new:
            self._state.put(LAST_BUCKET_NUMBER_KEY, self._prefix[2:])
        rest = self._prefix if self._is_new else b"" if record is None else record[BUCKET_COUNT.size :]
        self._state.put(self._key, BUCKET_COUNT.pack(count) + rest)

    def _record_change(self, kind: str, key: bytes, new: bytes | None, old: bytes | None) -> None:
        """Record a change for watchers."""
        self._changes.record(self.revision, kind, self.name, key, new=new, old=old)

    def _schedule_expiry(self, key: bytes, old_expiry: int, expiry: int) -> None:
        """Update the index of expiry times: *key* now expires at *expiry* instead of *old_expiry*. 0 means never."""
        if old_expiry == expiry:
            return
        schedule_expiry(self._state, self._prefix + key, self.name, old_expiry, expiry)


def schedule_expiry(state: StateWriter, state_key: bytes, bucket: bytes, old_expiry: int, expiry: int) -> None:
    """Update the index of expiry times after the expiry of *state_key* changed from *old_expiry* to *expiry*.

    *bucket* is the bucket that the key belongs to. An expiry of 0 means that the key is not in the index.
    """
    if old_expiry:
        state.delete(expiry_key(old_expiry, state_key))
    if expiry:
        record = expiry_key(expiry, state_key)
        state.put(record, bucket)
        due = state.get_cached(NEXT_EXPIRY_KEY)
        if due is None or record[1:] < due:
            state.put(NEXT_EXPIRY_KEY, record[1:])


def _next_prefix(state: StateWriter) -> bytes:
    """Return the key prefix for a new bucket. Bucket numbers are never reused."""
    last = state.get_cached(LAST_BUCKET_NUMBER_KEY)
    return numbered_prefix(1 if last is None else int.from_bytes(last, "big") + 1)
