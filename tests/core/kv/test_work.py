"""Commands whose arguments make them expensive must stop at the limit on work."""

from __future__ import annotations

import pytest

from huton.core.kv.preview import try_operations
from huton.core.kv.results import RESULT_TOO_LONG, FailureResult
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.values.keys import Get
from huton.core.kv.values.strings import Overwrite
from huton.core.kv.work import TOO_MUCH_WORK
from huton.errors import CommandFailed, InvalidRequest
from tests.core.kv.call_harness import BUCKET, CallHarness, make_call

pytestmark = pytest.mark.usefixtures("low_limits")

LONG_MEMBER = b"a" * 300_000


@pytest.fixture
def harness() -> CallHarness:
    harness = CallHarness()
    harness.call("SADD", "set", LONG_MEMBER)
    harness.call("HSET", "hash", LONG_MEMBER, "")
    harness.call("ZADD", "zset", 0, LONG_MEMBER)
    harness.call("XADD", "stream", "*", *[""] * 20_000)
    return harness


@pytest.mark.parametrize(
    "words",
    [
        ("KEYS", "*" * 50_000),
        ("SCAN", 0, "MATCH", "*" * 50_000),
        ("SSCAN", "set", 0, "MATCH", f"*{'?' * 390}b*"),
        ("HSCAN", "hash", 0, "MATCH", f"*{'?' * 390}b*"),
        ("ZSCAN", "zset", 0, "MATCH", f"*{'?' * 390}b*"),
        ("XREAD", "STREAMS", *["stream"] * 250, *[0] * 250),
    ],
    ids=lambda words: words[0],
)
def test_expensive_arguments_count_as_work(harness: CallHarness, words: tuple[object, ...]) -> None:
    with pytest.raises(CommandFailed) as raised:
        harness.call(*words)

    assert raised.value.code == TOO_MUCH_WORK


def test_a_long_literal_is_cheap_to_search_for(harness: CallHarness) -> None:
    assert harness.call("SSCAN", "set", 0, "MATCH", f"*[a]*{'a' * 390}*") == [b"0", [LONG_MEMBER]]


def test_a_script_pays_for_each_scan_of_a_sorted_set(harness: CallHarness) -> None:
    script = b"for i = 1, 1000 do redis.call('ZSCAN', 'absent', 0) end"

    with pytest.raises(CommandFailed, match="too much time"):
        harness.apply(ScriptCall(BUCKET, (b"EVAL", script, b"0")))


def test_a_preview_refuses_scripts(harness: CallHarness) -> None:
    """The access policy checks only the bucket of the preview, but a script can select another one."""
    harness.apply(make_call("SET", "k", "secret", bucket=b"other"))
    script = ScriptCall(BUCKET, (b"EVAL", b"redis.call('SELECT', 'other') return redis.call('GET', 'k')", b"0"))

    with pytest.raises(InvalidRequest, match="script"):
        try_operations(BUCKET, [script], 1, ScratchState(harness.state))


def test_a_preview_limits_its_results(harness: CallHarness) -> None:
    harness.call("SET", "k", bytes(1 << 20))

    [failure] = try_operations(BUCKET, [Get(BUCKET, (b"k",))] * 20, 20, ScratchState(harness.state))

    assert isinstance(failure, FailureResult)
    assert failure.code == RESULT_TOO_LONG


def test_a_preview_limits_its_writes(harness: CallHarness) -> None:
    write = Overwrite(BUCKET, b"k", (1 << 20) - 1, b"x", 1 << 20)

    [failure] = try_operations(BUCKET, [write] * 300, 1, ScratchState(harness.state))

    assert isinstance(failure, FailureResult)
    assert failure.code == TOO_MUCH_WORK


def test_a_preview_does_not_pad_a_value_beyond_the_largest_size(harness: CallHarness) -> None:
    with pytest.raises(InvalidRequest, match="offset"):
        try_operations(BUCKET, [Overwrite(BUCKET, b"k", 32 << 20, b"x", 1 << 32)], 1, ScratchState(harness.state))
