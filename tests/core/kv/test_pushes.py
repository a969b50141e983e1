"""A push is told from a worker's write by its effect."""

from __future__ import annotations

import pytest

from huton.core.kv import pushes
from huton.core.kv.pushes import find_pushes, is_follow_up
from huton.core.kv.redis.calls import Call
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext
from tests.core.kv.call_harness import CallHarness


def calls(text):
    return [
        ScriptCall(b"0", (b"EVAL", line.encode(), b"0")) if "(" in line else Call(b"0", tuple(line.encode().split()))
        for line in text.split("; ")
    ]


def lengths(calls, state):
    return [(push.key, push.length) for push in find_pushes(calls, state, DATA_VERSION, 4096)[0]]


@pytest.fixture
def state():
    state = ScratchState(CallHarness().state)
    for call in calls("RPUSH l a b; ZADD z 1 a; XADD s 1 k v; HSET h a 1; SET lock 1"):
        call.execute(ApplyContext(1, 0, 1, DATA_VERSION), state)
    return state


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        ("lpush l c", [(b"l", 2)]),
        ("XADD s 2 k v; RPUSH new a", [(b"s", 1), (b"new", 0)]),
        ("HSET h b 1; ZREM z missing; RPUSH l c; RPUSH l d", [(b"l", 2)]),
        ("ZADD z 2 b", [(b"z", 1)]),
        ("redis.call('rpush', 'l', 'c')", [(b"l", 2)]),
        ("ZINCRBY z 2 b", [(b"z", 1)]),
        ("ZUNIONSTORE new 1 z", [(b"new", 0)]),
        ("SADD new a", [(b"new", 0)]),
        ("ZADD z 2 a", []),
        ("XADD s MAXLEN 1 2 k v", []),
        ("LPUSH l c; LTRIM l 0 1", []),
        ("HDEL h a; RPUSH l c", []),
        ("DEL lock; RPUSH l c", []),
        ("redis.call('rpush', 'new', redis.call('lpop', 'l'))", []),
        ("LMOVE l new LEFT LEFT", []),
        ("HSET h b 1", []),
        ("RPUSH h a; RPUSH", []),
        ("error('no')", []),
    ],
)
def test_a_push_lengthens_a_queue_and_removes_nothing(state, write, expected):
    before = list(state.scan(b"", None))
    assert lengths(calls(write), state) == expected
    assert list(state.scan(b"", None)) == before


def test_a_long_write_is_judged_by_its_name(state, monkeypatch):
    monkeypatch.setattr(pushes, "TRIAL_WORK_MAX", 1_000)
    assert lengths(calls("RPUSH l" + " a" * 1_000), state) == [(b"l", 2)]
    assert lengths(calls("while true do type(1) end"), state) == []


def test_a_celery_message_shows_whether_a_task_has_sent_it():
    assert not is_follow_up(b'{"retries": 0, "parent_id": null}')
    assert is_follow_up(b'{"retries": 1, "parent_id": null}')
    assert is_follow_up(b'{"retries": 0, "parent_id": "7"}')
