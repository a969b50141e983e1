"""Find out, without writing anything, whether Redis commands add jobs to a queue.

Libraries keep their queues in lists, streams, sets and sorted sets, and change them with commands, transactions and
scripts. Their workers use the same commands to record, finish and requeue jobs, so only the effect tells the two apart:
a *push* makes such a collection longer, and removes nothing.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import attrs

from huton.core.kv.keyspace import get_record, record_kind, record_length, value_size
from huton.core.kv.redis.calls import Call
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.trees import tree
from huton.core.kv.trees.collection import LIST, SET, SORTED_SET, STREAM
from huton.core.kv.work import TOO_MUCH_WORK, WorkMeter
from huton.core.statemachine import ApplyContext, StateReader
from huton.errors import CommandFailed

PUSH_COMMANDS: Final = {
    **dict.fromkeys((b"LINSERT", b"LPUSH", b"LPUSHX", b"RPUSH", b"RPUSHX"), LIST.tag),
    **dict.fromkeys((b"SADD", b"SDIFFSTORE", b"SINTERSTORE", b"SUNIONSTORE"), SET.tag),
    **dict.fromkeys((b"ZADD", b"ZINCRBY"), SORTED_SET.tag),
    **dict.fromkeys((b"ZDIFFSTORE", b"ZINTERSTORE", b"ZRANGESTORE", b"ZUNIONSTORE"), SORTED_SET.tag),
    b"XADD": STREAM.tag,
}
"""The commands that add to their first key, with the tag of its type. A hash has no pop, and can always be deleted."""

RECORD_OVERHEAD_BYTES: Final = 32
"""Roughly what the storage adds to each record."""

TRIAL_WORK_MAX: Final = 1_000_000
"""Trying the commands delays the node, so it ends after this much work, which is about 0.1 s."""

_CELERY_FOLLOW_UP: Final = re.compile(rb'"parent_id": ?"|"retries": ?[1-9]')


@attrs.frozen
class Push:
    """An addition to the collection at *key*, which has the type tag *kind*.

    Attributes:
        length, size: the collection's elements and bytes before the addition.
        index_bytes: the space for the member index that a short sorted set builds all at once when it outgrows a page.
    """

    bucket: bytes
    key: bytes
    kind: int
    length: int
    size: int
    index_bytes: int


def find_pushes(calls: Sequence[Call], state: StateReader, data_version: int, page: int) -> tuple[list[Push], int]:
    """Return the pushes that *calls* would make as one write, and the space that this write would add.

    If the calls take too long, go by their names and sizes. *page* is the storage's page size.
    """
    named = [call for call in calls if len(call.words) > 2 and call.words[0].upper() in PUSH_COMMANDS]
    if not named and not any(isinstance(call, ScriptCall) for call in calls):
        return [], 0
    context, scratch = ApplyContext(0, state.cluster_time, 0, data_version), ScratchState(state)
    meter = WorkMeter(TRIAL_WORK_MAX, data_version)
    for call in calls:
        try:
            call.execute(context, scratch, meter)
        except CommandFailed as error:
            if error.code == TOO_MUCH_WORK:
                return [_guess_push(it, state, page) for it in named], sum([_guess_growth(it, page) for it in named])
    pushes = []
    for _, bucket, key in dict.fromkeys(context.changes.keys(0, len(context.changes))):
        old, new = get_record(state, bucket, key), get_record(scratch, bucket, key)
        if _length(new) < _length(old):
            return [], 0
        if new is not None and _length(new) > _length(old) and record_kind(new) in PUSH_COMMANDS.values():
            pushes.append(_make_push(bucket, key, record_kind(new), old, page))
    changes = scratch.changes.items() if pushes else ()
    return pushes, sum([_space(key, new, page) - _space(key, state.get(key), page) for key, new in changes])


def is_follow_up(command: bytes) -> bool:
    """Return whether the encoded *command* has a message that a running Celery task sends.

    Celery pushes a retry or the next task of a chain as a producer would, and drops it if the push fails.
    """
    return _CELERY_FOLLOW_UP.search(command) is not None


def _make_push(bucket: bytes, key: bytes, kind: int, record: bytes | None, page: int) -> Push:
    length, size = _length(record), 0 if record is None else value_size(record)
    lacks_index = kind == SORTED_SET.tag and length <= tree.PAGE_ENTRIES_MAX
    return Push(bucket, key, kind, length, size, _space_of_records(length, size, page) if lacks_index else 0)


def _guess_push(call: Call, state: StateReader, page: int) -> Push:
    name, key = call.words[:2]
    return _make_push(call.bucket, key, PUSH_COMMANDS[name.upper()], get_record(state, call.bucket, key), page)


def _guess_growth(call: Call, page: int) -> int:
    copies = 2 if PUSH_COMMANDS[call.words[0].upper()] == SORTED_SET.tag else 1
    return copies * _space_of_records(len(call.words), sum(map(len, call.words)), page)


def _space(key: bytes, record: bytes | None, page: int) -> int:
    return 0 if record is None else _space_of_records(1, len(key) + len(record), page)


def _space_of_records(count: int, size: int, page: int) -> int:
    """Small records leave their pages up to half empty, and a large one does not fill its last page."""
    size += count * RECORD_OVERHEAD_BYTES
    return size + min(size, count * page)


def _length(record: bytes | None) -> int:
    return 0 if record is None else record_length(record) if record_kind(record) else 1
