"""The command that gives a bucket a size limit, and what callers read about a bucket's size."""

from __future__ import annotations

from collections.abc import Iterator

import attrs

from huton._util.public import public
from huton.core.kv.bucket_writer import BucketWriter
from huton.core.kv.declarations import LogCommand
from huton.core.kv.field_types import BucketName, SizeLimit
from huton.core.kv.keyspace import BUCKET_COUNT, bucket_key, count_keys, prefix_end
from huton.core.kv.results import ChangeResult
from huton.core.kv.size_limit import SIZE_LIMITS_SINCE, read_account
from huton.core.statemachine import ApplyContext, StateReader, StateWriter


class SetSizeLimit(LogCommand, frozen=True, tag=23):
    """Set the size limit of a bucket in bytes, or remove the limit.

    The command measures and evicts only a few keys. ``Sweep`` commands do the rest. See ``huton.core.kv.size_limit``.
    """

    bucket: BucketName
    limit: SizeLimit | None

    since = SIZE_LIMITS_SINCE

    @property
    def frees_space(self) -> bool:
        return self.limit is None

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        bucket = BucketWriter(context, self.bucket, state)
        changed = bucket.set_size_limit(self.limit)
        bucket.close()
        return ChangeResult(changed)


@public("huton")
@attrs.frozen
class BucketUsage:
    """How much a bucket holds, and how much it may hold. Returned by ``Bucket.usage``.

    Expired keys count until the cluster has deleted them, which usually takes milliseconds.

    Attributes:
        keys: the number of keys.
        size: the bytes of all keys and values, plus 128 for each key, plus the entries of indexes. It is None if the
            bucket has no size limit, and while the cluster is measuring a large bucket that has just been given one.
        size_limit: the size above which keys are evicted, or None if the bucket never evicts.
    """

    keys: int
    size: int | None
    size_limit: int | None


def bucket_usage(reader: StateReader, bucket: bytes) -> BucketUsage:
    """Return the usage of *bucket*."""
    _, limit, size, _ = read_account(reader, bucket) or (bucket, None, None, 0)
    return BucketUsage(count_keys(reader, bucket), size, limit)


def scan_bucket_counts(reader: StateReader, prefix: bytes, start: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the name and key count of each bucket whose name begins with *prefix*, from the name *start* onward."""
    for state_key, record in reader.scan(bucket_key(max(prefix, start)), prefix_end(bucket_key(prefix))):
        yield state_key[1:], BUCKET_COUNT.unpack_from(record)[0]
