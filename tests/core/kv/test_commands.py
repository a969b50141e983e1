"""The encoding of commands and results."""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from typing import get_args

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core import kv
from huton.core.kv import results
from huton.core.kv import values as value_modules
from huton.core.kv.commands import (
    BAD_COMMAND,
    COMMAND_BYTES_MAX,
    COMMAND_SINCE,
    KEYS_MAX,
    Acquire,
    AcquireAttempt,
    AddDecimal,
    Append,
    Clear,
    Command,
    CommandResult,
    CompareAndSet,
    Delete,
    DeleteResult,
    Expire,
    ForceRelease,
    Get,
    Increment,
    IncrementResult,
    IncrementWithTtl,
    MarkAbsent,
    Overwrite,
    Release,
    Renew,
    RevisionResult,
    Set,
    SetMany,
    SetWithOptions,
    Sweep,
    TransactionCommand,
    Withdraw,
    decode_command,
    decode_result,
    encode_command,
    encode_result,
)
from huton.core.kv.conditions import AtRevision, ExpiryIs, LockHeld, RangeUnchanged, StayedAbsent, ValueIs
from huton.core.kv.declarations import LogCommand, declared
from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN
from huton.core.kv.results import (
    FailureResult,
    FoundKey,
    GetResult,
    LengthResult,
    LockResult,
    SumResult,
    TransactionResult,
)
from huton.core.raft.types import DATA_VERSION
from huton.errors import CommandFailed, InvalidRequest, RemoteError
from tests.support.files import find_files

names = st.binary(min_size=1, max_size=64)
keys = st.binary(min_size=1, max_size=400)
values = st.binary(max_size=100)
integers = st.integers(INTEGER_MIN, INTEGER_MAX)
revisions = st.integers(0, INTEGER_MAX)

commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(Set, names, keys, values, st.sampled_from(("absent", "present", None))),
    st.builds(SetMany, names, st.lists(st.tuples(keys, values), min_size=1, max_size=5).map(tuple)),
    st.builds(Delete, names, st.lists(keys, min_size=1, max_size=5).map(tuple)),
    st.builds(CompareAndSet, names, keys, values, revisions),
    st.builds(Increment, names, keys, integers),
)
answers: st.SearchStrategy[CommandResult] = st.one_of(
    st.builds(RevisionResult, revisions), st.builds(DeleteResult, revisions), st.builds(IncrementResult, integers)
)


@given(commands)
def test_commands_round_trip(command: Command) -> None:
    assert decode_command(encode_command(command)) == command


@given(answers)
def test_results_round_trip(result: CommandResult) -> None:
    assert decode_result(encode_result(result)) == result


@pytest.mark.parametrize(
    ("command", "data"),
    [
        (Set(b"b", b"k", b""), "95 01 c40162 c4016b c400 c0"),
        (Set(b"b", b"k", b"v", "absent"), "95 01 c40162 c4016b c40176 a6616273656e74"),
        (SetMany(b"b", ((b"k", b"v"),)), "93 02 c40162 91 92 c4016b c40176"),
        (Delete(b"b", (b"k", b"l")), "93 03 c40162 92 c4016b c4016c"),
        (CompareAndSet(b"b", b"k", b"v", 300), "95 04 c40162 c4016b c40176 cd012c"),
        (Increment(b"b", b"k", -1), "94 05 c40162 c4016b ff"),
        (
            TransactionCommand((AtRevision(b"b", b"k", (0, 7), True),), (Get(b"b", (b"k",)), Clear(b"b"))),
            "95 0b 91 95 01 c40162 c4016b 920007 c3 92 94 0f c40162 91c4016b c3 92 09 c40162 90 c2",
        ),
        (
            TransactionCommand((RangeUnchanged(b"b", b"", None, 3, 9),), (), (Clear(b"b"),)),
            "95 0b 91 96 04 c40162 c400 c0 03 09 90 91 92 09 c40162 c2",
        ),
        (
            TransactionCommand((ValueIs(b"b", b"k", b"v"), ExpiryIs(b"b", b"k", 5)), (), (), True),
            "95 0b 92 94 02 c40162 c4016b c40176 94 03 c40162 c4016b 05 90 90 c3",
        ),
        (Append(b"b", b"k", b"v", 9), "95 0c c40162 c4016b c40176 09"),
        (Overwrite(b"b", b"k", 3, b"v", 9), "96 0d c40162 c4016b 03 c40176 09"),
        (AddDecimal(b"b", b"k", b"1.5"), "94 0e c40162 c4016b c403312e35"),
        (Acquire(b"l", b"t", 9, "n", "me", True), "97 10 c4016c c40174 09 a16e a26d65 c3"),
        (Renew(b"l", b"t", 7), "94 11 c4016c c40174 07"),
        (Release(b"l", b"t"), "93 12 c4016c c40174"),
        (AcquireAttempt(b"l", b"t", 9, "n", "me", True, b"a"), "98 13 c4016c c40174 09 a16e a26d65 c3 c40161"),
        (Withdraw(b"l", b"a"), "93 14 c4016c c40161"),
        (ForceRelease(b"l", 7), "93 15 c4016c 07"),
        (TransactionCommand((LockHeld(b"l", 7),), ()), "95 0b 91 93 05 c4016c 07 90 90 c2"),
        (MarkAbsent(b"b", b"k", 9), "94 16 c40162 c4016b 09"),
        (TransactionCommand((StayedAbsent(b"b", b"k", 7),), ()), "95 0b 91 94 06 c40162 c4016b 07 90 90 c2"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_command_encoding_is_frozen(command: Command, data: str) -> None:
    """Commands are stored in logs, so the table of commands in docs/internals/formats.md may only gain rows."""
    assert encode_command(command).hex() == data.replace(" ", "")


@pytest.mark.parametrize(
    ("result", "data"),
    [
        (RevisionResult(7), "92 01 07"),
        (DeleteResult(0), "92 02 00"),
        (IncrementResult(-128), "92 03 d080"),
        (LengthResult(3), "92 05 03"),
        (SumResult(b"1.5"), "92 06 c403312e35"),
        (LockResult(7, 8, 9), "94 0a 07 08 09"),
        (GetResult((None, FoundKey(b"v", 1, 2, 3, 4))), "92 07 92 c0 95 c40176 01 02 03 04"),
        (TransactionResult(None, 7, 8, (FailureResult("c", "m"),)), "95 09 c0 07 08 91 93 08 a163 a16d"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_result_encoding_is_frozen(result: CommandResult, data: str) -> None:
    """Nodes of different versions must decode each other's results."""
    assert encode_result(result).hex() == data.replace(" ", "")


def packed(*parts: object) -> bytes:
    return msgspec.msgpack.encode(parts)


BROKEN_COMMANDS = {
    "nothing": b"",
    "not an array": msgspec.msgpack.encode(1),
    "unknown tag": packed(99, b"b", b"k", b"v", None),
    "no tag": packed(),
    "field missing": packed(1, b"b", b"k"),
    "extra field": packed(1, b"b", b"k", b"v", None, 1),
    "a sweep in a transaction": packed(11, (), [(10,)], (), False),
    "a lock in a transaction": packed(11, (), [(18, b"l", b"t")], (), False),
    "a lock without a name": packed(18, b"", b"t"),
    "a long label": packed(16, b"l", b"t", 1, "", "x" * 101, False),
    "a transaction in a transaction": packed(11, (), [(11, (), (), (), False)], (), False),
    "unknown condition of a transaction": packed(11, [(99, b"b", b"k")], (), (), False),
    "bytes after the end": packed(1, b"b", b"k", b"v", None) + b"\x00",
    "text for bytes": packed(1, b"b", "k", b"v", None),
    "empty bucket name": packed(1, b"", b"k", b"v", None),
    "long bucket name": packed(1, b"b" * 65, b"k", b"v", None),
    "empty key": packed(1, b"b", b"", b"v", None),
    "long key": packed(1, b"b", b"k" * 8193, b"v", None),
    "unknown condition": packed(1, b"b", b"k", b"v", "sometimes"),
    "condition with invalid UTF-8": b"\x95\x01\xc4\x01b\xc4\x01k\xc4\x01v\xa1\xff",
    "no items": packed(2, b"b", ()),
    "too many items": packed(2, b"b", [(b"k", b"")] * (KEYS_MAX + 1)),
    "no keys": packed(3, b"b", ()),
    "empty key among many": packed(3, b"b", (b"k", b"")),
    "too many keys": packed(3, b"b", [b"k"] * (KEYS_MAX + 1)),
    "negative revision": packed(4, b"b", b"k", b"v", -1),
    "amount beyond 64 bits": packed(5, b"b", b"k", INTEGER_MAX + 1),
    "oversized command": packed(1, b"b", b"k", b"v" * COMMAND_BYTES_MAX, None),
    "deeply nested arrays": b"\x91" * 100_000,
    "an array of 4 billion": b"\xdd\xff\xff\xff\xff\x01",
}


@pytest.mark.parametrize("data", BROKEN_COMMANDS.values(), ids=BROKEN_COMMANDS.keys())
def test_invalid_command_fails_with_bad_command(data: bytes) -> None:
    """Decoding enforces the limits again, because the log may contain any bytes."""
    with pytest.raises(CommandFailed) as caught:
        decode_command(data)

    assert caught.value.code == BAD_COMMAND


@pytest.mark.slow
@given(
    st.binary(max_size=200)
    | commands.map(encode_command).flatmap(lambda data: st.integers(0, len(data)).map(lambda end: data[:end]))
)
def test_decoding_a_command_raises_only_command_failed(data: bytes) -> None:
    """Any other exception would stop the node."""
    try:
        decode_command(data)
    except CommandFailed as error:
        code = error.code
    else:
        return
    assert code == BAD_COMMAND


@given(st.binary(max_size=50))
def test_decoding_a_result_raises_only_remote_error(data: bytes) -> None:
    """A result comes from another node, which may be faulty."""
    with suppress(RemoteError):
        decode_result(data)


def test_oversized_command_is_rejected_before_it_is_proposed() -> None:
    """A command can be too large for a frame even if each field is within its limit."""
    free_bytes = COMMAND_BYTES_MAX - len(encode_command(Set(b"b", b"k", bytes(1 << 16)))) + (1 << 16)

    assert len(encode_command(Set(b"b", b"k", bytes(free_bytes)))) == COMMAND_BYTES_MAX
    with pytest.raises(InvalidRequest, match=f"at most {COMMAND_BYTES_MAX} bytes, got {COMMAND_BYTES_MAX + 1}"):
        encode_command(Set(b"b", b"k", bytes(free_bytes + 1)))


RELEASED = {
    1: {1: Set, 2: SetMany, 3: Delete, 4: CompareAndSet, 5: Increment},
    2: {6: SetWithOptions, 7: Expire, 8: IncrementWithTtl, 9: Clear, 10: Sweep},
    5: {
        11: TransactionCommand,
        12: Append,
        13: Overwrite,
        14: AddDecimal,
        15: Get,
        16: Acquire,
        17: Renew,
        18: Release,
    },
    6: {19: AcquireAttempt, 20: Withdraw, 21: ForceRelease},
    8: {22: MarkAbsent},
}
"""The commands of each released data version, by tag."""


def test_released_versions_keep_their_commands_and_tags() -> None:
    """A new command must use a data version that is unreleased, and that this build supports."""
    found: dict[int, dict[object, type]] = {}
    for command, since in COMMAND_SINCE.items():
        found.setdefault(since, {})[command.__struct_config__.tag] = command

    assert {since: commands for since, commands in found.items() if since <= max(RELEASED)} == RELEASED
    assert max(found) <= DATA_VERSION


def test_every_module_with_operations_is_loaded() -> None:
    """huton does not know the operations and commands of a module that ``huton.core.kv.values`` does not import."""
    paths = find_files(Path(value_modules.__file__).parent, "*.py")

    declaring = [path.stem for path in paths if "(Operation, " in path.read_text() or "@command(" in path.read_text()]
    assert sorted(declaring) == value_modules.__all__


def test_every_command_is_in_the_union() -> None:
    """The decoder knows only the commands that ``huton.core.kv.commands`` imports."""
    for module in walk_packages(kv.__path__, "huton.core.kv."):
        import_module(module.name)

    assert [kind for kind in declared(LogCommand) if kind not in COMMAND_SINCE or not issubclass(kind, Command)] == []


def test_every_result_is_in_the_union() -> None:
    """Any result can be encoded, but a caller can decode only those of ``CommandResult``."""
    structs = [kind for kind in vars(results).values() if isinstance(kind, type) and issubclass(kind, msgspec.Struct)]

    assert {kind for kind in structs if kind.__struct_config__.tag is not None} == set(get_args(results.CommandResult))
