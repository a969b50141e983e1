"""Give applying a duration: some commands are interrupted, and their entries finish later in virtual time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic

from huton.core.kv.renewals import RenewalForecast
from huton.core.replica import ApplySlice
from huton.core.statemachine import StateReader
from huton.sim.model.interfaces import Environment, MemberT

SLICES: Final = 8
"""The number of slices in which a long entry is applied."""


class SimPacer(Generic[MemberT]):
    """The ``Pacer`` of one process of *member*. All members find the same commands long, but differ in speed."""

    def __init__(self, world: Environment[MemberT], member: MemberT) -> None:
        self._world = world
        self._member = member
        self._incarnation = member.incarnation
        self._slice_ns = 0

    def is_long(self, revision: int) -> bool:
        """Return whether to interrupt the command with *revision*. No command is long once the faults have ended."""
        world, replica = self._world, self._member.replica
        options = world.options
        if replica is None or replica.is_applying or world.now >= options.heal_at_ns:
            return False
        if not world.rng.chance(options.long_commands, "long", revision):
            return False
        duration_ns = world.rng.between(options.apply_ns // 4, options.apply_ns, "apply", self._member.name, revision)
        self._slice_ns = min(duration_ns, options.heal_at_ns - world.now) // SLICES + 1
        return True

    def check(self) -> None:
        """Do nothing: ``ObservedMachine`` raises ``Interrupted`` itself."""

    def start[T](self, work: Callable[[], T]) -> _SimComputation[T]:
        return _SimComputation(work, lambda: self._world.call_later(self._slice_ns, self._send_slice))

    def _send_slice(self) -> None:
        if self._member.incarnation == self._incarnation and self._member.replica is not None:
            self._member.receive(ApplySlice())


class _SimComputation[T]:
    """Does all its *work* in the last slice."""

    def __init__(self, work: Callable[[], T], schedule_slice: Callable[[], object]) -> None:
        self.result: T
        self._work = work
        self._schedule_slice = schedule_slice
        self._slices_left = SLICES
        schedule_slice()

    def run_slice(self) -> bool:
        self._slices_left -= 1
        if self._slices_left:
            self._schedule_slice()
            return False
        self.result = self._work()
        return True

    def close(self) -> None:
        pass


class ObservedForecast(RenewalForecast):
    """Adds each predicted result to *predictions*; see ``RunState.predictions``."""

    def __init__(self, predictions: dict[tuple[int, bytes, bytes], None], state: StateReader) -> None:
        super().__init__(state)
        self._predictions = predictions

    def predict(self, command: bytes, cluster_time: int, *, will_run: bool) -> bytes | None:
        result = super().predict(command, cluster_time, will_run=will_run)
        if result is not None:
            self._predictions[cluster_time, command, result] = None
        return result
