"""The default mix: the run that each seed gets when no tier, profile or option is chosen."""

from __future__ import annotations

from typing import Final

import attrs

from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from huton.sim.schedule import Schedule

__all__ = ["DEFAULT_PROFILES", "MIX", "fresh_schedule", "fresh_settings"]

DEFAULT_PROFILES: Final = (
    *("contest", "locks", "swarm", "members", "flaky-net", "disk", "churn", "tiny-queues", "comebacks", "long-tails"),
    *("elections", "retries", "apps", "reconfigurations", "mixtures", "moments", "leader-hunt", "catch-ups"),
    *("full-disks", "laggards", "restarts", "recoveries", "versions", "tails"),
    *("big-snapshots", "clocks", "programs", "caches", "partitions"),
)
"""The profiles (kinds of run) that a campaign uses in rotation by default. Mutation testing uses them too.

The fastest profiles come first. Profiles that find few bugs per run are listed more than once, so that they run more
often.
"""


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
        *("elections", "reconfigurations", "catch-ups", "full-disks", "moments", "versions", "restarts", "tails"),
        *("elections", "reconfigurations", "catch-ups", "moments", "recoveries", "versions", "caches"),
    ),
)
SHORT_API: Final = Rotation(
    "core",
    5 * SECOND,
    (
        *("apps", "leases", "sessions", "apps", "leases", "floods", "sessions"),
        *("limiters", "messages", "collections", "scripts", "pops"),
    ),
)
SHORT_REMOTE: Final = Rotation("wire", 5 * SECOND, ("remote-clients",))
SHORT_WIRE: Final = Rotation("wire", 5 * SECOND, ("reconnects", "moments", "reconnects", "full-disks", "reconnects"))

MIX: Final = (
    *(SHORT_CORE, SHORT_CORE, SHORT_API, SHORT_CORE, CORE, SHORT_CORE, SHORT_API, SHORT_CORE, SHORT_WIRE),
    *(SHORT_CORE, SHORT_CORE, SHORT_API, SHORT_CORE, SHORT_REMOTE, SHORT_CORE, SHORT_WIRE, WIRE),
)
"""Consecutive seeds use these rotations in turn. A short run costs about a quarter of the events of a long one."""


def fresh_settings(seed: int) -> tuple[str, str, int]:
    """Return the profile, the tier and the duration of *seed* in the default mix."""
    cycles, position = divmod(seed, len(MIX))
    rotation = MIX[position]
    turn = cycles * MIX.count(rotation) + MIX[:position].count(rotation)
    return rotation.profiles[turn % len(rotation.profiles)], rotation.tier, rotation.duration_ns


def fresh_schedule(seed: int) -> Schedule:
    """Return the schedule of *seed* in the default mix."""
    profile, tier, duration_ns = fresh_settings(seed)
    return draw_schedule(seed, profile=profile, tier=tier, duration_ns=duration_ns)
