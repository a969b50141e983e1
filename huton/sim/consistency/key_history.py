"""Preprocess the operations on one key for the search in ``linearizability``.

Each value of the key is mapped to a state number. Each operation is mapped to a ``Rule``, which gives the state that
the operation requires, the state that it forbids, and the state that it leaves behind.

If only one operation writes a value, that write must take effect before any operation that observed the value returns.
This shortens the write's time interval. It also proves that an observed write with an unknown outcome did happen.

With the shortened intervals, three operations may already contradict each other: write A certainly precedes write B,
and B certainly precedes a read that still saw the value of A. Most non-linearizable histories fail like this, and these
three operations explain the failure better than an exhausted search. (The test is part of the algorithm for histories
of reads and completed writes in Gibbons and Korach, "Testing shared memories", 1997.)
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from huton.sim.consistency.history import Operation, format_bytes, format_operation

NONE: Final = -1
"""Marks an unused field of a ``Rule``."""

ABSENT: Final = 0
"""The state number of a key that does not exist. Each value that the key can hold has a number from 1 upwards."""

INITIAL_WRITER: Final = -1
"""A placeholder operation number for the write that set the key's initial value before the history began."""

OPERATIONS_SHOWN: Final = 8
"""The maximum number of operations in each list that the description of a violation contains."""

Rule = tuple[int, int, int]
"""How an operation depends on and changes its key, as (need, avoid, effect).

*need* is the state that the key must have before the operation, *avoid* is a state that the key must not have, and
*effect* is the key's state afterwards.
"""


class KeyHistory:
    """The operations on one key, as parallel arrays.

    Operations that certainly happened are numbered from 0 by call time. Unknown writes (those that got no reply and may
    or may not have happened) are numbered separately in the same way.

    Attributes:
        calls, returns: each operation's call time, and the latest time at which it can have taken effect.
        needs, avoids, effects: for each operation, the state (value) that the key must have, the state that the key
            must not have, and the state that the operation leaves behind; see ``Rule``.
        unknown_writes: the same three states for each unknown write, as a ``Rule``.
        initial: the key's state before the first call.
        end: a time later than every return.
    """

    def __init__(self, key: bytes, operations: Sequence[Operation], initial: bytes | None) -> None:
        self._key = key
        self._values: list[bytes | None] = [None]
        self._ids: dict[bytes | None, int] = {None: ABSENT}
        self.initial = self._value_id(initial)
        ordered = sorted(operations, key=attrgetter("call"))
        self.end = max((op.returned for op in ordered if op.returned is not None), default=-1) + 1
        self._operations = [
            op for op in ordered if op.returned is not None or (op.kind != "get" and op.call < self.end)
        ]
        self._rules = [self._rule(op) for op in self._operations]
        self._unique_writers = self._find_unique_writers()
        self._latest = [self.end if op.returned is None else op.returned for op in self._operations]
        self._seen_by = self._tighten_intervals()
        self._certain = [n for n, latest in enumerate(self._latest) if latest < self.end]
        self.calls = [self._operations[n].call for n in self._certain]
        self.returns = [self._latest[n] for n in self._certain]
        self.needs = [self._rules[n][0] for n in self._certain]
        self.avoids = [self._rules[n][1] for n in self._certain]
        self.effects = [self._rules[n][2] for n in self._certain]
        self._uncertain = [n for n, latest in enumerate(self._latest) if latest == self.end]
        self.unknown_writes = self._merge_unobserved([self._rules[n] for n in self._uncertain])
        # For each unknown write, the bit mask of the previous unknown write with the same rule. The search must place
        # that previous write first.
        self._equivalent_bits: list[int] = []
        last: dict[Rule, int] = {}
        for number, rule in enumerate(self.unknown_writes):
            self._equivalent_bits.append(last.get(rule, 0))
            last[rule] = 1 << number
        self._needed_by: dict[int, tuple[int, int]] = {}
        for number, need in enumerate(self.needs):
            if need in self._unique_writers:
                first, mask = self._needed_by.get(need, (number, 0))
                self._needed_by[need] = first, mask | 1 << (number - first)

    def _value_id(self, value: bytes | None) -> int:
        number = self._ids.setdefault(value, len(self._values))
        if number == len(self._values):
            self._values.append(value)
        return number

    def _rule(self, op: Operation) -> Rule:
        """Return the key state that *op* requires, the state that it forbids, and the state that it leaves behind.

        A write that got no reply is assumed to succeed.
        """
        if op.kind == "set":
            return NONE, NONE, self._value_id(op.value)
        if op.kind == "get":
            assert not isinstance(op.output, bool)
            return self._value_id(op.output), NONE, NONE
        wrote = op.output or op.returned is None
        if op.kind == "delete":
            return (NONE, ABSENT, ABSENT) if wrote else (ABSENT, NONE, NONE)
        return (
            (self._value_id(op.expected), NONE, self._value_id(op.value))
            if wrote
            else (NONE, self._value_id(op.expected), NONE)
        )

    def _find_unique_writers(self) -> dict[int, int]:
        """Map each key state (value) that exactly one operation writes to the number of that operation."""
        writers = {self.initial: INITIAL_WRITER}
        repeated: list[int] = []
        for number, (_, _, effect) in enumerate(self._rules):
            if effect != NONE and writers.setdefault(effect, number) != number:
                repeated.append(effect)
        for effect in repeated:
            writers.pop(effect, None)
        return writers

    def _tighten_intervals(self) -> dict[int, int]:
        """Shorten each write's time interval, so that it ends when the first operation that saw its value returns.

        Return a mapping from each shortened write to the operation that saw its value.
        """
        seen_by: dict[int, int] = {}
        latest, rules, writers = self._latest, self._rules, self._unique_writers
        # In order of return time, so that the first observer tightens a write's interval as far as possible.
        for number in sorted(range(len(latest)), key=latest.__getitem__):
            at, observer = latest[number], number
            while True:
                writer = writers.get(rules[observer][0], INITIAL_WRITER)
                if writer == INITIAL_WRITER or latest[writer] <= at:
                    break
                latest[writer], seen_by[writer] = at, observer
                observer = writer
        return seen_by

    def _merge_unobserved(self, unknown_writes: list[Rule]) -> list[Rule]:
        """Treat all written values that no operation ever reads or compares as one and the same key state."""
        observed = {*self.needs, *self.avoids, *(need for need, _, _ in unknown_writes)}
        unobserved = len(self._values)
        self._values.append(b"a value that was never read")
        return [(need, avoid, effect if effect in observed else unobserved) for need, avoid, effect in unknown_writes]

    # ------------------------------------------------------------------ for the search

    def pending_readers(self, low: int, mask: int, state: int) -> int:
        """Return a bit mask of the operations that require the key to be in *state* and are not yet linearized.

        *mask* marks the operations that the search has already linearized. In both *mask* and the result, bit 0 stands
        for operation number *low*. The result is 0 if more than one operation writes *state*.
        """
        first, needed = self._needed_by.get(state, (0, 0))
        return (needed >> (low - first) if low >= first else needed << (first - low)) & ~mask

    def useful_unknown_writes(self, blocked: Sequence[int], used: int, state: int, bound: int) -> list[int]:
        """Return the writes with an unknown outcome that the linearizability search should try next.

        *state* is the key's current state, and *blocked* holds the operations that are not valid in that state. Each
        returned write is valid in *state*, and moves the key towards a state that a blocked operation requires.
        """
        usable = [
            u
            for u, equivalent_bit in enumerate(self._equivalent_bits)
            if not used >> u & 1
            and used & equivalent_bit == equivalent_bit
            and self._operations[self._uncertain[u]].call <= bound
        ]
        wanted = {self.needs[i] for i in blocked if self.needs[i] != NONE}
        any_change = any(self.avoids[i] == state for i in blocked)
        while True:
            useful = [u for u in usable if any_change or self.unknown_writes[u][2] in wanted]
            more = {self.unknown_writes[u][0] for u in useful} - {NONE} - wanted
            if not more:
                break
            wanted |= more
        return [
            u
            for u in useful
            for need, avoid, effect in [self.unknown_writes[u]]
            if need in (NONE, state) and state not in (avoid, effect)
        ]

    # ------------------------------------------------------------------ evidence

    def find_contradiction(self) -> str | None:
        """Describe a contradiction between the intervals of two or three operations, or return None."""
        latest, writers = self._latest, self._unique_writers
        writes = [n for n in self._certain if self._rules[n][2] != NONE]
        calls = [self._operations[n].call for n in writes]
        # For each write, find the write that must finish first among itself and all writes called later.
        soonest = [*writes]
        for i in range(len(soonest) - 2, -1, -1):
            if latest[soonest[i + 1]] < latest[soonest[i]]:
                soonest[i] = soonest[i + 1]
        written = {*self.effects, *(effect for _, _, effect in self.unknown_writes), self.initial}
        for observer in self._certain:
            need = self._rules[observer][0]
            if need not in written and need != NONE:
                return self._format_evidence(f"no operation wrote {format_bytes(self._values[need])}", observer)
            writer = writers.get(need)
            if writer is None:
                continue
            if writer == INITIAL_WRITER:
                after = 0
            elif latest[writer] < self._operations[writer].call:
                return self._format_evidence("a write was observed before it was called", writer)
            else:
                after = bisect_right(calls, latest[writer])
            if after < len(soonest) and latest[soonest[after]] < self._operations[observer].call:
                between = [writer] if writer != INITIAL_WRITER else []
                return self._format_evidence("the last operation saw a stale value", *between, soonest[after], observer)
        return None

    def _format_evidence(self, reason: str, *numbers: int) -> str:
        lines = [f"on {format_bytes(self._key)}, {reason}:"]
        for number in numbers:
            lines.append(f"  {format_operation(self._operations[number])}")
            while number in self._seen_by:
                number = self._seen_by[number]
                lines.append(f"    seen by {format_operation(self._operations[number])}")
        return "\n".join(lines)

    def explain(self, order: Sequence[int]) -> str:
        """Describe *order*, the longest valid sequence of operations found, and the operations that cannot follow it.

        In *order*, writes with an unknown outcome have negative numbers.
        """
        state = self.initial
        for number in order:
            effect = self.effects[number] if number >= 0 else self.unknown_writes[-1 - number][2]
            state = effect if effect != NONE else state
        placed = {*order}
        left = [number for number in range(len(self._certain)) if number not in placed]
        bound = min(self.returns[number] for number in left)
        stuck = [number for number in left if self.calls[number] <= bound]
        count = f"{len(self._certain) - len(left)} of the {len(self._certain)} operations that happened"
        lines = [
            f"on {format_bytes(self._key)}, no valid order exists; the longest found has {count}, and ends:",
            *[self._format_line(number) for number in order[-OPERATIONS_SHOWN:]],
            f"which leaves {format_bytes(self._values[state])}; none of these operations leads to a valid order:",
            *[self._format_line(number) for number in stuck[:OPERATIONS_SHOWN]],
        ]
        return "\n".join(lines)

    def _format_line(self, number: int) -> str:
        position = self._certain[number] if number >= 0 else self._uncertain[-1 - number]
        return f"  {format_operation(self._operations[position])}"
