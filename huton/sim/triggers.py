"""Triggers, which start or end a fault after an event has occurred a given number of times."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import attr

from huton.sim.fault_kinds import ALL_NODES, Trigger

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


@attr.s(auto_attribs=True, eq=False)
class ArmedTrigger:
    """A fault trigger that is waiting to fire, and the number of matching events that it has counted so far."""

    trigger: Trigger
    action: Callable[[SimMember, str | None], object]
    count: int = 0


class Triggers:
    """The armed triggers of a run.

    Attributes:
        armed: the armed triggers by event. One-shot triggers are removed when they fire.
        fired: the actions of fired triggers, which run after the current step.
    """

    def __init__(self) -> None:
        self.armed: dict[str, list[ArmedTrigger]] = {}
        self.fired: list[Callable[[], object]] = []

    def arm(self, trigger: Trigger, action: Callable[[SimMember, str | None], object]) -> None:
        """Call *action* when *trigger* fires. Only events after this call count towards the trigger.

        *action* receives the member where the event occurred and the peer involved, if any.
        """
        self.armed.setdefault(trigger.event, []).append(ArmedTrigger(trigger, action))

    def on_event(self, event: str, member: SimMember, other: str | None = None) -> None:
        """Count *event* on *member*, and queue the actions of the triggers that fire. *event* must be in ``armed``."""
        for armed in [*self.armed[event]]:
            trigger = armed.trigger
            if trigger.node in (ALL_NODES, member.name):
                armed.count += 1
                if trigger.fires_at(armed.count):
                    self.fired.append(partial(armed.action, member, other))
                    if not trigger.every:
                        self.armed[event].remove(armed)

    def run_fired(self) -> None:
        """Run the actions of the triggers that have fired."""
        fired, self.fired = self.fired, []
        for action in fired:
            action()
