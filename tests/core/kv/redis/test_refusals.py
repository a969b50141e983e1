"""A failure that Redis would not have aborts the whole transaction or script. Redis' own errors do not."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton.core.kv import results
from huton.core.kv.commands import Command, SetSizeLimit, TransactionCommand
from huton.core.kv.limits import LIMITS
from huton.core.kv.redis.refusals import REFUSALS_ABORT_SINCE
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.transactions import evaluate_reads
from huton.errors import CommandFailed
from tests.core.kv.call_harness import BUCKET, CallHarness, make_call

REFUSALS = {
    "reply": ("SRANDMEMBER", "s", -2_000_001),
    "long key": ("RENAME", "s", "k" * 8193),
    "empty key": ("GET", ""),
    "value": ("HSET", "h", "f", "v" * (2**20 + 1)),
    "offset": ("SETRANGE", "t", 2**29 - 1, "v"),
    "size limit": ("SET", "t", "v" * 10_000),
    "channel": ("PUBLISH", "c" * 401, "m"),
    "pattern": ("SSCAN", "s", 0, "MATCH", "p" * 8193),
    "cursor": ("SSCAN", "s", 17),
    "ttl": ("EXPIRE", "s", 9 * 10**15),
    "exponent": ("INCRBYFLOAT", "t", "1e400"),
    "hexadecimal": ("HINCRBYFLOAT", "h", "f", "0x10"),
    "score": ("ZADD", "z", "0" * 5_001, "m"),
    "bound": ("ZCOUNT", "z", "0" * 5_001, 1),
}

REDIS_ERRORS = {
    "type": ("GET", "s"),
    "syntax": ("SPOP", "s", 1, 1),
    "offset": ("SETRANGE", "t", 2**29, "v"),
    "cursor": ("SSCAN", "s", "x"),
    "short ttl": ("SETEX", "t", 0, "v"),
    "long ttl": ("PEXPIRE", "s", 2**63 - 1),
    "float": ("INCRBYFLOAT", "t", "inf"),
    "score": ("ZADD", "z", "x", "m"),
}

DELETE = "redis.call('DEL', 'kept') "


def script(source: str, *arguments: object) -> ScriptCall:
    return ScriptCall(BUCKET, make_call("EVAL", source, 0, *arguments).words)


def after_delete(command: Command) -> TransactionCommand:
    return TransactionCommand((), (make_call("DEL", "kept"), command), continue_on_error=True)


FORMS: dict[str, Callable[..., Command]] = {
    "MULTI": lambda *words: after_delete(make_call(*words)),
    "redis.call": lambda *words: script(DELETE + "redis.call(unpack(ARGV))", *words),
    "redis.pcall": lambda *words: script(DELETE + "redis.pcall(unpack(ARGV))", *words),
    "pcall in MULTI": lambda *words: after_delete(script("pcall(redis.call, unpack(ARGV))", *words)),
}


def commits(command: Command, version: int = REFUSALS_ABORT_SINCE) -> bool:
    world = CallHarness(version)
    world.apply(SetSizeLimit(BUCKET, 10_000))
    world.call("SET", "kept", 1)
    world.call("SADD", "s", "m")
    try:
        world.apply(command)
    except CommandFailed:
        return False
    assert world.call("EXISTS", "kept") == 0
    return True


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("name", REFUSALS)
def test_refused_command_aborts_once_the_cluster_is_upgraded(name: str, form: str) -> None:
    command = FORMS[form](*REFUSALS[name])

    assert (commits(command, REFUSALS_ABORT_SINCE - 1), commits(command)) == (True, False)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("name", REDIS_ERRORS)
def test_error_of_redis_keeps_the_other_writes(name: str, form: str) -> None:
    assert commits(FORMS[form](*REDIS_ERRORS[name]))


@pytest.mark.parametrize(
    "source",
    [
        "redis.pcall('SORT', 's')",
        "redis.pcall('INFO')",
        "pcall(function() return struct.pack(1) end)",
        "return math.sin(1)",
        "local sin = math.sin return sin(1)",
        "redis.set_repl(redis.REPL_NONE)",
        "return {ok = ('x'):rep(4097)}",
        "return {big_number = '1'}",
        "return {set = {[{}] = true}}",
        "local t = {} t[1] = t return t",
        "return ('x'):rep(2^28)",
        "return " + "(" * 101 + "1" + ")" * 101,
        "return 1" + " + 1" * 201,
        "--" + "x" * 2**18,
    ],
    ids=lambda source: source[:32],
)
def test_refused_script_aborts_its_transaction(source: str) -> None:
    command = after_delete(script(source))

    assert (commits(command, REFUSALS_ABORT_SINCE - 1), commits(command)) == (True, False)


@pytest.mark.parametrize("source", ["return +", "return typo", "math.typo()", "redis.call('TYPO')", "error('mine')"])
def test_mistake_in_a_script_does_not_abort_its_transaction(source: str) -> None:
    assert commits(after_delete(script(source)))


def test_transaction_that_only_reads_is_aborted_too() -> None:
    with pytest.raises(CommandFailed, match="expected a key"):
        evaluate_reads(TransactionCommand((), (make_call("GET", ""),), continue_on_error=True), CallHarness().state, 0)


@pytest.mark.parametrize(
    "limit", [(LIMITS, "result_bytes"), (results, "RESULT_BYTES_MAX")], ids=["command", "final reply"]
)
@pytest.mark.parametrize("pop", ["LPOP l 2", "LMPOP 1 l RIGHT COUNT 2", "SPOP s 2", "ZPOPMAX z 2"])
def test_pop_keeps_what_its_reply_cannot_hold(monkeypatch: pytest.MonkeyPatch, limit: tuple, pop: str) -> None:
    world, one, two = CallHarness(), "1" * 100, "2" * 100
    for words in (("RPUSH", "l", one, two), ("SADD", "s", one, two), ("ZADD", "z", 1, one, 2, two)):
        world.call(*words)
    monkeypatch.setattr(*limit, 150)
    call = make_call(*pop.split())
    for command in (call, after_delete(call), script("return redis.pcall(unpack(ARGV))", *call.words)):
        with pytest.raises(CommandFailed, match="150 bytes"):
            world.apply(command)

    assert world.call("EXISTS", "l", "s", "z") == 3
