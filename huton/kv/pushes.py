"""Find out, without writing anything, whether Redis commands add jobs to a queue.

Libraries keep their queues in lists, streams and sorted sets, and change them with commands, transactions and scripts.
Their workers use the same commands to record, finish and requeue jobs, so only the effect tells the two apart: a *push*
makes such a collection longer, and removes nothing.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import attrs

from huton.errors import CommandFailed
from huton.kv.keyspace import get_record, record_kind, record_length
from huton.kv.redis.calls import Call
from huton.kv.scratch import ScratchState
from huton.kv.scripts.operation import ScriptCall
from huton.kv.trees.collection import LIST, SORTED_SET, STREAM
from huton.kv.work import TOO_MUCH_WORK, WorkMeter
from huton.statemachine import ApplyContext, StateReader

__all__ = ["Push", "find_pushes", "is_follow_up"]

PUSH_COMMANDS: Final = (b"LINSERT", b"LPUSH", b"LPUSHX", b"RPUSH", b"RPUSHX", b"XADD", b"ZADD")

TRIAL_WORK_MAX: Final = 1_000_000
"""Trying the commands delays the node, so it ends after this much work, which is about 0.1 s."""

_CELERY_FOLLOW_UP: Final = re.compile(rb'"parent_id": ?"|"retries": ?[1-9]')


@attrs.frozen
class Push:
    """An addition to the collection at *key*, which has *length* elements before it."""

    key: bytes
    length: int
    is_sorted_set: bool


def find_pushes(calls: Sequence[Call], state: StateReader, data_version: int) -> list[Push]:
    """Return the pushes that *calls* would make as one write. If they take too long, go by the commands' names."""
    named = [call for call in calls if len(call.words) > 2 and call.words[0].upper() in PUSH_COMMANDS]
    if not named and not any(isinstance(call, ScriptCall) for call in calls):
        return []
    context, scratch = ApplyContext(0, state.cluster_time, 0, data_version), ScratchState(state)
    meter = WorkMeter(TRIAL_WORK_MAX, data_version)
    for call in calls:
        try:
            call.execute(context, scratch, meter)
        except CommandFailed as error:
            if error.code == TOO_MUCH_WORK:
                return [
                    Push(
                        it.words[1], _length(get_record(state, it.bucket, it.words[1])), it.words[0].upper() == b"ZADD"
                    )
                    for it in named
                ]
    pushes = []
    for _, bucket, key in dict.fromkeys(context.changes.keys(0, len(context.changes))):
        old, new = get_record(state, bucket, key), get_record(scratch, bucket, key)
        if _length(new) < _length(old):
            return []
        if (
            new is not None
            and _length(new) > _length(old)
            and record_kind(new) in (LIST.tag, SORTED_SET.tag, STREAM.tag)
        ):
            pushes.append(Push(key, _length(old), record_kind(new) == SORTED_SET.tag))
    return pushes


def is_follow_up(command: bytes) -> bool:
    """Return whether the encoded *command* has a message that a running Celery task sends.

    Celery pushes a retry or the next task of a chain as a producer would, and drops it if the push fails.
    """
    return _CELERY_FOLLOW_UP.search(command) is not None


def _length(record: bytes | None) -> int:
    return 0 if record is None else record_length(record) if record_kind(record) else 1
