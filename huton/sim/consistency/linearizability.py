"""A linearizability checker: search for a sequential order that explains a client history, without using the log.

This is the search of Wing and Gong (1993) with the cache of Lowe (2017), run per key (Horn and Kroening 2015): a
history of single-key operations is linearizable if and only if each key's history is. The search builds the order by
placing one operation at a time. The Porcupine checker tracks its progress in a linked list of calls and returns. This
search uses immutable tuples, called *configurations*:

    (low, mask, used, state)      the placed operations are those before number low, those in mask (whose bit 0 is
                                  operation low) and the unknown writes in used; state is the key's resulting state.

Operations are numbered by call time. An operation may be placed next if it was called before every unplaced operation
returned. Each operation is reduced to the state that it requires, the state that it forbids and the state that it
leaves behind (see ``key_history``), so trying an operation takes two comparisons. These rules prune the search:

- A read-only operation is placed as soon as it fits, since delaying it gains nothing.
- A state that cannot recur is not overwritten while a completed operation still needs it. If every value is written
  only once, this leaves little to search. (Repeated values are supported, but slower.)
- A write with an unknown outcome whose value was observed happened before that observation, so it counts as completed.
- Any other unknown write can always be placed later, so it is placed only when a candidate operation needs its effect.
  Equivalent unknown writes are used in call order.

The problem is NP-complete (Gibbons and Korach 1997), so the search has a budget. Keys are searched round-robin in small
slices, so that a hard key does not hide a violation on another key.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Generator, Mapping, Sequence
from typing import Any, Final

import attrs

from huton.sim.consistency.history import Operation, format_bytes
from huton.sim.consistency.key_history import KeyHistory

STEPS_MAX: Final = 4_000_000
"""The default budget of one check, in search steps."""

STEPS_PER_SLICE: Final = 20_000
"""The number of search steps spent on one key before switching to the next."""

SearchPath = tuple[Any, int] | None
"""The operations that the search has ordered so far, as a linked list of (previous path, operation number) pairs.

Writes with an unknown outcome are numbered -1, -2, ...
"""


class VerdictKind(enum.Enum):
    """The possible results of a linearizability check."""

    LINEARIZABLE = "linearizable"
    ILLEGAL = "illegal"
    UNKNOWN = "unknown"


@attrs.frozen
class Verdict:
    """The result of a linearizability check.

    Attributes:
        kind: UNKNOWN means that the budget ran out before any key was found illegal.
        evidence: one or more lines of text. If ILLEGAL: the key, the end of the longest valid order, and the operations
            that cannot follow it. If UNKNOWN: the unfinished keys.
        steps: how many times the search examined an operation. Deterministic for a given history.
    """

    kind: VerdictKind
    evidence: str
    steps: int


def check(
    history: Sequence[Operation], *, steps_max: int = STEPS_MAX, initial: Mapping[bytes, bytes] | None = None
) -> Verdict:
    """Search for an order of *history* that is consistent with all results and with real time.

    Args:
        history: the operations, in any order. Their ``index`` is ignored.
        steps_max: the maximum number of search steps for all keys together. The search checks this limit only between
            batches of steps, so it may exceed the limit by one batch.
        initial: the keys' values before the first call. Other keys are initially absent.
    """
    keys: dict[bytes, list[Operation]] = {}
    for operation in history:
        keys.setdefault(operation.key, []).append(operation)
    waiting = deque((key, _search(key, of_key, (initial or {}).get(key))) for key, of_key in keys.items())
    steps = 0
    while waiting:
        key, search = waiting.popleft()
        try:
            steps += next(search)
        except StopIteration as end:
            last, evidence = end.value
            steps += last
            if evidence is not None:
                return Verdict(VerdictKind.ILLEGAL, evidence, steps)
        else:
            waiting.append((key, search))
        if waiting and steps > steps_max:
            left = ", ".join(format_bytes(key) for key, _ in waiting)
            return Verdict(
                VerdictKind.UNKNOWN, f"the search ran out of budget after {steps} steps; unfinished keys: {left}", steps
            )
    return Verdict(VerdictKind.LINEARIZABLE, "", steps)


def _search(
    key: bytes, operations: Sequence[Operation], initial: bytes | None
) -> Generator[int, None, tuple[int, str | None]]:
    """Search depth-first for a valid order of the operations on one key.

    The generator pauses about every ``STEPS_PER_SLICE`` steps and yields the number of steps taken. It returns the
    number of steps since the last pause, and either the evidence of a violation or None.
    """
    key_history = KeyHistory(key, operations, initial)
    contradiction = key_history.find_contradiction()
    if contradiction is not None:
        return len(operations), contradiction
    calls, returns, needs, avoids, effects = (
        key_history.calls,
        key_history.returns,
        key_history.needs,
        key_history.avoids,
        key_history.effects,
    )
    count = len(calls)
    seen: set[tuple[int, int, int, int]] = set()
    stack: list[tuple[int, int, int, int, SearchPath]] = [(0, 0, 0, key_history.initial, None)]
    best, best_path = -1, None
    steps = 0
    while stack:
        if steps >= STEPS_PER_SLICE:
            yield steps
            steps = 0
        low, mask, used, state, path = stack.pop()
        bound = key_history.end
        choices: list[int] = []
        blocked: list[int] = []
        i = low
        while i < count and calls[i] <= bound:  # The bound decreases in this loop, but never below an earlier call.
            steps += 1
            rest = mask >> (i - low)
            if rest & 1:
                run = (rest ^ (rest + 1)).bit_length() - 1
                if i == low:
                    low += run
                    mask >>= run
                i += run
                continue
            need = needs[i]
            if (need == state or need < 0) and avoids[i] != state:
                if effects[i] < 0:
                    path = (path, i)
                    mask |= 1 << (i - low)
                    continue
                choices.append(i)
            else:
                blocked.append(i)
            if returns[i] < bound:
                bound = returns[i]
            i += 1
        if low == count:
            return steps, None
        if stack:  # If the stack holds no alternatives, the search cannot return here, so it need not cache the state.
            configuration = (low, mask, used, state)
            if configuration in seen:
                continue
            seen.add(configuration)
        placed = low + mask.bit_count()
        if placed > best:
            best, best_path = placed, path
        pending = key_history.pending_readers(low, mask, state)
        if pending:
            choices = [i for i in choices if pending == 1 << (i - low)]
        elif blocked and key_history.unknown_writes:
            for u in reversed(key_history.useful_unknown_writes(blocked, used, state, bound)):
                stack.append((low, mask, used | 1 << u, key_history.unknown_writes[u][2], (path, -1 - u)))
        choices.sort(key=returns.__getitem__)  # Try the operation with the earliest deadline first.
        for i in reversed(choices):
            stack.append((low, mask | 1 << (i - low), used, effects[i], (path, i)))
    order: list[int] = []
    while best_path is not None:
        best_path, number = best_path
        order.append(number)
    return steps, key_history.explain(order[::-1])
