"""Operations on keys with any type of value, and on whole buckets."""

from __future__ import annotations

from typing import Final

from huton.core.kv.bucket_writer import BucketWriter
from huton.core.kv.conditions import MARKS_SINCE
from huton.core.kv.declarations import Operation
from huton.core.kv.field_types import Key, Keys, PackedTime, Revision, Ttl
from huton.core.kv.keyspace import record_expiry, record_revisions, record_value
from huton.core.kv.limits import ExpireCondition
from huton.core.kv.results import ChangeResult, DeleteResult, FoundKey, GetResult, RevisionResult, check_result_size

_NEVER: Final = 1 << 64
"""The stand-in expiry time for a key without a TTL, used in comparisons. It is later than any real expiry."""


class Delete(Operation, frozen=True, tag=3):
    """Delete the keys atomically, ignoring missing ones."""

    keys: Keys

    frees_space = True

    @property
    def key_count(self) -> int:
        return len(self.keys)

    def apply(self, bucket: BucketWriter) -> DeleteResult:
        deleted = 0
        for key in self.keys:
            record = bucket.get(key)
            if record is not None:
                bucket.remove(key, record)
                deleted += 1
        return DeleteResult(deleted)


class Expire(Operation, frozen=True, tag=7):
    """Set a key's TTL without changing its revisions. A *ttl* of 0 deletes the key.

    Nothing changes if the key is absent, is not at *expected_revision*, or does not satisfy *when*:

        endless         the key has no TTL
        limited         the key has a TTL
        sooner          the current expiry is earlier than the new one
        later           the current expiry is later than the new one, or the key has no TTL
        limited-later   the key has a TTL, and its expiry is later than the new one
    """

    key: Key
    ttl: PackedTime | None = None
    when: ExpireCondition | None = None
    expected_revision: Revision | None = None

    since = 2

    @property
    def frees_space(self) -> bool:
        return self.ttl == 0

    def apply(self, bucket: BucketWriter) -> ChangeResult:
        record = bucket.get(self.key)
        if record is None or self.expected_revision not in (None, record_revisions(record)[1]):
            return ChangeResult(False)
        old_expiry = record_expiry(record) or _NEVER
        expiry = _NEVER if self.ttl is None else bucket.expiry_after(self.ttl)
        allowed = {
            None: True,
            "endless": old_expiry == _NEVER,
            "limited": old_expiry < _NEVER,
            "sooner": old_expiry < expiry,
            "later": old_expiry > expiry,
            "limited-later": expiry < old_expiry < _NEVER,
        }
        if not allowed[self.when]:
            return ChangeResult(False)
        if self.ttl == 0:
            bucket.remove(self.key, record)
        elif old_expiry != expiry:
            bucket.expire(self.key, record, 0 if expiry == _NEVER else expiry)
        else:
            return ChangeResult(expiry < _NEVER)
        return ChangeResult(True)


class Clear(Operation, frozen=True, tag=9):
    """Delete all keys of a bucket atomically."""

    since = 2
    frees_space = True

    def apply(self, bucket: BucketWriter) -> DeleteResult:
        return DeleteResult(bucket.clear())


class Get(Operation, frozen=True, tag=15):
    """Read the metadata of *keys*, and their values if *values* is true.

    Fail with ``RESULT_TOO_LONG`` if the values exceed ``RESULT_BYTES_MAX`` in total.
    """

    keys: Keys
    values: bool = True

    since = 5
    frees_space = True

    @property
    def key_count(self) -> int:
        return len(self.keys)

    def apply(self, bucket: BucketWriter) -> GetResult:
        found: list[FoundKey | None] = []
        size = 0
        for key in self.keys:
            record = bucket.get(key)
            if record is None:
                found.append(None)
                continue
            value = None
            if self.values:
                size += len(record)
                check_result_size(size, bucket.data_version)
                value = record_value(record)
            found.append(FoundKey(value, *record_revisions(record), record_expiry(record)))
        return GetResult(tuple(found))


class MarkAbsent(Operation, frozen=True, tag=22):
    """If the key does not exist, store a mark that says so.

    The mark lasts for at least *ttl*, but creating the key removes it. A later ``StayedAbsent`` condition uses the mark
    to check that the key has not been created since.
    """

    key: Key
    ttl: Ttl

    since = MARKS_SINCE

    def apply(self, bucket: BucketWriter) -> RevisionResult:
        if bucket.get(self.key) is None:
            bucket.mark_absent(self.key, bucket.expiry_after(self.ttl))
        return RevisionResult(bucket.revision)
