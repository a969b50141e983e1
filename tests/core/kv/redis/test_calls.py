"""Collections coexist with strings, expiry, size limits and transactions, and removing one frees its pages."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton.core.kv.buckets import bucket_usage
from huton.core.kv.commands import (
    AddDecimal,
    Append,
    Clear,
    Delete,
    Expire,
    Get,
    Increment,
    Overwrite,
    Set,
    SetMany,
    SetSizeLimit,
    SetWithOptions,
    TransactionCommand,
    encode_command,
    frees_space,
)
from huton.core.kv.conditions import ValueIs
from huton.core.kv.keyspace import count_keys, get_entry, get_value
from huton.core.kv.limits import LIMITS
from huton.core.kv.queries import CallQuery, ReadContext, encode_query, evaluate_query
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.calls import evaluate_call
from huton.core.kv.redis.command_table import CALLS_SINCE, TABLE, WRITE, TableRow, Words
from huton.core.kv.redis.replies import (
    NULL_ARRAY,
    FailureReply,
    PairsReply,
    SetReply,
    decode_reply,
    encode_reply,
    format_double,
)
from huton.core.kv.results import FailureResult
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees.audit import audit_collections
from huton.core.kv.work import TOO_MUCH_WORK
from huton.core.statemachine import ApplyContext
from huton.errors import CommandFailed, InvalidRequest, NotAnInteger, ValueTooLarge, WrongType
from tests.core.kv.call_harness import BUCKET, CallHarness, make_call

SECOND = 10**9


def expire(world: CallHarness) -> None:
    world.call("EXPIRE", "h", 1)
    world.state.cluster_time += SECOND


def set_in_batch(world: CallHarness) -> None:
    state, context = world.state.begin(), ApplyContext(99, 0, version=world.version)
    assert world.machine.apply_batch(context, [encode_command(Set(BUCKET, b"h", b"v"))], state, 1 << 20)
    state.commit()


REMOVALS: dict[str, tuple[Callable[[CallHarness], object], bytes | None]] = {
    "Delete": (lambda world: world.apply(Delete(BUCKET, (b"h",))), None),
    "Set": (lambda world: world.apply(Set(BUCKET, b"h", b"v")), b"v"),
    "a batch": (set_in_batch, b"v"),
    "SetMany": (lambda world: world.apply(SetMany(BUCKET, ((b"h", b"v"),))), b"v"),
    "SetWithOptions": (lambda world: world.apply(SetWithOptions(BUCKET, ((b"h", b"v"),), SECOND)), b"v"),
    "a TTL of 0": (lambda world: world.apply(Expire(BUCKET, b"h", 0)), None),
    "expiry": (expire, None),
    "overwriting after expiry": (lambda world: (expire(world), world.call("INCR", "h")), b"1"),
    "clearing after expiry": (lambda world: (expire(world), world.apply(Clear(BUCKET))), None),
    "Clear": (lambda world: world.apply(Clear(BUCKET)), None),
    "eviction": (lambda world: world.apply(SetSizeLimit(BUCKET, 200)), None),
    "RENAME": (lambda world: (world.call("SET", "s", "v"), world.call("RENAME", "s", "h")), b"v"),
    "COPY": (lambda world: (world.call("SET", "s", "v"), world.call("COPY", "s", "h", "REPLACE")), b"v"),
}


@pytest.mark.parametrize("fields", [3, 2_000])
@pytest.mark.parametrize("name", REMOVALS)
def test_removing_a_collection_frees_its_records(name: str, fields: int) -> None:
    """The command itself changes only a few records, and sweeps delete the rest."""
    world, (remove, value) = CallHarness(), REMOVALS[name]
    world.fill("h", fields)
    before = world.state.change_count
    remove(world)
    assert world.state.change_count - before < 20
    assert get_value(world.state, BUCKET, b"h") == value
    assert audit_collections(world.state) == []
    world.sweep()
    assert world.collection_records() == []


@pytest.mark.parametrize(
    "operation",
    [
        Increment(BUCKET, b"h"),
        Append(BUCKET, b"h", b"x", 1_000),
        Overwrite(BUCKET, b"h", 0, b"", 1_000),
        AddDecimal(BUCKET, b"h", b"1"),
        Get(BUCKET, (b"h",)),
        make_call("GETSET", "h", "v"),
        make_call("GETDEL", "h"),
        make_call("HGET", "s", "f"),
    ],
    ids=str,
)
def test_the_wrong_type_is_refused(operation) -> None:
    """A collection's root is never taken for a string, or the reverse."""
    world = CallHarness()
    world.fill("h", 3)
    world.call("SET", "s", "v")
    with pytest.raises(WrongType, match=r"the key holds a (hash, not a string|string, not a hash)"):
        world.apply(operation)


def test_reads_of_strings_see_the_type() -> None:
    """``get_value`` fails, an entry names the type, and no value equals a collection."""
    world = CallHarness()
    world.fill("h", 3)
    with pytest.raises(WrongType):
        get_value(world.state, BUCKET, b"h")
    assert get_entry(world.state, BUCKET, b"h").type == world.call("TYPE", "h") == "hash"
    assert world.call("MGET", "h") == [None]
    assert world.apply(TransactionCommand((ValueIs(BUCKET, b"h", b""),), ())).unmet == 0


def test_a_collection_keeps_its_elements_and_ttl_when_it_is_renamed_moved_or_copied() -> None:
    """A copy shares no page with its source."""
    world = CallHarness()
    world.fill("h", 300)
    world.fill("g", 300)
    fields = world.call("HGETALL", "h")
    world.apply(Expire(BUCKET, b"h", 100 * SECOND))
    assert world.call("RENAME", "h", "g") == "OK"
    assert world.call("COPY", "g", "c", "DB", "1") == world.call("MOVE", "g", "2") == 1
    assert world.call("HSET", "g", "new", "v", bucket=b"2") == 1
    world.sweep()
    assert [count_keys(world.state, name) for name in (b"0", b"1", b"2")] == [0, 1, 1]
    assert world.call("HGETALL", "c", bucket=b"1") == fields
    assert world.call("HGETALL", "g", bucket=b"2") == fields | {b"new": b"v"}
    assert world.call("TTL", "c", bucket=b"1") == world.call("TTL", "g", bucket=b"2") == 100
    assert audit_collections(world.state) == []


def test_only_real_changes_are_recorded() -> None:
    """Watchers get one event without elements for each changed key. Removing the last field deletes the key."""
    world = CallHarness()
    world.fill("h", 60)
    assert [(change.kind, change.key, len(change.new) < 50) for change in world.changes] == [("changed", b"h", True)]
    world.call("HDEL", "h", "missing")
    assert (world.changes, get_entry(world.state, BUCKET, b"h").mod_revision) == ([], 1)
    world.call("HDEL", "h", *world.call("HKEYS", "h"))
    assert [change.kind for change in world.changes] == ["deleted"]
    assert (count_keys(world.state, BUCKET), world.collection_records()) == (0, [])


def test_elements_count_towards_the_size_limit() -> None:
    """A growing hash evicts other keys, and a write that would make it exceed the limit changes nothing."""
    world = CallHarness()
    world.apply(SetSizeLimit(BUCKET, 1_000))
    world.call("SET", "s", "v" * 300)
    world.call("HSET", "h", "f", "v" * 600)
    assert (world.call("KEYS", "*"), bucket_usage(world.state, BUCKET).size) == ([b"h"], 1 + 128 + 601 + 16)
    with pytest.raises(ValueTooLarge):
        world.call("HSET", "h", "g", "v" * 600)
    assert (world.call("HKEYS", "h"), audit_collections(world.state)) == ([b"f"], [])


def test_a_function_can_run_other_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    """They share its revision. A failed one is undone alone, and all are undone if the function fails."""

    def script(call: CallContext, words: Words) -> object:
        call.run((b"HSET", b"h", b"f", b"v"))
        call.run((b"SET", b"k", b"v"), b"other")
        with pytest.raises(WrongType):
            call.run((b"INCR", b"h"))
        return call.run(words[1:])

    monkeypatch.setitem(
        TABLE, b"RUN", TableRow("scripting", script, -2, "", WRITE, (0, 0, 0), CALLS_SINCE, CALLS_SINCE, 0)
    )
    world, failing = CallHarness(), make_call("RUN", "HINCRBY", "h", "f", 1)
    [result] = world.apply(TransactionCommand((), (failing,), continue_on_error=True)).results
    assert result == FailureResult(NotAnInteger.CODE, "hash value is not an integer")
    assert (world.changes, list(world.state.scan(b"a", None))) == ([], [])
    assert world.call("RUN", "INCR", "n") == 1
    assert [(change.revision, change.key) for change in world.changes] == [(2, b"h"), (2, b"k"), (2, b"n")]
    assert (count_keys(world.state, BUCKET), world.call("KEYS", "*", bucket=b"other")) == (2, [b"k"])


@pytest.mark.usefixtures("low_limits")
def test_long_replies_and_long_transactions_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The calls of a transaction share one limit on work, and exceeding it fails the whole transaction."""
    world = CallHarness()
    world.fill("h", 11)
    monkeypatch.setattr(LIMITS, "reply_elements", 10)
    for words in (["HGETALL"], ["HKEYS"], ["HVALS"], ["HRANDFIELD", -(1 << 62)]):
        with pytest.raises(CommandFailed, match="limited to 10 elements"):
            world.call(words[0], "h", *words[1:])
    calls = (make_call("DEL", "h"), *[make_call("KEYS", "*")] * 2_000)
    with pytest.raises(CommandFailed) as caught:
        world.apply(TransactionCommand((), calls, continue_on_error=True))
    assert (caught.value.code, world.call("HLEN", "h")) == (TOO_MUCH_WORK, 11)


def test_a_scan_survives_removals() -> None:
    """A cursor names a field, so removing the fields that were returned skips none of the others."""
    world, cursor, seen = CallHarness(), b"0", []
    world.fill("h", 500)
    fields = world.call("HKEYS", "h")
    while not seen or cursor != b"0":
        cursor, found = world.call("HSCAN", "h", cursor, "COUNT", 30)
        seen += found[::2]
        world.call("HDEL", "h", *found[::2])
    assert seen == fields


def test_random_fields_depend_only_on_the_log() -> None:
    """The expected fields are fixed, because every member and every Python version must choose them."""
    world = CallHarness()
    world.fill("h", 100)
    assert [int(field) for field in world.call("HRANDFIELD", "h", 4)] == [90, 2, 7, 20]
    assert len(set(world.call("HRANDFIELD", "h", 99))) == 99


def test_calls_outside_the_log_change_only_a_scratch_state() -> None:
    """Later calls on the same scratch state see the writes. A query refuses to write."""
    world = CallHarness()
    world.call("MSET", "a", "1", "b", "2", "d", "4")
    scratch = ScratchState(world.state)
    for words in (("HSET", "c", "f", "v"), ("DEL", "b"), ("INCR", "d")):
        evaluate_call(make_call(*words), scratch)
    assert evaluate_call(make_call("KEYS", "*"), scratch) == [b"a", b"c", b"d"]
    assert list(scratch.scan(b"k", b"l", reverse=True)) == list(scratch.scan(b"k", b"l"))[::-1]
    query = CallQuery(BUCKET, (b"KEYS", b"*"))
    assert query.decode_result(evaluate_query(encode_query(query), world.state, 0, 0)) == [b"a", b"b", b"d"]
    with pytest.raises(InvalidRequest, match="read-only"):
        CallQuery(BUCKET, (b"DEL", b"a")).evaluate(ReadContext(scratch, 0))


def test_an_older_data_version_has_no_calls() -> None:
    """Upgraded members must fail a call as the members do that cannot decode it."""
    with pytest.raises(CommandFailed, match="not a command of the key-value machine"):
        CallHarness(CALLS_SINCE - 1).call("HSET", "h", "f", "v")


def test_a_full_disk_accepts_only_removals() -> None:
    """The flags in the table decide."""
    names = ["HDEL", "del", "HGET", "HSET", "COPY", "unknown"]
    assert [name for name in names if frees_space(encode_command(make_call(name, "h", "f")))] == names[:3]


def test_replies_keep_their_types_in_a_result() -> None:
    """The front end needs the types to choose between RESP2 and RESP3."""
    reply = [
        None,
        1,
        0.5,
        b"",
        "OK",
        {b"a": [NULL_ARRAY]},
        SetReply([b"a"]),
        PairsReply([[b"a", 1.0]]),
        FailureReply("E"),
    ]
    assert repr(decode_reply(encode_reply(reply))) == repr(reply)


@pytest.mark.parametrize("text", ["0", "-3", "0.1", "-12.5", "0.000001", "1e-7", "1e+30", "1.5e+300", "inf", "-inf"])
def test_doubles_are_formatted_as_in_redis(text: str) -> None:
    """Each text is what Redis 7.2 replies for that score."""
    assert format_double(float(text)) == text.encode()


@pytest.mark.parametrize(
    ("version", "time", "error"),
    [(9, "1", "option BAR"), (9, "x", "not an integer"), (10, "1", "option foo"), (10, "x", "option foo")],
)
def test_the_error_for_an_invalid_expire_option_depends_on_the_data_version(version, time, error):
    with pytest.raises(CommandFailed, match=error):
        CallHarness(version).call("EXPIRE", "h", time, "foo", "bar")
