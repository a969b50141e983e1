"""The log-order check: histories that it accepts and rejects."""

from __future__ import annotations

import attrs
import pytest
from hypothesis import given

from huton.sim.consistency import linearizability, log_order
from huton.sim.consistency.history import Operation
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


def problem(*history: Operation, initial: bytes | None = None) -> str | None:
    return log_order.check(history, initial={} if initial is None else {b"k": initial})


def test_history_that_matches_the_log_is_accepted() -> None:
    """Replayed in log order, each operation gives the result that its client received."""
    history = [
        set_(b"a", (0, 1), index=5),
        get(b"a", (2, 3), index=5),
        cas(b"a", b"b", True, (4, 5), index=7),
        cas(b"a", b"c", False, (4, 9), index=8),
        delete(True, (6, 7), index=9),
        delete(False, (8, 9), index=10),
        get(None, (8, 9), index=12),
    ]

    assert problem(*history) is None


def test_the_order_of_the_log_may_differ_from_that_of_the_calls() -> None:
    """Operations that overlap may have happened in either order."""
    assert problem(set_(b"a", (0, 9), index=2), set_(b"b", (1, 8), index=1), get(b"a", (2, 3), index=2)) is None


def test_replay_starts_from_the_initial_state() -> None:
    """The keys' values before the first entry are part of the replay."""
    assert problem(get(b"x", (0, 1), index=0), set_(b"a", (2, 3), index=1), initial=b"x") is None
    assert problem(get(b"y", (0, 1), index=0), initial=b"x") is not None


def test_a_stale_read_contradicts_the_replay() -> None:
    """A read sees all writes at or below the index at which it was served."""
    history = [set_(b"a", (0, 1), index=1), set_(b"b", (2, 3), index=2)]

    assert problem(*history, get(b"b", (4, 5), index=2)) is None
    assert problem(*history, get(b"a", (4, 5), index=2)) == (
        "in log order the key had 'b': c [0.000000004s, 0.000000005s] get 'k' -> 'a' at index 2"
    )


def test_read_below_an_acknowledged_write_violates_real_time_order() -> None:
    """Thesis §6.4: a read must reflect the state at some time after its call, so its read index must not lag."""
    history = [set_(b"a", (0, 1), index=1), set_(b"b", (2, 3), index=2), get(b"a", (4, 5), index=1)]

    assert problem(*history) == (
        "the first returned before the second was called, but the log has them in another order:\n"
        "  c [0.000000002s, 0.000000003s] set 'k' = 'b' -> done at index 2\n"
        "  c [0.000000004s, 0.000000005s] get 'k' -> 'a' at index 1"
    )


def test_real_time_order_applies_across_keys() -> None:
    """All keys share one log. A later read at a lower index is rejected, although the history is linearizable."""
    first, second = get(None, (0, 1), index=5), get(None, (2, 3), key=b"l", index=4)

    assert problem(first, second) is not None
    assert linearizability.check([first, second]).kind is linearizability.VerdictKind.LINEARIZABLE


def test_a_write_comes_after_a_read_that_returned_before_it() -> None:
    """At the same index a write precedes a read, so a write called after the read needs a higher index."""
    read = get(None, (0, 1), index=3)

    assert problem(read, set_(b"a", (2, 3), index=4)) is None
    assert problem(attrs.evolve(read, key=b"l"), set_(b"a", (2, 3), index=3)) is not None
    assert problem(attrs.evolve(read, key=b"l"), set_(b"a", (1, 3), index=3)) is None


@pytest.mark.parametrize("wrong", [cas(b"x", b"y", True, (2, 3), index=2), delete(False, (2, 3), index=2)])
def test_write_results_are_checked(wrong: Operation) -> None:
    """A cas that succeeded on the wrong value is rejected, as is a delete that missed an existing key."""
    assert problem(set_(b"a", (0, 1), index=1), wrong) is not None


def test_acknowledged_write_must_be_in_the_log() -> None:
    """An acknowledged write without a log entry is lost, even if no client read it."""
    found = problem(set_(b"a", (0, 1)))

    assert found == "operation completed but is not in the log: c [0.000000000s, 0.000000001s] set 'k' = 'a' -> done"


def test_two_writes_can_not_share_an_entry() -> None:
    """Each index identifies exactly one command."""
    assert problem(set_(b"a", (0, 1), index=1), set_(b"b", (0, 1), index=1, key=b"l")) is not None


def test_an_unknown_write_happened_if_the_log_has_it() -> None:
    """The log determines the outcome of a write that got no reply."""
    assert problem(set_(b"a", (0, None), index=1), get(b"a", (2, 3), index=1)) is None
    assert problem(set_(b"a", (0, None)), get(None, (2, 3), index=1)) is None
    assert problem(set_(b"a", (0, None)), get(b"a", (2, 3), index=1)) is not None


def test_an_unknown_write_can_not_have_happened_before_it_was_called() -> None:
    """A write cannot precede an entry that was acknowledged before its call, even if no client read it."""
    assert problem(set_(b"a", (0, 1), index=2), set_(b"b", (2, None), index=1)) is not None


def test_reads_without_a_reply_are_ignored() -> None:
    """The recorded output of an unanswered read has no meaning."""
    assert problem(get(b"never written", (0, None)), get(b"never written", (0, None), index=1)) is None


@pytest.mark.slow
@given(drafts())
def test_sequential_execution_is_accepted(plan: list[Draft]) -> None:
    """The history comes from a sequential run, with an interval around the moment of each operation."""
    assert log_order.check(execute(plan)) is None


@pytest.mark.slow
@given(drafts())
def test_accepted_history_is_linearizable(plan: list[Draft]) -> None:
    """The linearizability search accepts every history that this check accepts, even with a permuted log."""
    history = [op if op.index is None else attrs.evolve(op, index=op.index ^ 1) for op in execute(plan)]

    if log_order.check(history) is None:
        assert linearizability.check(history).kind is linearizability.VerdictKind.LINEARIZABLE


@pytest.mark.slow
@given(planted_stale_reads())
def test_a_planted_stale_read_is_found(history: list[Operation]) -> None:
    """A read that returns an older value than the log implies is rejected."""
    assert log_order.check(history) is not None


@pytest.mark.slow
@given(planted_lost_writes())
def test_a_planted_lost_write_is_found(history: list[Operation]) -> None:
    """An acknowledged write that the next read misses is rejected, whether or not it is in the log."""
    assert log_order.check(history) is not None
    assert log_order.check([attrs.evolve(op, index=None) if op.value == b"lost" else op for op in history]) is not None
