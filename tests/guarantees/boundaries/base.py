"""The state machine, the clock and the random choices that all trials share.

In a cluster, a command almost never gets the exact time at which a lease ends, and each command costs dozens of events.
A trial has no cluster. It moves its clock from one deadline of its reference model to the next.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final

from huton.core.kv.commands import ENCODED_SWEEP, decode_command, decode_result, encode_command
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.queries import Query, encode_query, evaluate_query
from huton.core.kv.scratch import ScratchState
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext, ChangeRecord
from huton.core.storage.memory import MemoryState
from huton.errors import CommandFailed
from huton.sim.limits import LimitOptions
from huton.sim.option_types import MS, SECOND

MACHINE: Final = KeyValueMachine()
SWEEP: Final = decode_command(ENCODED_SWEEP)
SWEEPS_MAX: Final = 2_000


class Trial:
    """One trial, which starts with an empty state. *below* returns a random number below its argument.

    Attributes:
        has_drills: whether copies of the final state are damaged, audited and repaired.
        limit_choices: the options of ``LimitOptions`` that the trial sets, with their possible values.
        context: that of the last command.
        deleted: the last value of each record that a command has deleted.
    """

    has_drills: ClassVar[bool] = True
    steps: ClassVar[int] = 100
    versions: ClassVar[Sequence[int]] = (DATA_VERSION, DATA_VERSION, DATA_VERSION, 10, 9)
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {}

    def __init__(self, below: Callable[[int], int], limits: LimitOptions) -> None:
        self.below = below
        self.limits = limits
        self.version = self.pick(*self.versions)
        self.state = MemoryState(cluster_time=SECOND)
        self.context = ApplyContext(1, self.now, 1, self.version)
        self.deleted: dict[bytes, bytes] = {}
        self._last_command: object = None
        self._steps_per_moment = self.pick(3, 6, 15)
        self.start()

    def start(self) -> None:
        """Create the model."""

    def step(self) -> None:
        """Take one random action, and check its outcome."""
        raise NotImplementedError

    def deadlines(self) -> Iterable[int]:
        """Return the times at which something ends or becomes due in the model."""
        return ()

    def sweep(self) -> None:
        """Apply a sweep, and let the model follow it."""
        self.apply(SWEEP)

    def finish(self) -> None:
        """Sweep until no sweep is due."""
        for _ in range(SWEEPS_MAX):
            if not self.is_sweep_due():
                return
            self.sweep()
        self.require(False, "the sweeps never end")

    @property
    def now(self) -> int:
        return self.state.cluster_time

    def pick[T](self, *options: T) -> T:
        return options[self.below(len(options))]

    def near(self, *numbers: int) -> int:
        """Return one of *numbers*, or a neighbor of it."""
        return self.pick(*numbers) + self.pick(-1, 0, 0, 0, 1)

    def next_time(self) -> int:
        """Return a time at or beside one of the next deadlines."""
        times = sorted([time for time in self.deadlines() if self.now < time < self.now + 600 * SECOND])
        return self.near(*times[:1], *times[:3], self.now + 10 * MS)

    def pass_time(self) -> None:
        """Sometimes advance the clock. Sweeps lag behind it, so that commands meet expired records."""
        if self.below(self._steps_per_moment) == 0:
            self.state.cluster_time = self.next_time()
        if self.below(8) == 0 and self.is_sweep_due():
            self.sweep()

    def is_sweep_due(self) -> bool:
        due = MACHINE.next_maintenance(self.state)
        return due is not None and due[0] <= self.now

    def apply(self, command: Any) -> Any:
        """Apply *command* at the next revision, and return its result or its ``CommandFailed``."""
        revision, scratch = self.context.revision + 1, ScratchState(self.state)
        self.context, self._last_command = ApplyContext(revision, self.now, revision, self.version), command
        try:
            result = MACHINE.apply(self.context, encode_command(command), scratch)
        except CommandFailed as error:
            self.context.changes.roll_back(revision)
            self.expect("the size of the undone change events", self.context.changes.size, 0)
            return error
        for key, value in scratch.changes.items():
            if value is None and (old := self.state.get(key)) is not None:
                self.deleted[key] = old
        if scratch.changes:
            self.state.apply_changes(scratch.changes.items())
        return decode_result(result)

    def changes(self) -> list[ChangeRecord]:
        """Return the change events of the last command."""
        return [*map(self.context.changes.get, range(len(self.context.changes)))]

    def query[T](self, query: Query[T]) -> T:
        """Evaluate *query* as for a remote client."""
        return query.decode_result(evaluate_query(encode_query(query), self.state, self.now, self.context.revision))

    def expect(self, subject: object, found: object, expected: object) -> None:
        if found != expected:
            self.require(False, f"{subject} is {found!r:.1500}, expected {expected!r:.1500}")

    def require(self, holds: object, problem: str) -> None:
        if not holds:
            where = f"{type(self).__name__} at time {self.now} and data version {self.version}"
            raise AssertionError(f"{where}, after {self._last_command!r:.500}: {problem}")
