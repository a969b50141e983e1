"""Start the faults of a schedule at their scheduled times, or when their triggers fire."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import attrs

from huton.sim.fault_kinds import Fault
from huton.sim.faults import inject
from huton.sim.options import MS
from huton.sim.triggers import Triggers

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class FaultScheduler:
    """Starts the scheduled faults of one simulation run.

    Attributes:
        skipped: for the id of each fault that has not taken effect yet, the reason.
    """

    def __init__(self, world: BaseWorld, triggers: Triggers) -> None:
        self._world = world
        self._triggers = triggers
        # The number of times each fault has started, by id.
        self._start_counts: dict[str, int] = {}
        self._stopped = False
        self.skipped: dict[str, str] = {}

    def schedule(self, faults: Iterable[Fault]) -> None:
        """Schedule each fault at its time, or arm its trigger."""
        for fault in faults:
            self.skipped[fault.id] = "the run ended first" if fault.when is None else "the trigger did not fire"
            if fault.at is not None:
                self._world.call_at(fault.at, self._start_action(fault, None, None))
            elif fault.when is not None:
                self._triggers.arm(fault.when, self._trigger_callback(fault))

    def stop(self) -> None:
        """Stop the scheduler, so that it starts no further faults."""
        self._stopped = True

    def _trigger_callback(self, fault: Fault) -> Callable[[SimMember, str | None], object]:
        """Return the callback that starts *fault* when its trigger fires."""

        def on_trigger(member: SimMember, other: str | None) -> None:
            start = self._start_action(fault, member, other)
            if fault.after_ns:
                self._world.call_later(fault.after_ns, start)
            else:
                start()

        return on_trigger

    def _start_action(self, fault: Fault, member: SimMember | None, other: str | None) -> Callable[[], object]:
        return lambda: self._start_fault(fault, member, other)

    def _start_fault(self, fault: Fault, member: SimMember | None, other: str | None) -> None:
        world = self._world
        if self._stopped:
            return
        if fault.every_ns:
            world.call_later(fault.every_ns, self._start_action(fault, member, other))
        if world.healed and (fault.when is None or fault.when.event != "left_ill"):
            # Skip the fault, because it could repair a member that must stay faulty. For example, a crash ends with a
            # restart.
            self._skip(fault, "due after all faults had ended")
            return
        resolved = inject.resolve_targets(world, fault, member, other)
        if resolved is None:
            world.log(f"fault {fault.id}: skipped, there is no leader")
            self._skip(fault, "there was no leader")
            return
        if world.healed and resolved.node in world.healthy_quorum:
            self._skip(fault, "due after all faults had ended")
            return
        if (count := self._start_counts.get(fault.id, 0) + 1) > 1000 + world.now // MS:
            return  # The fault triggers itself ever more often, as when a reset makes a member send its writes again.
        self._start_counts[fault.id] = count
        if count > 1:
            # Give each repetition its own id, so that it has its own random draws and ends independently.
            resolved = attrs.evolve(resolved, id=f"{fault.id}#{count}")
        world.record_fault(resolved)
        if inject.inject_fault(world, resolved):
            world.event_counts[fault.do] += 1
            world.pairwise.record(world.now, fault.do, fault.for_ns)
            self.skipped.pop(fault.id, None)
        else:
            self._skip(fault, "no effect on the target")

    def _skip(self, fault: Fault, reason: str) -> None:
        if fault.id in self.skipped:
            self.skipped[fault.id] = reason
