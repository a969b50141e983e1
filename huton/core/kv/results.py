"""The results of key-value commands, their encoding, and the error codes of failed commands.

Each result is encoded as an array: its tag, then its fields in order. Nodes of different versions decode them, so never
reuse a tag or change a result's fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from huton.core.kv.field_types import Integer, PackedTime, Revision
from huton.core.kv.limits import RAISED_LIMITS_SINCE, RESULT_BYTES_MAX, limits_at
from huton.errors import CommandFailed, RemoteError

BAD_COMMAND: Final = "bad-command"
"""The error ``code`` of an invalid command."""

BAD_COMMAND_MESSAGE: Final = "not a command of the key-value machine"

VALUE_TOO_LONG: Final = "too-long"
"""The error ``code`` of a command that would make a value exceed its size limit."""

NOT_A_NUMBER: Final = "not-a-number"
"""The error ``code`` of an ``AddDecimal`` whose operand or sum is not a valid decimal number."""

RESULT_TOO_LONG: Final = "answer-too-long"
"""The error ``code`` of a command whose result would exceed ``RESULT_BYTES_MAX``."""


class RevisionResult(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True, tag=1):
    """The result of a write. *revision* is the new mod_revision of every key that was set."""

    revision: Revision


class DeleteResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=2):
    """The result of a deletion. *count* is the number of keys that existed and were deleted."""

    count: Revision


class IncrementResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=3):
    """The result of an increment. *value* is the key's new value."""

    value: Integer


class ChangeResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=4):
    """The result of a conditional change. *changed* is false if the condition was not met and nothing changed."""

    changed: bool


# The following results need data format version 5.


class LengthResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=5):
    """The result of ``Append`` or ``Overwrite``. *length* is the new size of the value in bytes."""

    length: Revision


class SumResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=6):
    """The result of ``AddDecimal``. *value* is the key's new value, a decimal number."""

    value: bytes


class FoundKey(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A key as the ``Get`` command returns it. Unlike ``KeyValue``, it has an expiry time, not a remaining TTL.

    *expiry* is a time on the cluster's replicated clock, encoded as in ``huton.core.kv.ttl``, or 0 if the key never
    expires. *value* is None if the command requested only metadata.
    """

    value: bytes | None
    create_revision: Revision
    mod_revision: Revision
    version: Revision
    expiry: PackedTime


class GetResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=7):
    """The result of ``Get``: the keys in the requested order, with None for each missing key."""

    found: tuple[FoundKey | None, ...]


class FailureResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=8):
    """The error code and message of an operation that failed in a transaction. The operation changed nothing."""

    code: str
    message: str


class CallResult(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True, tag=15):
    """The result of a ``Call``. It needs data format version 9.

    Attributes:
        reply: the command's reply, for ``huton.core.kv.redis.replies.decode_reply``.
        revision: the revision of the command's changes, if it made any.
    """

    reply: bytes
    revision: Revision


class PutResult(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True, tag=25):
    """The result of ``PutJobs``. Like the other results of work queues, it needs data format version 9.

    Attributes:
        id: the id of the first new job. If nothing was added, the id of the job that holds the deduplication key, or 0
            if the slot was refused.
        count: the number of new jobs. Their ids are consecutive.
    """

    id: Revision
    count: Revision


class SettleResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=26):
    """The result of ``SettleJobs``: whether the lease of each settlement was valid, and the command's cluster time."""

    settled: tuple[bool, ...]
    cluster_time: Revision


class Delivery(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True):
    """A job that ``TakeJobs`` has leased.

    Attributes:
        fence: the revision of the take, which identifies this delivery of the job.
        attempt: the number of this try, from 1 to *tries*.
        lease: for how many nanoseconds the take and each renewal keep the lease valid.
        key: the deduplication key, or b"".
        created_at: the cluster time of the put. It is negative for a job from a backup.
    """

    id: Revision
    fence: Revision
    value: bytes
    attempt: Revision
    tries: Revision
    lease: Revision
    priority: Integer
    key: bytes
    created_at: Integer


class TakeResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=27):
    """The result of ``TakeJobs``. *ready* is the number of ready jobs that are left. See also ``SettleResult``."""

    jobs: tuple[Delivery, ...]
    settled: tuple[bool, ...]
    ready: Revision
    cluster_time: Revision


class TakeApartResult(TakeResult, frozen=True, tag=29):
    """The result of ``TakeJobsApart``.

    Attributes:
        levels: the isolation level of each of *jobs*.
        waiting: the highest isolation level among the jobs that the command passed over or stopped at, or 0.
    """

    levels: tuple[Revision, ...]
    waiting: Revision


class JobsResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=28):
    """The number of jobs that were revived or deleted, and the id after which to continue, or 0 at the end."""

    count: Revision
    next_after: Revision


class TransactionResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=9):
    """The result of a transaction.

    Attributes:
        unmet: the index of the first condition that did not hold, or None if all held.
        revision: the revision of all the transaction's changes.
        cluster_time: when the transaction was applied, on the cluster's replicated clock.
        results: one result for each executed operation.
    """

    unmet: Revision | None
    revision: Revision
    cluster_time: Revision
    results: tuple[
        RevisionResult
        | DeleteResult
        | IncrementResult
        | ChangeResult
        | LengthResult
        | SumResult
        | GetResult
        | CallResult
        | PutResult
        | SettleResult
        | LockResult
        | FailureResult,
        ...,
    ]


class LockResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=10):
    """The result of acquiring or renewing a lock. Times are on the cluster's replicated clock.

    Attributes:
        fence: the fencing token (the revision at which the lock was acquired), or 0 if the caller is not the holder.
        until: when the lock expires. If *fence* is 0, this is instead the earliest time at which the caller may acquire
            the lock, unless the lock's holder or queue changes first.
        cluster_time: when the command was applied.
    """

    fence: Revision
    until: Revision
    cluster_time: Revision


class HitResult(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=14):
    """The result of a ``Hit`` on a rate limiter. It needs data format version 9.

    Attributes:
        remaining: the number of whole tokens that are left.
        retry_after: 0 if the hit was allowed, and otherwise the nanoseconds until the limiter has enough tokens.
        reset_after: the nanoseconds until the limiter is full.
    """

    remaining: Revision
    retry_after: Revision
    reset_after: Revision


CommandResult = (
    RevisionResult
    | DeleteResult
    | IncrementResult
    | ChangeResult
    | LengthResult
    | SumResult
    | GetResult
    | FailureResult
    | TransactionResult
    | LockResult
    | HitResult
    | CallResult
    | PutResult
    | SettleResult
    | TakeResult
    | TakeApartResult
    | JobsResult
)

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final[msgspec.msgpack.Decoder[CommandResult]] = msgspec.msgpack.Decoder(CommandResult)


encode_result: Final[Callable[[CommandResult], bytes]] = _ENCODER.encode
"""Encodes a command's result.

This is the msgspec encoder's bound method, not a wrapper, which saves a function call for every write on every member.
"""


def decode_result(data: bytes) -> CommandResult:
    """Decode the result of a command.

    Raises:
        RemoteError: *data* is not a valid result.
    """
    try:
        return _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise RemoteError(f"invalid result from the key-value state machine: {error}") from None


def check_result_size(size: int, data_version: int = RAISED_LIMITS_SINCE) -> None:
    """Check that a result of *size* bytes is small enough to be stored.

    Raises:
        CommandFailed: *size* exceeds the limit of *data_version*.
    """
    limit = min(RESULT_BYTES_MAX, limits_at(data_version).result_bytes)  # The simulator lowers the constant.
    if size > limit:
        raise CommandFailed(RESULT_TOO_LONG, f"the answer would be over {limit} bytes; nothing was written")
