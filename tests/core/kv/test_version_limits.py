"""The limits rise with data version 10.

``tests/compatibility/released/test_log.py`` checks the exact limits of version 9.
"""

from __future__ import annotations

import pytest

from huton._runtime.backend.submit import submit
from huton.core.kv.commands import Command, Delete, Set, TransactionCommand, encode_command
from huton.core.kv.limits import LIMITS
from huton.core.kv.receipts import PopWithReceipt
from huton.core.kv.values.pops import Popped, PutBack
from huton.core.wire.frames import FRAME_BYTES_MAX
from huton.core.wire.rpc import check_reply_size
from huton.errors import CommandFailed, InvalidRequest
from tests.core.kv.call_harness import BUCKET, CallHarness, make_call
from tests.core.kv.scripts.harness import Scripts, operation
from tests.runtime.backend.fake_backend import FakeBackend, run_now

LARGE = {
    "10,000 keys": Delete(BUCKET, (b"k",) * 10_001),
    "transaction of at most 10000": TransactionCommand((), (Delete(BUCKET, (b"k",) * 5_001),) * 2),
    "20,016 words": TransactionCommand((), (), (make_call("DEL", *[b"k"] * 20_016),)),
    "16777216 bytes": Set(BUCKET, b"k", bytes(16 << 20)),
}


@pytest.mark.parametrize(("limit", "command"), LARGE.items(), ids=LARGE)
def test_large_command_is_submitted_only_after_the_upgrade(limit: str, command: Command) -> None:
    backend = FakeBackend(9)
    with pytest.raises(InvalidRequest, match=f"{limit}.*upgrade"):
        run_now(submit(backend, command, object))
    assert backend.submitted == []

    backend.data_version = 10
    run_now(submit(backend, command, object))


@pytest.mark.parametrize(
    ("limit", "source", "message"),
    [
        ("lua_fuel", b"while true do end", "2.,[0-9]{3} units of Lua fuel"),
        ("work", b"while true do redis.pcall('GET', 'k') end", "20,300 units of work"),
        ("lua_bytes", b"for i = 1, 21 do pcall(string.rep, 'x', 1000) end", "20000 bytes of strings"),
        ("written_bytes", b"for i = 1, 21 do redis.pcall('SETRANGE', i, 999, 'x') end", "20000 bytes of changes"),
    ],
)
def test_refusal_names_the_limit_and_changes_nothing(
    monkeypatch: pytest.MonkeyPatch, limit: str, source: bytes, message: str
) -> None:
    monkeypatch.setattr(LIMITS, limit, 20_000)
    scripts = Scripts()
    with pytest.raises(CommandFailed, match=message):
        scripts.eval(b"redis.call('SET', 'k', 1) " + source)

    assert scripts.state.changes == {}


def test_rewriting_a_record_counts_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LIMITS, "written_bytes", 2_000)

    assert Scripts().eval(b"for i = 1, 9 do redis.call('SETRANGE', 'k', 999, i) end return 1") == 1


def test_commands_earn_a_limited_amount_of_fuel(monkeypatch: pytest.MonkeyPatch) -> None:
    source = b"for i = 1, 100 do redis.call('SET', i, i) end return 1"
    monkeypatch.setattr(LIMITS, "lua_fuel", 1_000)
    assert Scripts().eval(source) == 1

    monkeypatch.setattr(LIMITS, "lua_earned_fuel", 2_000)
    with pytest.raises(CommandFailed, match="3,000 units of Lua fuel"):
        Scripts().eval(source)


@pytest.mark.parametrize("in_script", [True, False])
def test_scans_pay_for_the_deleted_keys_that_they_pass(monkeypatch: pytest.MonkeyPatch, in_script: bool) -> None:
    scripts, keys = Scripts(), [b"%d" % number for number in range(1_000)]
    scripts.run(b"MSET", b"last", b"", *[word for key in keys for word in (key, b"")])
    monkeypatch.setattr(LIMITS, "work", 100_000)
    command: Command = TransactionCommand((), (operation(b"DEL", *keys), *[operation(b"KEYS", b"*")] * 10))
    if in_script:
        source = b"redis.call('DEL', unpack(ARGV)) for i = 1, 10 do redis.call('KEYS', '*') end"
        command = operation(b"EVAL", source, b"0", *keys)

    with pytest.raises(CommandFailed, match="units of work"):
        scripts.apply(command)


def test_broker_pops_the_largest_value() -> None:
    world = CallHarness()
    world.apply(operation(b"RPUSH", b"l", bytes(8 << 20), bytes_max=8 << 20))

    assert len(world.apply(PopWithReceipt(BUCKET, (b"LPOP", b"l"))).reply) > 8 << 20


def test_large_pop_is_put_back_in_commands_that_fit() -> None:
    elements = (b"first", *[bytes(7 << 20)] * 5, b"last")
    parts = list(Popped(b"l", elements).split())

    assert all(encode_command(PutBack(BUCKET, part)) for part in parts)
    assert tuple(element for part in reversed(parts) for element in part.elements) == elements


def test_a_client_gets_an_error_for_a_reply_that_exceeds_its_frames() -> None:
    check_reply_size(bytes(LIMITS.result_bytes))
    with pytest.raises(InvalidRequest, match="a client"):
        check_reply_size(bytes(FRAME_BYTES_MAX))
