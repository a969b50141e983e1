"""Operations on byte string values, including counters.

A TTL is measured on the cluster's replicated clock and encoded as in ``huton.core.kv.ttl``; None means no expiry.
"""

from __future__ import annotations

import re
from typing import Annotated, Final

from huton.core.kv.bucket_writer import BucketWriter
from huton.core.kv.declarations import Operation
from huton.core.kv.field_types import Integer, Key, LongTtl, OneToKeysMax, Revision, Size
from huton.core.kv.keyspace import record_expiry, record_revisions, record_value
from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN, OnlyIf
from huton.core.kv.results import VALUE_TOO_LONG, IncrementResult, LengthResult, RevisionResult, SumResult
from huton.core.kv.values.decimals import add_decimals
from huton.errors import CommandFailed, CompareFailed, NotAnInteger

_DECIMAL: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
"""Matches an integer in canonical decimal form, the only form that Redis accepts."""


class Set(Operation, frozen=True, gc=False, tag=1):
    """Set one key.

    With *only_if*, fail with ``CompareFailed`` unless the key is absent or present, as specified.
    """

    key: Key
    value: bytes
    only_if: OnlyIf | None = None

    def apply(self, bucket: BucketWriter) -> RevisionResult:
        old = bucket.get(self.key)
        _check_only_if(old, self.only_if)
        bucket.put(self.key, old, self.value)
        return RevisionResult(bucket.revision)


class SetMany(Operation, frozen=True, tag=2):
    """Set keys atomically at one revision; for a repeated key the last value wins."""

    items: Annotated[tuple[tuple[Key, bytes], ...], OneToKeysMax]

    @property
    def key_count(self) -> int:
        return len(self.items)

    def apply(self, bucket: BucketWriter) -> RevisionResult:
        bucket.put_all(dict(self.items))
        return RevisionResult(bucket.revision)


class CompareAndSet(Operation, frozen=True, tag=4):
    """Set one key if its mod_revision is *expected_revision* (0 for an absent key)."""

    key: Key
    value: bytes
    expected_revision: Revision

    def apply(self, bucket: BucketWriter) -> RevisionResult:
        old = bucket.get(self.key)
        _check_revision(old, self.expected_revision)
        bucket.put(self.key, old, self.value)
        return RevisionResult(bucket.revision)


class SetWithOptions(Operation, frozen=True, tag=6):
    """Set several keys atomically and give them the TTL *ttl*.

    If *keep_ttl* is true, each key keeps its current TTL instead. Fail with ``CompareFailed`` and set nothing unless
    every key satisfies *only_if* and *expected_revision*.
    """

    items: Annotated[tuple[tuple[Key, bytes], ...], OneToKeysMax]
    ttl: LongTtl | None = None
    keep_ttl: bool = False
    only_if: OnlyIf | None = None
    expected_revision: Revision | None = None

    since = 2

    @property
    def key_count(self) -> int:
        return len(self.items)

    def apply(self, bucket: BucketWriter) -> RevisionResult:
        items = dict(self.items)
        found = [(key, bucket.get(key)) for key in items]
        for _, old in found:
            _check_only_if(old, self.only_if)
            if self.expected_revision is not None:
                _check_revision(old, self.expected_revision)
        expiry = 0 if self.ttl is None else bucket.expiry_after(self.ttl)
        bucket.check_fits(items)
        for key, old in found:
            keeps_ttl = self.keep_ttl and old is not None
            bucket.put(key, old, items[key], record_expiry(old) if keeps_ttl and old is not None else expiry)
        return RevisionResult(bucket.revision)


class Increment(Operation, frozen=True, tag=5):
    """Add *amount* to a key's value, a signed 64-bit integer in decimal.

    A missing key counts as 0.
    """

    key: Key
    amount: Integer = 1

    def apply(self, bucket: BucketWriter) -> IncrementResult:
        return _increment(bucket, self.key, self.amount, None)


class IncrementWithTtl(Operation, frozen=True, tag=8):
    """Like ``Increment``, but a newly created key gets the TTL *ttl*."""

    key: Key
    amount: Integer
    ttl: LongTtl

    since = 2

    def apply(self, bucket: BucketWriter) -> IncrementResult:
        return _increment(bucket, self.key, self.amount, self.ttl)


class Append(Operation, frozen=True, tag=12):
    """Append *value* to a key's value, creating the key if needed and keeping its TTL.

    Fail with ``VALUE_TOO_LONG`` if the new value would exceed *bytes_max*, the limit configured on the submitting node.
    """

    key: Key
    value: bytes
    bytes_max: Size

    since = 5

    def apply(self, bucket: BucketWriter) -> LengthResult:
        old = bucket.get(self.key)
        value = _value_or_empty(old)
        _check_length(len(value) + len(self.value), self.bytes_max)
        return _put_keeping_ttl(bucket, self.key, old, value + self.value)


class Overwrite(Operation, frozen=True, tag=13):
    """Overwrite a key's value with *value* at *offset*, padding with zero bytes.

    An empty *value* changes nothing. Missing keys, the TTL and *bytes_max* are handled as in ``Append``.
    """

    key: Key
    offset: Size
    value: bytes
    bytes_max: Size

    since = 5

    def apply(self, bucket: BucketWriter) -> LengthResult:
        old = bucket.get(self.key)
        value, part, offset = _value_or_empty(old), self.value, self.offset
        if not part:
            return LengthResult(len(value))
        end = offset + len(part)
        _check_length(end, self.bytes_max)
        return _put_keeping_ttl(bucket, self.key, old, value[:offset].ljust(offset, b"\0") + part + value[end:])


class AddDecimal(Operation, frozen=True, tag=14):
    """Add *amount* to a decimal number, which may have a fraction; a missing key counts as 0.

    Fail with ``NOT_A_NUMBER`` if an operand is invalid or the sum is too large. See
    ``huton/core/kv/values/decimals.py``.
    """

    key: Key
    amount: bytes

    since = 5

    def apply(self, bucket: BucketWriter) -> SumResult:
        old = bucket.get(self.key)
        total = add_decimals(b"0" if old is None else record_value(old), self.amount)
        _put_keeping_ttl(bucket, self.key, old, total)
        return SumResult(total)


def _increment(bucket: BucketWriter, key: bytes, amount: int, ttl: int | None) -> IncrementResult:
    old = bucket.get(key)
    value = add_integer(None if old is None else record_value(old), amount)
    if old is not None:
        expiry = record_expiry(old)
    else:
        expiry = 0 if ttl is None else bucket.expiry_after(ttl)
    bucket.put(key, old, b"%d" % value, expiry)
    return IncrementResult(value)


def _check_only_if(old: bytes | None, only_if: OnlyIf | None) -> None:
    if only_if is not None and (old is None) != (only_if == "absent"):
        raise CompareFailed("the key does not exist" if old is None else "the key exists already")


def _check_revision(old: bytes | None, expected: int) -> None:
    found = 0 if old is None else record_revisions(old)[1]
    if found != expected:
        raise CompareFailed(f"the key is {_describe_revision(found)}, expected {_describe_revision(expected)}")


def _describe_revision(revision: int) -> str:
    return f"at revision {revision}" if revision else "absent"


def add_integer(value: bytes | None, amount: int) -> int:
    """Return *value*, a signed 64-bit integer in decimal, plus *amount*. None counts as 0.

    Raises:
        NotAnInteger: *value* or the sum is not such an integer.
    """
    number = 0
    if value is not None and (
        _DECIMAL.fullmatch(value) is None or not INTEGER_MIN <= (number := int(value)) <= INTEGER_MAX
    ):
        raise NotAnInteger("the value is no 64-bit integer in decimal")
    if not INTEGER_MIN <= number + amount <= INTEGER_MAX:
        raise NotAnInteger("the sum is out of the range of 64 bits")
    return number + amount


def _value_or_empty(record: bytes | None) -> bytes:
    return b"" if record is None else record_value(record)


def _check_length(length: int, bytes_max: int) -> None:
    if length > bytes_max:
        raise CommandFailed(VALUE_TOO_LONG, f"a value of {length} bytes: at most {bytes_max}")


def _put_keeping_ttl(bucket: BucketWriter, key: bytes, old: bytes | None, value: bytes) -> LengthResult:
    """Set *key* to *value*, keeping its TTL."""
    bucket.put(key, old, value, 0 if old is None else record_expiry(old))
    return LengthResult(len(value))
