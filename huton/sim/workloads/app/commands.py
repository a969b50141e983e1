"""The effect of each log command on the reference model.

Clients submit every operation in ``OPERATIONS``, alone and in transactions, with random values for all fields. That
covers the commands and options that only the Redis and HTTP servers use. To simulate a new operation, add it here.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from fractions import Fraction
from typing import Any, Final

from huton._api.arguments import EXPIRE_CONDITIONS
from huton.core.kv import commands, conditions, results
from huton.core.kv.commands import TTL_NS_MAX, Operation, TransactionCommand
from huton.core.kv.limits import RAISED_LIMITS_SINCE, V9_KEY_BYTES_MAX
from huton.core.kv.redis.refusals import REFUSALS_ABORT_SINCE
from huton.core.kv.results import BAD_COMMAND, NOT_A_NUMBER, VALUE_TOO_LONG
from huton.core.kv.ttl import LONG_TTL_SINCE, pack_time, unpack_time
from huton.errors import CommandFailed, CompareFailed
from huton.sim.workloads.app.model import NEVER, BucketModel, StoreModel


def packed_expiry(expiry: int) -> int:
    """Return the model's *expiry* time as commands and results encode it."""
    return 0 if expiry == NEVER else pack_time(expiry)


def _ttl(operation: Any) -> int | None:
    ttl = getattr(operation, "ttl", None)
    return None if ttl is None else unpack_time(ttl)


def _set(bucket: BucketModel, operation: Any) -> results.RevisionResult:
    items = dict(operation.items) if hasattr(operation, "items") else {operation.key: operation.value}
    only_if, revision = getattr(operation, "only_if", None), getattr(operation, "expected_revision", None)
    keep_ttl = getattr(operation, "keep_ttl", False)
    return results.RevisionResult(bucket.write(items, _ttl(operation), only_if, revision, keep_ttl=keep_ttl))


def _increment(bucket: BucketModel, operation: Any) -> results.IncrementResult:
    return results.IncrementResult(bucket.add(operation.key, operation.amount, _ttl(operation)))


def _expire(bucket: BucketModel, operation: commands.Expire) -> results.ChangeResult:
    when = {stored: public for public, stored in EXPIRE_CONDITIONS.items()}[operation.when] if operation.when else None
    changed = bucket.set_ttl(operation.key, _ttl(operation), when, operation.expected_revision)
    return results.ChangeResult(changed)


def _append(bucket: BucketModel, operation: commands.Append) -> results.LengthResult:
    value = (bucket.get(operation.key) or b"") + operation.value
    if len(value) > operation.bytes_max:
        raise CommandFailed(VALUE_TOO_LONG, "")
    bucket.update(operation.key, value)
    return results.LengthResult(len(value))


def _overwrite(bucket: BucketModel, operation: commands.Overwrite) -> results.LengthResult:
    value, end = bytearray(bucket.get(operation.key) or b""), operation.offset + len(operation.value)
    if operation.value:
        if end > operation.bytes_max:
            raise CommandFailed(VALUE_TOO_LONG, "")
        value.extend(bytes(max(0, end - len(value))))
        value[operation.offset : end] = operation.value
        bucket.update(operation.key, bytes(value))
    return results.LengthResult(len(value))


def _add_decimal(bucket: BucketModel, operation: commands.AddDecimal) -> results.SumResult:
    old = bucket.get(operation.key)
    terms = (b"0" if old is None else old, operation.amount)
    if not all(re.fullmatch(rb"-?(\d+\.?\d*|\.\d+)", term) for term in terms):
        raise CommandFailed(NOT_A_NUMBER, "")
    scaled = round(sum(Fraction(term.decode()) for term in terms) * 10**17)
    total = (b"%s%d.%017d" % (b"-" * (scaled < 0), *divmod(abs(scaled), 10**17))).rstrip(b"0").rstrip(b".")
    bucket.update(operation.key, total)
    return results.SumResult(total)


def _get(bucket: BucketModel, operation: commands.Get) -> results.GetResult:
    def found(key: bytes) -> results.FoundKey | None:
        stored = bucket.find(key)
        if stored is None:
            return None
        value = stored.value if operation.values else None
        return results.FoundKey(value, stored.created, stored.modified, stored.version, packed_expiry(stored.expiry))

    return results.GetResult(tuple(map(found, operation.keys)))


def _mark_absent(bucket: BucketModel, operation: commands.MarkAbsent) -> results.RevisionResult:
    store, mark = bucket.store, (bucket.name, operation.key)
    if bucket.find(operation.key) is None:
        revision, expiry = store.marks.get(mark, (store.revision, 0))
        store.marks[mark] = revision, max(expiry, store.time + operation.ttl)
    return results.RevisionResult(store.revision)


OPERATIONS: Final[Mapping[type[Operation], Callable[[BucketModel, Any], Any]]] = {
    commands.Set: _set,
    commands.SetMany: _set,
    commands.SetWithOptions: _set,
    commands.CompareAndSet: _set,
    commands.Increment: _increment,
    commands.IncrementWithTtl: _increment,
    commands.Append: _append,
    commands.Overwrite: _overwrite,
    commands.AddDecimal: _add_decimal,
    commands.Delete: lambda bucket, operation: results.DeleteResult(bucket.delete(*operation.keys)),
    commands.Clear: lambda bucket, operation: results.DeleteResult(bucket.clear()),
    commands.Expire: _expire,
    commands.Get: _get,
    commands.MarkAbsent: _mark_absent,
}
"""For each operation, the function that applies it to the model and returns its result."""


def _at_revision(bucket: BucketModel, condition: conditions.AtRevision) -> bool:
    stored = bucket.find(condition.key)
    return ((0 if stored is None else stored.modified) in condition.revisions) != condition.negate


def _expiry_is(bucket: BucketModel, condition: conditions.ExpiryIs) -> bool:
    stored = bucket.find(condition.key)
    return stored is not None and packed_expiry(stored.expiry) == condition.expiry


def _range_unchanged(bucket: BucketModel, condition: conditions.RangeUnchanged) -> bool:
    found = bucket.scan(start=condition.start, stop=condition.stop)
    return len(found) == condition.count and all(entry.mod_revision <= condition.revision for entry in found)


def _stayed_absent(bucket: BucketModel, condition: conditions.StayedAbsent) -> bool:
    mark = bucket.store.marks.get((bucket.name, condition.key))
    return mark is not None and mark[0] <= condition.revision


CONDITIONS: Final[Mapping[type, Callable[[BucketModel, Any], bool]]] = {
    conditions.AtRevision: _at_revision,
    conditions.ValueIs: lambda bucket, condition: bucket.get(condition.key) == condition.value,
    conditions.ExpiryIs: _expiry_is,
    conditions.RangeUnchanged: _range_unchanged,
    conditions.StayedAbsent: _stayed_absent,
}
"""For each condition on a bucket, the function that evaluates it on the model."""


def execute(store: StoreModel, command: Operation | TransactionCommand, version: int, expired_keys_max: int) -> object:
    """Apply *command* to *store*, and return its result. A ``FailureResult`` has no message.

    Args:
        version: the cluster's data version.
        expired_keys_max: the most expired keys that a range may contain and still count as unchanged.

    Raises:
        CommandFailed: the command fails, and the caller must discard *store*.
    """
    if isinstance(command, Operation):
        _check_version(command, version)
        return OPERATIONS[type(command)](BucketModel(store, command.bucket), command)
    for part in (*command.conditions, *command.then, *command.otherwise):
        _check_version(part, version)
    if sum(getattr(condition, "count", 0) for condition in command.conditions) > (250_000 if version >= 10 else 10_000):
        raise CommandFailed(BAD_COMMAND, "")
    holds = [_holds(store, condition, expired_keys_max) for condition in command.conditions]
    outcomes = []
    for operation in command.then if all(holds) else command.otherwise:
        assert isinstance(operation, Operation)
        try:
            outcomes.append(OPERATIONS[type(operation)](BucketModel(store, operation.bucket), operation))
        except CommandFailed as error:
            # The limits on values and TTLs are huton's own.
            if error.code in (VALUE_TOO_LONG, BAD_COMMAND) and version >= REFUSALS_ABORT_SINCE:
                raise
            if not (command.continue_on_error or isinstance(error, CompareFailed)):
                raise
            outcomes.append(results.FailureResult(error.code, ""))
    unmet = None if all(holds) else holds.index(False)
    return results.TransactionResult(unmet, store.revision, store.time, tuple(outcomes))


def _holds(store: StoreModel, condition: Any, expired_keys_max: int) -> bool:
    if isinstance(condition, conditions.RangeUnchanged):
        expired = [
            key
            for key, stored in store.buckets[condition.bucket].items()
            if stored.expiry <= store.time
            and condition.start <= key
            and (condition.stop is None or key < condition.stop)
        ]
        if len(expired) > expired_keys_max:
            return False
    return CONDITIONS[type(condition)](BucketModel(store, condition.bucket), condition)


def _check_version(part: Any, version: int) -> None:
    keys = [getattr(part, "key", b""), *getattr(part, "keys", ()), *dict(getattr(part, "items", ()))]
    keys += [(getattr(part, bound, None) or b"")[:-1] for bound in ("start", "stop")]
    if version < RAISED_LIMITS_SINCE and max(map(len, keys)) > V9_KEY_BYTES_MAX:
        raise CommandFailed(BAD_COMMAND, "")
    is_long = (_ttl(part) or 0) > TTL_NS_MAX or getattr(part, "expiry", 0) >= 1 << 63
    if getattr(part, "since", 1) > version or (is_long and version < LONG_TTL_SINCE):
        raise CommandFailed(BAD_COMMAND, "")
