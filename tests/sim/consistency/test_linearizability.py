"""The linearizability checker: known histories, agreement with the definition, and the search budget."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, combinations, permutations

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.sim.consistency.history import Operation
from huton.sim.consistency.key_history import KeyHistory
from huton.sim.consistency.linearizability import STEPS_PER_SLICE, VerdictKind, check
from tests.sim.consistency.histories import (
    Draft,
    cas,
    delete,
    drafts,
    execute,
    get,
    planted_lost_writes,
    planted_stale_reads,
    set_,
)


def verdict(*history: Operation, initial: bytes | None = None) -> VerdictKind:
    return check(history, initial={} if initial is None else {b"k": initial}).kind


# ---------------------------------------------------------------------- known histories


def test_empty_history_is_linearizable() -> None:
    """The empty history is linearizable."""
    assert verdict() is VerdictKind.LINEARIZABLE


def test_a_read_during_a_write_may_see_either_value() -> None:
    """Herlihy and Wing 1990: each operation takes effect at one point between its call and its return."""
    write = set_(b"100", (0, 100))

    assert verdict(write, get(b"100", (25, 75)), get(b"0", (30, 60)), initial=b"0") is VerdictKind.LINEARIZABLE


def test_two_reads_during_a_write_may_not_see_the_new_value_and_then_the_old_one() -> None:
    """Lamport 1986, "On interprocess communication": an atomic register forbids the new-old inversion."""
    write = set_(b"200", (0, 100))

    assert verdict(write, get(b"200", (10, 30)), get(b"0", (40, 90)), initial=b"0") is VerdictKind.ILLEGAL


def test_a_stale_read_is_illegal() -> None:
    """A read that starts after a write has returned must see that write."""
    assert verdict(set_(b"a", (0, 1)), set_(b"b", (2, 3)), get(b"a", (4, 5))) is VerdictKind.ILLEGAL


def test_initial_value_is_stale_once_overwritten() -> None:
    """The initial state is treated like any written state."""
    assert verdict(set_(b"a", (1, 2)), get(b"x", (0, 1)), initial=b"x") is VerdictKind.LINEARIZABLE
    assert verdict(set_(b"a", (1, 2)), get(b"x", (3, 4)), initial=b"x") is VerdictKind.ILLEGAL


def test_reading_an_unwritten_value_is_illegal() -> None:
    """A read may return only a value that some operation wrote."""
    assert verdict(set_(b"a", (0, 1)), get(b"b", (0, 1))) is VerdictKind.ILLEGAL


def test_a_value_can_not_be_read_before_its_write_was_called() -> None:
    """A read cannot return a future value, whether or not the write got a reply."""
    assert verdict(get(b"a", (0, 1)), set_(b"a", (2, 3))) is VerdictKind.ILLEGAL
    assert verdict(get(b"a", (0, 1)), set_(b"a", (2, None)), get(None, (3, 4))) is VerdictKind.ILLEGAL


def test_a_lost_write_is_illegal() -> None:
    """An acknowledged write must be visible to later reads."""
    assert verdict(set_(b"a", (0, 1)), get(None, (2, 3))) is VerdictKind.ILLEGAL


def test_a_lost_update_is_illegal() -> None:
    """Of two compare-and-sets that expect the same value, only one may succeed."""
    first, second = cas(b"a", b"b", True, (2, 9)), cas(b"a", b"c", True, (2, 9))

    assert verdict(set_(b"a", (0, 1)), first, second) is VerdictKind.ILLEGAL
    assert verdict(set_(b"a", (0, 1)), first, attrs.evolve(second, output=False)) is VerdictKind.LINEARIZABLE


def test_compare_and_sets_form_a_chain() -> None:
    """Each value can only follow the one that it was compared with, however the calls overlap."""
    links = [cas(b"%d" % n, b"%d" % (n + 1), True, (10 - n, 20)) for n in range(8)]

    assert verdict(set_(b"0", (0, 30)), *links, get(b"8", (31, 32))) is VerdictKind.LINEARIZABLE
    assert verdict(set_(b"0", (0, 30)), *links, get(b"7", (31, 32))) is VerdictKind.ILLEGAL
    assert verdict(set_(b"0", (0, 30)), *links[:3], *links[4:], get(b"8", (31, 32))) is VerdictKind.ILLEGAL


def test_a_compare_and_set_that_fails_saw_another_value() -> None:
    """A cas may fail only while the key's value differs from the expected one."""
    assert verdict(set_(b"a", (0, 1)), cas(b"a", b"b", False, (2, 3))) is VerdictKind.ILLEGAL
    assert verdict(set_(b"a", (0, 1)), cas(b"a", b"b", False, (1, 3))) is VerdictKind.LINEARIZABLE
    assert verdict(set_(b"a", (0, 1)), cas(None, b"b", False, (2, 3))) is VerdictKind.LINEARIZABLE


def test_delete_reports_whether_the_key_existed() -> None:
    """After a delete, a second delete or a read must find no key."""
    write, deletion = set_(b"a", (0, 1)), delete(True, (2, 3))

    assert verdict(write, deletion, delete(False, (4, 5)), get(None, (4, 5))) is VerdictKind.LINEARIZABLE
    assert verdict(write, deletion, delete(True, (4, 5))) is VerdictKind.ILLEGAL
    assert verdict(write, deletion, get(b"a", (4, 5))) is VerdictKind.ILLEGAL
    assert verdict(write, delete(False, (2, 3))) is VerdictKind.ILLEGAL


def test_operations_that_touch_in_one_nanosecond_are_concurrent() -> None:
    """Intervals are closed: half-open ones would raise false alarms where clocks are coarse."""
    assert verdict(set_(b"a", (0, 1)), get(None, (1, 2))) is VerdictKind.LINEARIZABLE
    assert verdict(set_(b"a", (0, 1)), get(None, (2, 2))) is VerdictKind.ILLEGAL
    assert verdict(set_(b"a", (5, 5)), get(None, (5, 5)), get(b"a", (5, 5))) is VerdictKind.LINEARIZABLE


def test_keys_are_checked_independently() -> None:
    """Horn and Kroening 2015: a history is linearizable if and only if each key's history is."""
    assert verdict(set_(b"a", (0, 1)), get(None, (2, 3), key=b"l")) is VerdictKind.LINEARIZABLE
    assert verdict(set_(b"a", (0, 1)), get(b"a", (2, 3), key=b"l")) is VerdictKind.ILLEGAL


def test_a_write_of_unknown_outcome_may_take_effect_late() -> None:
    """The write may take effect between two reads, however long after its call."""
    write = set_(b"b", (0, None))

    assert verdict(write, set_(b"a", (1, 2)), get(b"a", (3, 4)), get(b"b", (50, 51))) is VerdictKind.LINEARIZABLE


def test_a_write_of_unknown_outcome_may_never_take_effect() -> None:
    """A write without a reply does not have to become visible."""
    assert verdict(set_(b"b", (0, None)), set_(b"a", (1, 2)), get(b"a", (50, 51))) is VerdictKind.LINEARIZABLE


def test_a_write_of_unknown_outcome_takes_effect_at_most_once() -> None:
    """The written value cannot reappear after it was overwritten."""
    write, other = set_(b"b", (0, None)), set_(b"a", (2, 3))

    assert verdict(write, get(b"b", (1, 1)), other, get(b"a", (4, 5)), get(b"b", (6, 7))) is VerdictKind.ILLEGAL


def test_unread_unknown_write_can_explain_other_results() -> None:
    """An unknown write can explain a delete that found a key, or a cas that failed."""
    assert verdict(delete(True, (1, 2))) is VerdictKind.ILLEGAL
    assert verdict(set_(b"b", (0, None)), delete(True, (1, 2))) is VerdictKind.LINEARIZABLE
    assert verdict(set_(b"b", (0, None)), delete(True, (1, 2)), delete(True, (1, 2))) is VerdictKind.ILLEGAL
    assert verdict(cas(b"x", b"y", False, (1, 2)), initial=b"x") is VerdictKind.ILLEGAL
    assert verdict(delete(None, (0, None)), cas(b"x", b"y", False, (1, 2)), initial=b"x") is VerdictKind.LINEARIZABLE


def test_chain_of_unknown_writes_can_explain_a_read() -> None:
    """Only both unknown writes together can restore the overwritten value that the last read saw."""
    known = [set_(b"b", (0, 1)), set_(b"c", (2, 3)), get(b"b", (4, 5))]
    begin, link = set_(b"a", (0, None)), cas(b"a", b"b", None, (0, None))

    assert verdict(*known, begin, link) is VerdictKind.LINEARIZABLE
    assert verdict(*known, begin) is VerdictKind.ILLEGAL
    assert verdict(*known, link) is VerdictKind.ILLEGAL


def test_a_write_that_was_seen_may_have_happened_at_the_last_moment() -> None:
    """The write may take effect just as its first reader returns, and so after a write called at that time."""
    seen = [set_(b"a", (0, None)), get(b"a", (1, 2)), get(b"a", (5, 6))]

    assert verdict(*seen, set_(b"b", (2, 3))) is VerdictKind.LINEARIZABLE
    assert verdict(*seen, set_(b"b", (3, 4))) is VerdictKind.ILLEGAL


def test_reads_without_a_reply_are_ignored() -> None:
    """An unanswered read has neither an effect nor a result."""
    assert verdict(get(b"never written", (0, None))) is VerdictKind.LINEARIZABLE


def test_the_same_operations_in_another_order_may_leave_another_state() -> None:
    """Lowe 2017: the cache key must contain both the set of placed operations and the resulting state."""
    concurrent = [set_(b"a", (0, 9)), delete(True, (0, 9))]

    assert verdict(*concurrent, delete(True, (10, 11)), initial=b"x") is VerdictKind.LINEARIZABLE
    assert verdict(*concurrent, delete(False, (10, 11)), initial=b"x") is VerdictKind.LINEARIZABLE


def test_values_that_are_written_twice_are_checked_as_well() -> None:
    """Unique values make the search faster, but are not required for correctness."""
    twice = [set_(b"a", (0, 1)), get(b"a", (2, 3)), set_(b"b", (4, 5)), get(b"b", (6, 7)), set_(b"a", (8, 9))]

    assert verdict(*twice, get(b"a", (10, 11))) is VerdictKind.LINEARIZABLE
    assert verdict(*twice[:4], get(b"a", (10, 11))) is VerdictKind.ILLEGAL


# ---------------------------------------------------------------------- evidence


def test_three_operations_are_evidence_enough_for_a_stale_read() -> None:
    """The evidence has the two writes and the stale read, and omits the 90 other reads."""
    noise = [get(b"b", (20 + n, 21 + n)) for n in range(90)]
    history = [set_(b"a", (0, 1)), set_(b"b", (2, 3)), *noise, get(b"a", (200, 201))]

    assert check(history).evidence.splitlines() == [
        "on 'k', the last operation saw a stale value:",
        "  c [0.000000000s, 0.000000001s] set 'k' = 'a' -> done",
        "  c [0.000000002s, 0.000000003s] set 'k' = 'b' -> done",
        "  c [0.000000200s, 0.000000201s] get 'k' -> 'a'",
    ]


def test_evidence_names_the_reader_of_an_unknown_write() -> None:
    """An unknown write has no return time, so the read that saw it bounds when it happened."""
    history = [set_(b"a", (0, None)), get(b"a", (1, 2)), set_(b"b", (3, 4)), get(b"a", (5, 6))]

    assert check(history).evidence.splitlines() == [
        "on 'k', the last operation saw a stale value:",
        "  c [0.000000000s, ...] set 'k' = 'a' -> no reply",
        "    seen by c [0.000000001s, 0.000000002s] get 'k' -> 'a'",
        "  c [0.000000003s, 0.000000004s] set 'k' = 'b' -> done",
        "  c [0.000000005s, 0.000000006s] get 'k' -> 'a'",
    ]


def test_simple_violations_have_short_evidence() -> None:
    """The cases are an unwritten value, a future value, and an overwritten initial state."""
    nowhere, future = [get(b"a", (0, 1))], [get(b"a", (0, 1)), set_(b"a", (2, 3))]
    gone = [set_(b"a", (0, 1)), get(None, (2, 3))]

    stories = [check(history).evidence.splitlines() for history in (nowhere, future, gone)]

    assert [(story[0], len(story)) for story in stories] == [
        ("on 'k', no operation wrote 'a':", 2),
        ("on 'k', a write was observed before it was called:", 3),
        ("on 'k', the last operation saw a stale value:", 3),
    ]


def test_evidence_shows_where_the_search_got_stuck() -> None:
    """Without a simple contradiction, the evidence shows the longest valid order and what cannot follow it."""
    history = [set_(b"a", (0, 1)), delete(True, (2, 9)), delete(True, (3, 9))]

    assert check(history).evidence.splitlines() == [
        "on 'k', no valid order exists; the longest found has 2 of the 3 operations that happened, and ends:",
        "  c [0.000000000s, 0.000000001s] set 'k' = 'a' -> done",
        "  c [0.000000002s, 0.000000009s] delete 'k' -> deleted",
        "which leaves none; none of these operations leads to a valid order:",
        "  c [0.000000003s, 0.000000009s] delete 'k' -> deleted",
    ]


# ---------------------------------------------------------------------- the definition


def linearizable(history: Sequence[Operation], initial: bytes | None) -> bool:
    """Apply the definition by brute force: try every subset of the unknown operations, in every order."""
    answered = [op for op in history if op.returned is not None]
    unknown = [op for op in history if op.returned is None]
    some = chain.from_iterable(combinations(unknown, count) for count in range(len(unknown) + 1))
    return any(fits(order, initial) for more in some for order in permutations([*answered, *more]))


def fits(order: Sequence[Operation], state: bytes | None) -> bool:
    for number, op in enumerate(order):
        if any(later.returned is not None and later.returned < op.call for later in order[number + 1 :]):
            return False
        told: bytes | bool | None = None
        if op.kind == "get":
            told = state
        elif op.kind == "set":
            state = op.value
        elif op.kind == "delete":
            told, state = state is not None, None
        else:
            told = state == op.expected
            state = op.value if told else state
        if op.returned is not None and told != op.output:
            return False
    return True


VALUES = (None, b"a", b"b", b"c")


@st.composite
def tiny_histories(draw: st.DrawFn) -> list[Operation]:
    """Draw up to six operations with overlapping times. Most histories are illegal, and some repeat values."""

    def one(number: int) -> Operation:
        call = draw(st.integers(0, 8))
        times = call, draw(st.sampled_from([None, call, call + 1, call + 3, call + 6]))
        value = draw(st.sampled_from([b"%c" % (97 + number)] * 3 + [b"a"]))
        seen = draw(st.sampled_from(VALUES))
        match draw(st.sampled_from(["get", "get", "set", "set", "delete", "cas"])):
            case "get":
                return get(seen, times)
            case "set":
                return set_(value, times)
            case "delete":
                return delete(draw(st.booleans()), times)
            case _:
                return cas(seen, value, draw(st.booleans()), times)

    return [one(number) for number in range(draw(st.integers(1, 6)))]


@pytest.mark.slow
@given(tiny_histories(), st.sampled_from(VALUES))
def test_the_search_agrees_with_the_definition_on_tiny_histories(
    history: list[Operation], initial: bytes | None
) -> None:
    """Herlihy and Wing 1990: complete some pending operations, drop the others, and find a legal order."""
    expected = VerdictKind.LINEARIZABLE if linearizable(history, initial) else VerdictKind.ILLEGAL

    assert verdict(*history, initial=initial) is expected


@pytest.mark.slow
@given(tiny_histories(), st.sampled_from(VALUES))
def test_find_contradiction_agrees_with_the_definition(history: list[Operation], initial: bytes | None) -> None:
    """``find_contradiction`` reports only histories that are not linearizable."""
    if KeyHistory(b"k", history, initial).find_contradiction() is not None:
        assert not linearizable(history, initial)


# ---------------------------------------------------------------------- longer histories


@pytest.mark.slow
@given(drafts())
def test_sequential_execution_is_linearizable(plan: list[Draft]) -> None:
    """The history comes from a sequential run, with an interval around the moment of each operation."""
    assert check(execute(plan)).kind is VerdictKind.LINEARIZABLE


@pytest.mark.slow
@given(planted_stale_reads())
def test_a_planted_stale_read_is_illegal(history: list[Operation]) -> None:
    """A read of a value that was certainly overwritten is illegal, whatever the other operations are."""
    assert check(history).kind is VerdictKind.ILLEGAL


@pytest.mark.slow
@given(planted_lost_writes())
def test_a_planted_lost_write_is_illegal(history: list[Operation]) -> None:
    """An acknowledged write without effect is detected by the next read, if no write comes in between."""
    assert check(history).kind is VerdictKind.ILLEGAL
    assert check([op for op in history if op.value != b"lost"]).kind is VerdictKind.LINEARIZABLE


# ---------------------------------------------------------------------- the budget


def more_deletions_than_values(count: int, key: bytes) -> list[Operation]:
    """Return an illegal history that needs a full search: *count* writes and *count* + 1 deletes, all concurrent."""
    writes = [set_(b"%s %d" % (key, n), (0, 9), key=key) for n in range(count)]
    return [*writes, *[delete(True, (0, 9), key=key) for _ in range(count + 1)]]


def test_a_search_that_takes_too_long_ends_with_unknown() -> None:
    """The problem is NP-complete, so the search may run out of budget. The evidence then names the key."""
    found = check(more_deletions_than_values(12, b"hard"), steps_max=3 * STEPS_PER_SLICE)

    assert found.kind is VerdictKind.UNKNOWN
    assert found.evidence == f"the search ran out of budget after {found.steps} steps; unfinished keys: 'hard'"
    assert 3 * STEPS_PER_SLICE < found.steps < 5 * STEPS_PER_SLICE


@pytest.mark.parametrize(
    "wrong",
    [
        pytest.param([set_(b"a", (0, 1)), get(None, (2, 3))], id="found without a search"),
        pytest.param(more_deletions_than_values(3, b"k"), id="found by a search"),
    ],
)
def test_an_illegal_key_is_found_although_a_hard_one_comes_first(wrong: list[Operation]) -> None:
    """Keys are searched round-robin, and the first illegal key ends the check."""
    found = check([*more_deletions_than_values(12, b"hard"), *wrong])

    assert found.kind is VerdictKind.ILLEGAL
    assert found.evidence.startswith("on 'k', ")
    assert found.steps < 3 * STEPS_PER_SLICE


def test_search_does_not_overwrite_a_state_that_is_still_needed() -> None:
    """This pruning finds a lost update among 30 concurrent writes in fewer than 1,000 steps."""
    lost_update = [set_(b"a", (0, 1)), cas(b"a", b"b", True, (2, 9)), cas(b"a", b"c", True, (2, 9))]

    found = check([*lost_update, *[set_(b"%d" % n, (2, 9)) for n in range(30)]])

    assert found.kind is VerdictKind.ILLEGAL
    assert found.steps < 1000


def test_equivalent_unknown_writes_are_used_in_order() -> None:
    """Any 39 unknown writes explain 39 successful deletes, and 38 do not. Both searches stay short."""
    unread = [set_(b"%d" % n, (0, None)) for n in range(38)]
    deletions = [delete(True, (2 * n, 2 * n + 1)) for n in range(39)]

    enough = check([*unread, set_(b"one more", (0, None)), *deletions])
    too_few = check([*unread, *deletions])

    assert enough.kind is VerdictKind.LINEARIZABLE
    assert too_few.kind is VerdictKind.ILLEGAL
    assert max(enough.steps, too_few.steps) < 100_000


def test_step_count_is_deterministic() -> None:
    """The budget counts work rather than time, so a run has the same result on every machine."""
    history = more_deletions_than_values(5, b"k")

    assert check(history).steps == check(history).steps > 1000
