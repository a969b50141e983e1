"""The bound on what commands write is never too low, and a trial measures them without changing the state."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton.core.kv import growth
from huton.core.kv.commands import (
    Append,
    Command,
    Delete,
    Expire,
    Overwrite,
    Set,
    SetMany,
    TransactionCommand,
    encode_command,
)
from huton.core.kv.coordination.locks import ForceRelease, Release, Renew, Withdraw
from huton.core.kv.growth import KeyValueGrowth
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext
from huton.errors import CommandFailed
from tests.core.kv.machine_harness import MachineHarness

GROWTH = KeyValueGrowth(MachineHarness(DATA_VERSION).state)
MIB = 1 << 20
PAGE = 4096


def call(text: str) -> Call:
    return Call(b"b", tuple(text.encode().split()), bytes_max=8 * MIB)


def script(text: str, *, only_frees: bool = False) -> ScriptCall:
    return ScriptCall(b"b", (b"EVAL", text.encode(), b"0"), bytes_max=8 * MIB, only_frees=only_frees)


def context(revision: int = 1000) -> ApplyContext:
    return ApplyContext(revision, 0, version=DATA_VERSION)


def operations(key: str, other: str) -> list[Command]:
    name = key.encode()
    texts = "SETBIT {} 2000000 1", "SETRANGE {} 300000 x", "BITFIELD {} SET u8 2000000 1", "APPEND {} x", "GETSET {} x"
    texts += "EXPIRE {} 100", "COPY {} {} REPLACE", "RENAME {} {}", "BITOP NOT {} {}", "SUNIONSTORE s{} s{}", "DEL {}"
    texts += "SADD s{} " + " ".join(map(str, range(300))), "SPOP s{} 200", "LPUSH l{} x", "INCR {}"
    return [
        *[call(text.format(key, other)) for text in texts],
        script(f"redis.call('SETBIT', '{key}', 2000000, 1)"),
        Set(b"b", name, b"x"),
        SetMany(b"b", tuple([(b"%d" % number, b"") for number in range(300)])),
        Overwrite(b"b", name, 300_000, b"x", MIB),
        Append(b"b", name, b"x", MIB),
        Expire(b"b", name, 10**9),
        Delete(b"b", (name,)),
    ]


OPERATIONS = st.sampled_from([*operations("a", "b"), *operations("b", "a")])
COMMANDS = OPERATIONS | st.lists(OPERATIONS, min_size=1, max_size=3).map(lambda it: TransactionCommand((), tuple(it)))


@settings(max_examples=100)
@given(st.lists(st.lists(COMMANDS, min_size=1, max_size=3), min_size=1, max_size=4))
def test_entries_write_no_more_than_their_trial_and_their_bound(entries: list[list[Command]]) -> None:
    harness = MachineHarness(DATA_VERSION)
    for entry in entries:
        commands, stored = list(map(encode_command, entry)), harness.state.bytes_total
        trial = GROWTH.start_trial(harness.state, PAGE, lambda _: True)
        for number, command in enumerate(commands, harness.index + 1):
            assert trial.run(context(number), command, 1 << 40, lambda *_: True)
        assert harness.state.bytes_total == stored

        harness.state.recorded = changes = {}
        for command in commands:
            harness.index += 1
            transaction = harness.state.begin()
            with suppress(CommandFailed):
                harness.machine.apply(context(harness.index), command, transaction)
                transaction.commit()
        written = sum([len(key) + len(record) for key, record in changes.items() if record is not None])
        assert written <= trial.size
        if not all(command.frees_space for command in entry):
            assert written <= GROWTH.bound(commands, sum(map(len, commands)), stored)


def test_each_listed_command_is_a_write_of_one_kind() -> None:
    names = [name for kind, names in vars(growth).items() if kind.endswith("_CALLS") for name in names]
    assert len(names) == len(set(names))
    assert not [name for name in names if name not in TABLE or TABLE[name].is_read_only]


def test_deletes_have_no_bound_and_are_never_refused() -> None:
    delete = encode_command(call("GETDEL k"))
    harness = MachineHarness(DATA_VERSION)
    harness.apply(Set(b"b", b"k", bytes(MIB)))
    assert GROWTH.bound([delete], len(delete), MIB) == 0
    assert GROWTH.start_trial(harness.state, PAGE, lambda _: False).run(context(), delete, 0, lambda *_: False)


@pytest.mark.parametrize(
    "command", [Renew(b"l", bytes(16), 1), Release(b"l", bytes(16)), Withdraw(b"l", bytes(16)), ForceRelease(b"l", 1)]
)
def test_renewals_and_releases_of_locks_need_no_room(command: Command) -> None:
    """Otherwise they would wait behind a long trial, and the lock would expire."""
    encoded = encode_command(command)
    assert GROWTH.bound([encoded], len(encoded), MIB) == 0


def test_a_value_that_is_written_repeatedly_counts_once() -> None:
    trial = GROWTH.start_trial(MachineHarness(DATA_VERSION).state, PAGE, lambda _: True)
    command = encode_command(script("for i = 1, 40 do redis.call('SETBIT', 'k', 8 * 2^20 + i, 1) end"))
    for number in range(2):
        assert trial.run(context(1000 + number), command, 2 * MIB, lambda size, _: size < 2 * MIB)
    assert MIB < trial.size < 2 * MIB


def test_a_trial_stops_a_command_long_before_it_fills_the_memory() -> None:
    writes = tuple([Overwrite(b"b", b"%d" % number, 7 * MIB, b"x", 8 * MIB) for number in range(200)])
    trial = GROWTH.start_trial(MachineHarness(DATA_VERSION).state, PAGE, lambda _: True)
    command = encode_command(TransactionCommand((), writes))
    assert not trial.run(context(), command, MIB, lambda *_: pytest.fail("the command has run to its end"))
    assert trial.size == 0


@pytest.mark.parametrize("only_frees", [False, True])
def test_a_script_that_exhausts_the_address_space_is_refused(only_frees: bool) -> None:
    trial = GROWTH.start_trial(MachineHarness(DATA_VERSION).state, PAGE, lambda _: False)
    command = encode_command(script("pcall(string.rep, 'x', 2^20)", only_frees=only_frees))
    assert not trial.run(context(), command, 1 << 40, lambda *_: True)
