"""Transactions in the state machine: conditions and atomic execution."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from decimal import ROUND_DOWN, getcontext, localcontext

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.kv.commands import (
    BAD_COMMAND,
    AddDecimal,
    Append,
    Clear,
    Command,
    CompareAndSet,
    Delete,
    Expire,
    Get,
    Increment,
    IncrementWithTtl,
    Operation,
    Overwrite,
    Set,
    SetMany,
    SetWithOptions,
    TransactionCommand,
    encode_command,
)
from huton.core.kv.conditions import AtRevision, Condition, ExpiryIs, RangeUnchanged, ValueIs
from huton.core.kv.keyspace import count_keys, get_entry, get_value, list_buckets, scan
from huton.core.kv.limits import V9_KEYS_MAX
from huton.core.kv.results import (
    NOT_A_NUMBER,
    RESULT_TOO_LONG,
    VALUE_TOO_LONG,
    ChangeResult,
    DeleteResult,
    FailureResult,
    FoundKey,
    GetResult,
    IncrementResult,
    LengthResult,
    RevisionResult,
    SumResult,
    TransactionResult,
    decode_result,
    encode_result,
)
from huton.errors import CommandFailed, CompareFailed, NotAnInteger
from tests.core.kv.machine_harness import MachineHarness, bounds, keys, names, values


@pytest.fixture
def world() -> MachineHarness:
    return MachineHarness(5)


def transact(
    world: MachineHarness, *then: Operation, on: Sequence[Condition] = (), continue_on_error: bool = False
) -> TransactionResult:
    result = world.apply(TransactionCommand(tuple(on), then, (), continue_on_error))
    assert isinstance(result, TransactionResult)
    return result


def holds(world: MachineHarness, condition: Condition) -> bool:
    return transact(world, on=[condition]).unmet is None


# ------------------------------------------------------------------------- operations

items = st.lists(st.tuples(keys, values), min_size=1, max_size=3).map(tuple)
some_keys = st.lists(keys, min_size=1, max_size=3).map(tuple)
ttls = st.integers(1, 4)
only_ifs = st.sampled_from(("absent", "present", None))
operations: st.SearchStrategy[Operation] = st.one_of(
    st.builds(Set, names, keys, values, only_ifs),
    st.builds(SetMany, names, items),
    st.builds(Delete, names, some_keys),
    st.builds(CompareAndSet, names, keys, values, st.integers(0, 5)),
    st.builds(Increment, names, keys, st.integers(-3, 3)),
    st.builds(SetWithOptions, names, items, ttls | st.none(), st.booleans(), only_ifs),
    st.builds(Expire, names, keys, ttls | st.sampled_from((0, None)), st.sampled_from(("endless", "later", None))),
    st.builds(IncrementWithTtl, names, keys, st.integers(-3, 3), ttls),
    st.builds(Clear, names),
    st.builds(Append, names, keys, values, st.just(4)),
    st.builds(Overwrite, names, keys, st.integers(0, 3), values, st.just(4)),
    st.builds(AddDecimal, names, keys, st.sampled_from((b"1.5", b"x"))),
    st.builds(Get, names, some_keys, st.booleans()),
)


def change(world: MachineHarness, commands: Sequence[Command]) -> None:
    """Apply *commands* while advancing the cluster time, and ignore failures."""
    for command in commands:
        world.advance_time(1)
        with suppress(CommandFailed):
            world.apply(command)


@pytest.mark.slow
@given(
    before=st.lists(operations, max_size=8), together=st.lists(operations, max_size=8), continue_on_error=st.booleans()
)
def test_transaction_equals_its_operations_applied_in_order(
    before: list[Operation], together: list[Operation], continue_on_error: bool
) -> None:
    """The state and the results are identical, unless the transaction fails and changes nothing."""
    one, other = MachineHarness(5), MachineHarness(5)
    change(one, before)
    change(other, before)
    start, revision = one.contents(), one.index
    results: list[bytes] = []
    failures: list[CommandFailed] = []
    for each in together:
        other.index = revision
        try:
            results.append(other.apply_bytes(encode_command(each)))
        except CommandFailed as failure:
            results.append(encode_result(FailureResult(failure.code, str(failure))))
            if not isinstance(failure, CompareFailed):
                failures.append(failure)

    if failures and not continue_on_error:
        with pytest.raises(type(failures[0])) as caught:
            transact(one, *together)
        assert str(caught.value) == str(failures[0])
        assert one.contents() == start
    else:
        assert transact(one, *together, continue_on_error=continue_on_error).results == tuple(
            map(decode_result, results)
        )
        assert one.contents() == other.contents()


def test_buckets_created_in_one_transaction_are_separate(world: MachineHarness) -> None:
    """Each bucket gets its own key prefix."""
    transact(world, Set(b"a", b"k", b"1"), Set(b"b", b"k", b"2"))

    assert (get_value(world.state, b"a", b"k"), get_value(world.state, b"b", b"k")) == (b"1", b"2")
    assert list_buckets(world.state) == [b"a", b"b"]


def test_transaction_can_clear_and_refill_a_bucket(world: MachineHarness) -> None:
    """A later sweep deletes only the cleared keys."""
    transact(world, SetMany(b"b", ((b"k", b"old"), (b"l", b"old"))), Clear(b"b"), Set(b"b", b"k", b"new"))
    world.sweep()

    assert [(entry.key, entry.value, entry.version) for entry in scan(world.state, b"b")] == [(b"k", b"new", 1)]
    assert count_keys(world.state, b"b") == 1


def test_cluster_time_is_constant_within_a_transaction(world: MachineHarness) -> None:
    """T8: a key cannot expire between two operations."""
    world.apply(SetWithOptions(b"b", ((b"k", b"v"),), 5))
    world.advance_time(4)
    changes = transact(world, Get(b"b", (b"k",)), Expire(b"b", b"k", 1), Get(b"b", (b"k",), False))

    assert changes.results == (
        GetResult((FoundKey(b"v", 1, 1, 1, 5),)),
        ChangeResult(True),
        GetResult((FoundKey(None, 1, 1, 1, 5),)),
    )
    assert changes.cluster_time == 4


def test_failed_operation_rolls_back_unless_continue_on_error(world: MachineHarness) -> None:
    """With ``continue_on_error``, the other operations take effect, as in Redis' EXEC."""
    world.apply(Set(b"b", b"text", b"x"))
    parts = (Set(b"c", b"k", b"v"), Increment(b"b", b"text", 1), Increment(b"b", b"n", 2))
    before = world.contents()
    with pytest.raises(NotAnInteger):
        transact(world, *parts)
    assert world.contents() == before

    first, second, third = transact(world, *parts, continue_on_error=True).results

    assert isinstance(first, RevisionResult)
    assert isinstance(second, FailureResult)
    assert second.code == "not-an-integer"
    assert third == IncrementResult(2)
    assert get_value(world.state, b"c", b"k") == b"v"


def test_unmet_precondition_of_an_operation_does_not_roll_back(world: MachineHarness) -> None:
    """Conditions such as NX, XX and GT produce a result instead of failing the transaction."""
    world.apply(Set(b"b", b"k", b"v"))
    changes = transact(world, Set(b"b", b"k", b"w", "absent"), Expire(b"b", b"k", 9, "limited"), Set(b"b", b"l", b"v"))

    assert changes.results[:2] == (FailureResult("compare-failed", "the key exists already"), ChangeResult(False))
    assert get_value(world.state, b"b", b"k") == get_value(world.state, b"b", b"l") == b"v"


# ------------------------------------------------------------------------- bounds


@pytest.mark.usefixtures("low_limits")
def test_oversized_result_fails_the_whole_transaction(world: MachineHarness) -> None:
    """This holds even with ``continue_on_error``, because every member would have to store the result."""
    world.apply(Set(b"b", b"k", bytes(6 << 20)))
    before = world.contents()
    for parts in ([Get(b"b", (b"k", b"k", b"k"))], [Get(b"b", (b"k",))] * 3):
        with pytest.raises(CommandFailed) as caught:
            transact(world, Set(b"b", b"l", b"v"), *parts, continue_on_error=True)
        assert caught.value.code == RESULT_TOO_LONG
    assert world.contents() == before

    assert len(transact(world, Get(b"b", (b"k",)), Get(b"b", (b"k",))).results) == 2


@pytest.mark.parametrize(
    "command",
    [
        TransactionCommand((), tuple([Delete(b"b", (b"k",) * (V9_KEYS_MAX // 2 + 1))] * 2)),
        TransactionCommand((), (), (SetMany(b"b", ((b"k", b""),) * V9_KEYS_MAX), Clear(b"b"))),
        TransactionCommand(
            (RangeUnchanged(b"b", b"", b"m", V9_KEYS_MAX, 1), RangeUnchanged(b"b", b"m", None, 1, 1)), ()
        ),
    ],
    ids=["then", "otherwise", "ranges"],
)
@pytest.mark.usefixtures("low_limits")
def test_transaction_with_too_many_keys_fails_with_bad_command(
    world: MachineHarness, command: TransactionCommand
) -> None:
    """Applying a transaction blocks all other work on the node."""
    with pytest.raises(CommandFailed) as caught:
        world.apply(command)

    assert caught.value.code == BAD_COMMAND


# ------------------------------------------------------------------------- values


def test_append_and_overwrite_enforce_the_size_limit_in_the_command(world: MachineHarness) -> None:
    """The limit is a setting of the submitting node, which the other members do not know."""
    assert world.apply(Append(b"b", b"k", b"abc", 5)) == LengthResult(3)
    assert world.apply(Append(b"b", b"k", b"de", 5)) == LengthResult(5)
    assert world.apply(Overwrite(b"b", b"k", 1, b"BCDE", 5)) == LengthResult(5)
    assert world.apply(Overwrite(b"b", b"l", 2, b"x", 5)) == LengthResult(3)
    for command in (Append(b"b", b"k", b"f", 5), Overwrite(b"b", b"k", 4, b"ef", 5)):
        with pytest.raises(CommandFailed) as caught:
            world.apply(command)
        assert caught.value.code == VALUE_TOO_LONG

    assert (get_value(world.state, b"b", b"k"), get_value(world.state, b"b", b"l")) == (b"aBCDE", b"\0\0x")


def test_sum_is_independent_of_the_decimal_context(world: MachineHarness) -> None:
    """V5: each member computes the sum itself, in an application that may have configured ``decimal``."""
    with localcontext() as context:
        context.prec, context.rounding = 3, ROUND_DOWN
        context.clear_traps()
        assert world.apply(AddDecimal(b"b", b"k", b"1234.5678")) == SumResult(b"1234.5678")
        assert world.apply(AddDecimal(b"b", b"k", b"0.000000000000000019")) == SumResult(b"1234.56780000000000002")
        assert getcontext().prec == 3


@pytest.mark.parametrize(
    "amount", [b"", b"x", b"nan", b"1_0", b" 1", b"inf", b"-Infinity", b"1e309", b"1e9999999", b"."]
)
def test_add_decimal_rejects_invalid_numbers(world: MachineHarness, amount: bytes) -> None:
    """Both the stored value and the amount are validated."""
    world.apply(Set(b"b", b"k", amount))
    for command in (AddDecimal(b"b", b"l", amount), AddDecimal(b"b", b"k", b"1")):
        with pytest.raises(CommandFailed) as caught:
            world.apply(command)
        assert caught.value.code == NOT_A_NUMBER


# ------------------------------------------------------------------------- conditions


@pytest.mark.slow
@given(
    before=st.lists(operations, max_size=8),
    after=st.lists(operations, max_size=3),
    bucket=names,
    start=bounds,
    stop=bounds | st.none(),
)
def test_range_unchanged_holds_exactly_if_the_range_reads_the_same(
    before: list[Operation], after: list[Operation], bucket: bytes, start: bytes, stop: bytes | None
) -> None:
    """T2, T3, T9: an insertion, deletion or unswept expiry in the range is a change; one outside it is not."""
    world = MachineHarness(5)
    change(world, before)
    was = scan(world.state, bucket, start=start, stop=stop)
    condition = RangeUnchanged(bucket, start, stop, len(was), world.index)
    change(world, after)

    assert holds(world, condition) == (scan(world.state, bucket, start=start, stop=stop) == was)


def test_conditions_on_one_key(world: MachineHarness) -> None:
    """Check the conditions on a key's existence, revision, value and expiry time."""
    world.apply(SetWithOptions(b"b", ((b"k", b"v"),), 9))
    world.apply(Set(b"b", b"ever", b""))
    assert get_entry(world.state, b"b", b"k")
    true = [
        AtRevision(b"b", b"k", (7, 1)),
        AtRevision(b"b", b"k", (0, 2), True),
        AtRevision(b"b", b"none", (0,)),
        AtRevision(b"none", b"k", (0,)),
        ValueIs(b"b", b"k", b"v"),
        ValueIs(b"b", b"ever", b""),
        ExpiryIs(b"b", b"k", 9),
        ExpiryIs(b"b", b"ever", 0),
    ]
    false = [
        AtRevision(b"b", b"k", (0, 2)),
        AtRevision(b"b", b"k", (1,), True),
        AtRevision(b"b", b"none", (0,), True),
        ValueIs(b"b", b"k", b""),
        ValueIs(b"b", b"none", b""),
        ExpiryIs(b"b", b"k", 0),
        ExpiryIs(b"b", b"none", 0),
    ]
    assert [holds(world, condition) for condition in (*true, *false)] == [True] * len(true) + [False] * len(false)
    assert transact(world, on=[*true, *false]).unmet == len(true)

    world.advance_time(9)
    gone = [
        AtRevision(b"b", b"k", (0,)),
        AtRevision(b"b", b"k", (1,)),
        ValueIs(b"b", b"k", b"v"),
        ExpiryIs(b"b", b"k", 9),
    ]
    assert [holds(world, condition) for condition in gone] == [True, False, False, False]


def test_unmet_condition_selects_the_otherwise_branch(world: MachineHarness) -> None:
    """T4: conditions are evaluated before the transaction's own writes."""
    world.apply(Set(b"b", b"k", b"v"))
    condition = AtRevision(b"b", b"k", (1,))
    command = TransactionCommand((condition,), (Set(b"b", b"k", b"w"),), (Delete(b"b", (b"k",)),))

    changes = [world.apply(command), world.apply(command), world.apply(command)]

    assert [(result.unmet, result.results) for result in changes if isinstance(result, TransactionResult)] == [
        (None, (RevisionResult(2),)),
        (0, (DeleteResult(1),)),
        (0, (DeleteResult(0),)),
    ]


@pytest.mark.slow
def test_range_with_too_many_expired_keys_counts_as_changed(world: MachineHarness) -> None:
    """Skipping unswept keys blocks the node, so the check gives up until they are swept."""
    for number in range(2):
        world.apply(
            SetWithOptions(b"b", tuple([(b"%d-%d" % (number, key), b"") for key in range(V9_KEYS_MAX // 2 + 1)]), 5)
        )
    world.advance_time(5)
    assert not holds(world, RangeUnchanged(b"b", b"", None, 0, 2))

    world.sweep()

    assert holds(world, RangeUnchanged(b"b", b"", None, 0, 2))
