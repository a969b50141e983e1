"""Run operations without storing their effects, so that an open transaction can read its own writes."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from huton.core.kv.declarations import Operation
from huton.core.kv.limits import INTEGER_MAX, KEYS_MAX, VALUE_BYTES_CAP
from huton.core.kv.redis.calls import Call
from huton.core.kv.results import CallResult, CommandResult, FailureResult, GetResult, check_result_size
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.transactions import result_size
from huton.core.kv.values.strings import Overwrite
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import ApplyContext
from huton.errors import CommandFailed, InvalidRequest


class Preview(msgspec.Struct, frozen=True, array_like=True):
    """The result of a ``PreviewQuery``.

    Attributes:
        read_point: the revision and the cluster time of the state that was read.
        mod_revision: the stored key's revision, or 0 if the key is absent.
        results: the requested results, or a single ``FailureResult`` if any operation failed.
        entry: the key's entry after the operations, as ``EntryQuery`` encodes it. Empty if results were requested.
    """

    read_point: tuple[int, int]
    mod_revision: int
    results: tuple[CommandResult, ...]
    entry: bytes


def try_operations(
    bucket: bytes, operations: Sequence[Operation], result_count: int, state: ScratchState
) -> tuple[CommandResult, ...]:
    """Apply *operations* to *state* at the revision 0, and return the last *result_count* results.

    If an operation fails, return only its ``FailureResult``.

    Raises:
        InvalidRequest: an operation is a script or names a bucket other than *bucket*, or the operations are too large.
    """
    # The access policy checks only the bucket of the query, and a script can select any other bucket.
    if any(isinstance(operation, ScriptCall) for operation in operations):
        raise InvalidRequest("a script cannot be previewed")
    if any(name != bucket for operation in operations for name in operation.buckets):
        raise InvalidRequest("expected operations on a single bucket")
    if any(isinstance(operation, Overwrite) and operation.offset > VALUE_BYTES_CAP for operation in operations):
        raise InvalidRequest(f"expected an offset of at most {VALUE_BYTES_CAP} bytes")
    if sum([operation.key_count for operation in operations]) > KEYS_MAX:
        raise InvalidRequest(f"a transaction can write at most {KEYS_MAX} keys")
    # The commit checks that the cluster supports the operations, so any data version is allowed here.
    context, meter = ApplyContext(0, state.cluster_time, 0, INTEGER_MAX), WorkMeter()
    # Other operations do not count their own work, and even a client that may only read can make them fill memory.
    record_meter = WorkMeter()
    results: list[CommandResult] = []
    size = 0
    try:
        for position, operation in enumerate(operations):
            result: CommandResult
            if isinstance(operation, Call):
                result = operation.execute(context, state, meter)
            else:
                metered = ScratchState(state, record_meter)
                result = operation.execute(context, metered)
                record_meter.count_written(metered.changes)
                metered.write_to(state)
            if position >= len(operations) - result_count:
                size += result_size(result) if isinstance(result, GetResult | CallResult) else 0
                check_result_size(size)
                results.append(result)
    except CommandFailed as error:
        return (FailureResult(error.code, str(error)),)
    return tuple(results)
