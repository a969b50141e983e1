"""The default mix: the run that each seed gets when no tier, profile or option is chosen."""

from __future__ import annotations

from typing import Final

import attrs

from huton.sim.campaign import DEFAULT_PROFILES
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from huton.sim.schedule import Schedule

__all__ = ["MIX", "fresh_schedule"]


@attrs.frozen
class Rotation:
    """Runs of one tier and length, which use *profiles* in turn."""

    tier: str
    duration_ns: int
    profiles: tuple[str, ...]


CORE: Final = Rotation("core", 10 * SECOND, DEFAULT_PROFILES)
WIRE: Final = Rotation("wire", 10 * SECOND, ("moves", "swarm", "failover", "flaky-net", "disk", "programs", "churn"))

SHORT_CORE: Final = Rotation(
    "core",
    5 * SECOND,
    (
        *("elections", "reconfigurations", "catch-ups", "full-disks", "moments", "versions"),
        *("elections", "reconfigurations", "catch-ups", "moments", "recoveries"),
    ),
)
SHORT_WIRE: Final = Rotation("wire", 5 * SECOND, ("reconnects", "moments", "reconnects", "full-disks", "reconnects"))

MIX: Final = (*(SHORT_CORE,) * 3, CORE, *(SHORT_CORE,) * 2, SHORT_WIRE, CORE, *(SHORT_CORE,) * 3, SHORT_WIRE, WIRE)
"""Consecutive seeds use these rotations in turn. A short run costs about a quarter of the events of a long one."""


def fresh_schedule(seed: int) -> Schedule:
    """Return the schedule of *seed* in the default mix."""
    cycles, position = divmod(seed, len(MIX))
    rotation = MIX[position]
    turn = cycles * MIX.count(rotation) + MIX[:position].count(rotation)
    profile = rotation.profiles[turn % len(rotation.profiles)]
    return draw_schedule(seed, profile=profile, tier=rotation.tier, duration_ns=rotation.duration_ns)
