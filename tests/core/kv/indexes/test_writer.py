"""The limits of indexes, and the bounds on the work and the space that they need."""

from __future__ import annotations

import pytest

from huton.core.kv import commands as c
from huton.core.kv.growth import KeyValueGrowth
from huton.core.kv.index_commands import BuildStep, CreateIndex, DropIndex
from huton.core.kv.indexes.repair import repair_indexes
from huton.core.kv.indexes.state import RECORD_BYTES_MAX, Definition, key_prefix, list_indexes
from huton.core.kv.keyspace import count_keys
from huton.core.kv.limits import LIMITS
from huton.core.kv.record_families import audit_state
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.size_limit import read_account
from huton.core.kv.work import TOO_MUCH_WORK
from huton.errors import CommandFailed, UniqueViolation, ValueTooLarge
from tests.core.kv.call_harness import BUCKET, CallHarness, make_call
from tests.core.kv.indexes.rows import BY_CODE, BY_PRICE, BY_ROOM, wide_index

MS = 1_000_000
LARGE = b'{"price":1,"x":"%b"}' % (b"x" * 200_000)


def indexed(*definitions: Definition) -> CallHarness:
    harness = CallHarness()
    for definition in definitions:
        harness.apply(CreateIndex(BUCKET, definition))
    return harness


def rows(count: int, value: bytes = b'{"price":1}') -> tuple[tuple[bytes, bytes], ...]:
    return tuple([(b"%04d" % number, value) for number in range(count)])


def changes_of(harness: CallHarness, command: c.Command) -> dict[bytes, bytes | None]:
    harness.state.recorded = changes = {}
    harness.apply(command)
    return changes


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (b"\xef\xbb\xbf{}", "an index: its value is not a valid JSON object"),
        (b"{}".ljust(RECORD_BYTES_MAX + 1), "an index: its value has 1,048,577 bytes; the limit is 1,048,576"),
        (b"{}", "the index on 'room', 'at': its field 'at' is missing"),
        (b'{"room":null}', "the index on 'room', 'at': its field 'room' must be a string"),
        (
            b'{"at":"2027-01-01T10:00:00"}',
            "the index on 'room', 'at': its field 'at' must be a time with a UTC offset, in whole microseconds",
        ),
        (
            b'{"at":"2027-01-01T10:00:00Z","room":"%8180d"}' % 0,
            "the index on 'room', 'at': the key and these fields exceed 8,192 bytes",
        ),
    ],
    ids=range(6),
)
def test_a_write_and_a_build_name_the_key_and_the_field(value: bytes, message: str) -> None:
    """These messages are stored, so they must never change."""
    expected, harness = ("not-indexable", f"the key b'k' does not fit {message}"), indexed(BY_ROOM)
    with pytest.raises(CommandFailed) as raised:
        harness.apply(c.Set(BUCKET, b"k", value))
    assert (raised.value.code, str(raised.value)) == (expected[0], f"{expected[1]} (in bucket {BUCKET!r})")

    harness.apply(c.Set(b"other", b"k", value))
    harness.apply(CreateIndex(b"other", BY_ROOM))
    assert list_indexes(harness.state, b"other")[0].failure == expected
    assert harness.call("GET", "k", bucket=b"other") == value


def test_the_longest_entry_is_stored() -> None:
    harness = indexed(BY_ROOM)
    harness.apply(c.Set(BUCKET, b"k", b'{"at":"2027-01-01T10:00:00Z","room":"%8179d"}' % 0))
    assert list(audit_state(harness.state)) == []


def test_a_bucket_has_at_most_16_indexes() -> None:
    harness = indexed(*map(wide_index, range(16)))
    assert not harness.apply(CreateIndex(BUCKET, wide_index(0))).changed
    with pytest.raises(CommandFailed, match="at most 16 indexes") as raised:
        harness.apply(CreateIndex(BUCKET, BY_CODE))
    assert raised.value.code == "too-many-indexes"


@pytest.mark.parametrize("value", [b"unfit", b'{"code":"a"}'])
def test_a_write_that_contradicts_an_unfinished_index_fails_the_build(value: bytes) -> None:
    """So a mistaken index on a bucket that is in use, such as that of tasks, breaks none of its writers."""
    harness = CallHarness()
    harness.apply(c.SetMany(BUCKET, (*rows(300), (b"0", b'{"code":"a"}'))))
    harness.apply(CreateIndex(BUCKET, BY_CODE))

    harness.apply(c.Set(BUCKET, b"0001", value))

    assert "b'0001'" in list_indexes(harness.state, BUCKET)[0].failure[1]
    harness.sweep()
    assert list(harness.state.scan(b"J", b"M")) == []


def test_an_expired_key_neither_fails_a_build_nor_blocks_a_value() -> None:
    harness = CallHarness()
    harness.apply(c.SetWithOptions(BUCKET, ((b"unfit", b"?"),), MS))
    harness.apply(c.SetWithOptions(BUCKET, ((b"old", b'{"code":"a"}'),), 2 * MS))
    harness.state.cluster_time = MS
    harness.apply(CreateIndex(BUCKET, BY_CODE))
    with pytest.raises(UniqueViolation, match="the keys b'new' and b'old' cannot have the same 'code'"):
        harness.apply(c.Set(BUCKET, b"new", b'{"code":"a"}'))

    harness.state.cluster_time = 2 * MS
    harness.apply(c.Set(BUCKET, b"new", b'{"code":"a"}'))
    harness.sweep()

    assert count_keys(harness.state, BUCKET) == 1
    assert list(audit_state(harness.state)) == []


def test_entries_count_towards_the_size_limit() -> None:
    harness = CallHarness()
    harness.apply(c.SetSizeLimit(BUCKET, 100_000))
    harness.apply(c.SetMany(BUCKET, rows(100, b"{}")))
    assert read_account(harness.state, BUCKET)[2] == 100 * 134

    harness.apply(CreateIndex(BUCKET, wide_index(0)))
    harness.sweep()
    kept = 100_000 // (134 + 2_129)
    assert read_account(harness.state, BUCKET)[2:] == (kept * (134 + 2_129), 100 - kept)

    harness.apply(c.SetSizeLimit(BUCKET, 2_300))
    with pytest.raises(ValueTooLarge, match="its index entries need 2301 bytes"):
        harness.apply(c.Set(BUCKET, b"0000", b"{}".ljust(40)))
    harness.apply(DropIndex(BUCKET, wide_index(0)))
    assert read_account(harness.state, BUCKET)[2] == 134


@pytest.mark.parametrize(
    "command",
    [
        c.SetMany(BUCKET, rows(6, LARGE)),
        c.TransactionCommand((), (c.Set(BUCKET, b"k", LARGE),) * 4, continue_on_error=True),
        ScriptCall(BUCKET, (b"EVAL", b"for i = 1, 9 do redis.pcall('COPY', 'large', i) end", b"0")),
        c.SetMany(BUCKET, rows(2, b'{"price":1,"x":[%b0]}' % (b"[]," * 80_000))),
        c.SetMany(BUCKET, rows(1_000)),
    ],
    ids=["values", "transaction", "script", "nesting", "entries"],
)
def test_indexing_counts_towards_the_limit_on_work(command: c.Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LIMITS, "work", 1_000_000)
    harness = indexed(wide_index(0))
    harness.apply(c.Set(BUCKET, b"large", LARGE))

    with pytest.raises(CommandFailed) as raised:
        harness.apply(command)

    assert raised.value.code == TOO_MUCH_WORK


def test_a_script_shares_one_limit_between_indexing_and_its_other_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LIMITS, "work", 1_000_000)
    harness = indexed(BY_PRICE)
    harness.apply(c.Set(BUCKET, b"large", LARGE))
    copies, loop = b"for i = 1, 4 do redis.call('COPY', 'large', i) end ", b"for i = 1, 900 do redis.call('PING') end "
    harness.apply(ScriptCall(BUCKET, (b"EVAL", loop * 3, b"0")))

    with pytest.raises(CommandFailed, match="nothing was written"):
        harness.apply(ScriptCall(BUCKET, (b"EVAL", copies + loop * 3, b"0")))
    harness.apply(ScriptCall(BUCKET, (b"EVAL", copies, b"0")))


def test_background_work_reads_few_large_values_at_a_time() -> None:
    harness = CallHarness()
    harness.apply(c.SetWithOptions(BUCKET, rows(5, LARGE), MS))
    harness.apply(CreateIndex(BUCKET, BY_PRICE))
    harness.apply(BuildStep())
    assert list_indexes(harness.state, BUCKET)[0].scanned == 2

    harness.sweep()
    harness.state.cluster_time = MS
    assert harness.apply(c.Sweep()).count == 1


def test_a_sweep_never_exceeds_the_limit_on_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """An expired value that the build has skipped may be far longer than an indexed one."""
    monkeypatch.setattr(LIMITS, "work", 6 * RECORD_BYTES_MAX)
    harness = CallHarness()
    harness.apply(c.SetWithOptions(BUCKET, rows(1, b"[" * 2 * RECORD_BYTES_MAX), MS))
    harness.state.cluster_time = MS
    harness.apply(CreateIndex(BUCKET, BY_PRICE))

    assert harness.apply(c.Sweep()).count == 1


@pytest.mark.parametrize("command", [DropIndex(BUCKET, BY_PRICE), c.Clear(BUCKET)])
def test_a_large_index_is_deleted_in_steps(command: c.Command) -> None:
    harness = indexed(BY_PRICE)
    harness.apply(c.SetMany(BUCKET, rows(1_000)))

    assert len(changes_of(harness, command)) < 10
    assert len(changes_of(harness, c.Sweep())) < 300
    harness.sweep()
    assert list(harness.state.scan(b"J", b"M")) == []


@pytest.mark.parametrize(
    "command",
    [
        c.Set(BUCKET, b"k", b"{}"),
        c.SetMany(BUCKET, rows(50, b"{ }")),
        c.TransactionCommand((), (c.Set(BUCKET, b"k", b"{}"),)),
        make_call("SET", "k", "{}"),
        make_call("COPY", "0000", "k", "DB", BUCKET, bucket=b"plain"),
        CreateIndex(b"plain", wide_index(0)),
        BuildStep(),
    ],
    ids=lambda command: type(command).__name__,
)
def test_the_bound_on_a_command_includes_its_entries(command: c.Command) -> None:
    harness = indexed(*map(wide_index, range(16)))
    harness.apply(c.SetMany(b"plain", rows(300, b"{}")))
    harness.apply(CreateIndex(b"plain", wide_index(1)))
    growth, encoded = KeyValueGrowth(harness.state), c.encode_command(command)
    bound = growth.bound([encoded], len(encoded), 0)

    written = sum(len(key) + len(record or b"") for key, record in changes_of(harness, command).items())

    assert 30_000 < written < bound
    assert not growth.is_plain([encoded])
    assert growth.is_plain([c.encode_command(c.Set(b"unindexed", b"k", b""))])


def test_a_repair_reports_an_index_that_a_salvaged_value_contradicts() -> None:
    harness = indexed(BY_PRICE)
    harness.apply(c.SetMany(BUCKET, rows(2)))
    transaction, state_key = harness.state.begin(), key_prefix(harness.state, BUCKET) + b"0001"
    transaction.put(state_key, transaction.get(state_key) + b"?")

    (report,) = repair_indexes(transaction)

    assert report.startswith("an index of the bucket '0' has failed: the key b'0001' does not fit")
    assert list(audit_state(transaction)) == []
