"""A remote client cannot raise a node's limit on values by stating its own limit in a call."""

from __future__ import annotations

import pytest

from huton._runtime.rpc.server_protocol import _check_values
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.queues.commands import PutJobs
from huton.core.kv.redis.calls import Call
from huton.core.kv.scripts.operation import ScriptCall
from huton.errors import InvalidRequest


@pytest.mark.parametrize(
    "call",
    [
        Call(b"0", (b"SET", b"k", bytes(1001))),
        Call(b"0", (b"setbit", b"k", b"8000", b"1")),
        Call(b"0", (b"setrange", b"k", b"1000", b"x")),
        ScriptCall(b"0", (b"EVAL", b"redis.call('SET', 'k', string.rep('x', 1001))", b"0")),
    ],
)
def test_a_call_cannot_exceed_the_nodes_limit(call: Call) -> None:
    _check_values(call, call.bytes_max)

    with pytest.raises(InvalidRequest, match="at most 1000 bytes"):
        _check_values(call, 1000)


def test_a_job_cannot_exceed_the_nodes_limit() -> None:
    put = PutJobs(b"mail", (b"", bytes(1001)))
    for command in (put, TransactionCommand((), (put,))):
        _check_values(command, 1001)

        with pytest.raises(InvalidRequest, match="at most 1000 bytes"):
            _check_values(command, 1000)


def test_a_call_within_the_nodes_limit_may_state_a_higher_one() -> None:
    _check_values(Call(b"0", (b"HSET", b"k", b"field", bytes(1000))), 1000)
