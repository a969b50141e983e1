"""Apply adjacent additions to collections as one batch, which decodes and encodes each page only once.

Each command keeps its own revision, result and change event. The state afterwards is byte for byte that of separate
commands, so members need not agree on where a batch ends.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from huton.core.kv.keyspace import ELEMENT_OVERHEAD_BYTES, SUMMARY, without_root
from huton.core.kv.limits import RAISED_LIMITS_SINCE, limits_at
from huton.core.kv.redis.call_context import CallContext, CallEnvironment
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import find_row
from huton.core.kv.redis.replies import encode_reply
from huton.core.kv.results import CallResult, encode_result
from huton.core.kv.scratch import ScratchState
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import ApplyContext, StateWriter

ADDITIONS: Final = (b"HSET", b"LPUSH", b"RPUSH", b"SADD", b"ZADD")
"""Each of these commands opens only its first key, never empties it, uses no time or randomness, and has a short reply.
"""

CALL_PREFIX: Final = msgspec.msgpack.encode(Call(b"", ()))[:2]
"""The first bytes of an encoded ``Call``."""

COMMAND_BYTES_MAX: Final = 4_096
"""A larger command is applied alone, because a batch would save little of its cost."""

WORK_FACTOR: Final = 32
WRITTEN_BYTES_FACTOR: Final = 4_096
"""Upper bounds on the work and the written bytes of a separate command, for each unit of work of its batch.

A batch counts at least 10 units for each record that any of its commands uses. A separate command counts at most 160 to
read and write the largest page, and the same as the batch for everything else. A batch within this fraction of the
limits therefore holds no command that would exceed them.
"""

_decode_call: Final = msgspec.msgpack.Decoder(Call).decode


def apply_additions(
    context: ApplyContext, commands: list[bytes], state: StateWriter, changes_bytes_max: int
) -> list[bytes]:
    """Apply the leading *commands* that are ``ADDITIONS`` in one bucket without a size limit. See ``BatchApply``."""
    if context.version < RAISED_LIMITS_SINCE:
        return []  # The earlier limit on work leaves no room for ``WORK_FACTOR``.
    limits = limits_at(context.version)
    bytes_max = min(COMMAND_BYTES_MAX, limits.command_bytes)
    call = _decode_addition(commands[0], bytes_max)
    if call is None:
        return []
    meter = WorkMeter(min(limits.work // WORK_FACTOR, limits.written_bytes // WRITTEN_BYTES_FACTOR), context.version)
    scratch, bucket = ScratchState(state, meter), call.bucket
    batch = _Batch(CallEnvironment(context, meter, 0, 0, call.bytes_max), scratch, bucket)
    if batch.bucket.account is not None:
        return []
    results = [batch.apply(call)]
    while len(results) < len(commands):
        if call.words[0] in (b"LPUSH", b"RPUSH"):
            results += batch.repeat_push(call, commands[len(results) :], bytes_max)
            if len(results) == len(commands):
                break
        call = _decode_addition(commands[len(results)], bytes_max)
        if call is None or call.bucket != bucket or context.changes.size > changes_bytes_max:
            break
        if meter.spent > meter.limit // 4:
            break  # Writing the pages is work too.
        results.append(batch.apply(call))
    batch.close()
    scratch.write_to(state)
    return results


def _decode_addition(command: bytes, bytes_max: int) -> Call | None:
    """Decode *command* if it is an addition that is too short to exceed *bytes_max* or its limit for a value."""
    if len(command) > bytes_max or not command.startswith(CALL_PREFIX):
        return None
    call = _decode_call(command)
    return call if call.words[0].upper() in ADDITIONS and len(command) <= call.bytes_max else None


class _Batch(CallContext):
    """A context whose collections stay open from one command to the next."""

    def __init__(self, environment: CallEnvironment, state: StateWriter, bucket: bytes) -> None:
        super().__init__(environment, state, bucket)
        self._headers: dict[bytes, bytes] = {}  # The latest header and summary of each changed key.

    def apply(self, call: Call) -> bytes:
        """Run *call* at the next revision, and return its encoded result."""
        words, bucket = call.words, self.bucket
        reply = find_row(words, bucket.data_version).function(self, words)
        key = words[1]
        record, collection, _ = self._opened[key]
        if collection.store.is_changed:
            collection.store.is_changed = False
            if record is None:
                bucket.put_collection(key, None, collection.type.tag, collection.flush(), 0, replaces=False)
            else:
                old = self._headers.get(key) or without_root(record)
                self._headers[key] = bucket.record_collection_change(key, old, collection.summary())
        if record is None:
            del self._opened[key]
        bucket.revision += 1
        return encode_result(CallResult(encode_reply(reply), bucket.revision - 1))

    def repeat_push(self, last: Call, commands: list[bytes], bytes_max: int) -> list[bytes]:
        """Apply the leading *commands* that push one element where the applied call *last* did, within one page."""
        bucket, head, results = self.bucket, last.words[:2], []
        key = head[1]
        header = self._headers.get(key)
        if header is None:
            return []

        def values() -> Iterator[bytes]:
            for command in commands:
                call = _decode_addition(command, bytes_max)
                if call is None or call.words[:-1] != head or call.bucket != last.bucket:
                    return
                yield call.words[2]

        collection = self._opened[key][1]
        length, size = SUMMARY.unpack(collection.summary())
        for value in collection.trees[0].push_into_leaf(values(), right=head[0] == b"RPUSH"):
            length += 1
            size += len(value) + ELEMENT_OVERHEAD_BYTES
            header = bucket.record_collection_change(key, header, SUMMARY.pack(length, size))
            results.append(encode_result(CallResult(encode_reply(length), bucket.revision)))
            bucket.revision += 1
        self._headers[key], collection.store.is_changed = header, False
        return results

    def close(self) -> None:
        """Store the changed collections."""
        for key, header in self._headers.items():
            self.bucket.store_collection(key, header, self._opened[key][1].flush())
        self.bucket.close()
