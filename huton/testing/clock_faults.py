"""The fault that skews and steps the members' wall clocks. Its ``amount`` is the signed step, in seconds.

Monotonic clocks are not affected, as when NTP or an operator sets the time.
"""

from __future__ import annotations

from typing import Final

from huton.sim.fault_kinds import Fault
from huton.sim.options import SECOND, format_duration
from huton.sim.rng import KeyedRandom
from huton.sim.world import World

CLOCK_SKEW: Final = "clock_skew"

STEPS_S: Final = (0.05, 0.5, 2.0, 15.0, 90.0, 3600.0)
"""The sizes of a step, from poor synchronization to a wrong time zone."""

SKEW_PROBABILITY: Final = 0.5
"""The probability that a member's clock is already wrong when the first program starts."""

STEP_PROBABILITY: Final = 0.2
"""The probability that it steps at a random time. Further steps are aimed at calls."""


def draw_step(rng: KeyedRandom, *key: str | int) -> float:
    """Return a random step, in seconds."""
    return rng.choice(STEPS_S, *key, "step") * rng.choice((-1, 1), *key, "direction")


def generate_clock_faults(rng: KeyedRandom, nodes: int, window_ns: int) -> list[Fault]:
    """Return the members' initial skews, and their steps at random times within *window_ns*."""
    return [
        Fault(id="", do=CLOCK_SKEW, at=at, node=f"n{number}", amount=draw_step(rng, CLOCK_SKEW, number, at))
        for number in range(1, nodes + 1)
        for at, probability in (
            (0, SKEW_PROBABILITY),
            (rng.between(1, window_ns, CLOCK_SKEW, number), STEP_PROBABILITY),
        )
        if rng.chance(probability, CLOCK_SKEW, number, at)
    ]


def step_clock(world: World, fault: Fault) -> None:
    """Record and inject *fault*. The clock stays wrong after a restart."""
    assert fault.node is not None
    world.record_fault(fault)
    world.members[fault.node].clock.wall_offset += round(fault.amount * SECOND)


def format_step(fault: Fault) -> str:
    """Describe *fault* for a report."""
    size = format_duration(round(abs(fault.amount) * SECOND))
    return f"fault {fault.id}: {fault.node}'s wall clock is set {'back' if fault.amount < 0 else 'forward'} by {size}"
