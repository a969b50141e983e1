"""The default mix: the run that each seed gets when no tier, profile or option is chosen."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs

from huton._util.system import IS_WINDOWS
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from huton.sim.profile import REAL_NODE_PROFILES
from huton.sim.schedule import Schedule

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
    """Runs of one tier and length, which use *profiles* in turn. Each cycle of the mix has *runs* of them."""

    tier: str
    duration_ns: int
    profiles: tuple[str, ...]
    runs: int


def _short_runs(tier: str, runs_by_profile: dict[str, int]) -> list[Rotation]:
    """Return one rotation for each key. The profiles within a key take turns."""
    return [Rotation(tier, 5 * SECOND, tuple(names.split()), runs) for names, runs in runs_by_profile.items()]


# fmt: off
ROTATIONS: Final = (
    # Raft and storage: 2,000 events per run. Their bugs need rare timing, and therefore many runs.
    *_short_runs("core", {
        "elections elections elections old-copies": 22,
        "reconfigurations": 24, "full-disks": 18, "versions": 10, "catch-ups": 10, "divergence": 10,
        "moments": 10, "restarts": 9, "tails": 7, "recoveries": 6, "members": 4, "downtime": 12,
        "duplicates": 10, "overlaps": 12, "alone": 8, "small-disks": 6,
    }),
    # The API: 6,000 events per run. Most of its bugs show in the first few runs that use the feature.
    *_short_runs("core", {
        "apps": 10, "jobs": 6, "leases": 5, "sessions": 8, "collections": 4, "caches": 5, "messages": 5, "floods": 4,
        "limiters": 5, "scripts": 4, "backups": 4, "pops": 3, "long-commands": 7, "all-features": 5, "deployments": 5,
        "archives": 10, "indexes": 6,
    }),
    *_short_runs("wire", {"reconnects": 12, "remote-clients": 4, "full-disks": 3, "moments": 3, "failover": 1}),
    # The production node, with its threads and files: 4,000 events per run.
    Rotation("core", 4 * SECOND, ("real-node",), 17),
    Rotation("core", 4 * SECOND, ("rollback",), 4),
    Rotation("core", 4 * SECOND, ("direct-links",), 4),
    # Long runs under load: 20,000 events per run.
    Rotation("core", 10 * SECOND, DEFAULT_PROFILES, 1),
    Rotation("wire", 10 * SECOND, ("moves", "swarm", "flaky-net", "disk", "programs", "churn"), 1),
)
"""The parts of the mix. One cycle takes about a million events, which is the budget of the mutation scores.

Each profile of short runs has at least three runs in a cycle, except "failover", whose runs take 40,000 events.
"""
# fmt: on


def _interleave(rotations: Sequence[Rotation]) -> tuple[tuple[Rotation, int], ...]:
    """Return every run of one cycle as (rotation, turn), with the runs of each rotation evenly spaced."""
    runs = [(rotation, turn) for rotation in rotations for turn in range(rotation.runs)]
    return tuple(sorted(runs, key=lambda run: (run[1] + 0.25) / run[0].runs))


MIX: Final = _interleave(ROTATIONS)
"""Consecutive seeds use these runs in turn."""


def fresh_settings(seed: int) -> tuple[str, str, int]:
    """Return the profile, the tier and the duration of *seed* in the default mix."""
    cycles, position = divmod(seed, len(MIX))
    rotation, turn = MIX[position]
    profile = rotation.profiles[(cycles * rotation.runs + turn) % len(rotation.profiles)]
    if IS_WINDOWS and profile in REAL_NODE_PROFILES:  # They need POSIX files.
        profile = "restarts"
    return profile, rotation.tier, rotation.duration_ns


def fresh_schedule(seed: int) -> Schedule:
    """Return the schedule of *seed* in the default mix."""
    profile, tier, duration_ns = fresh_settings(seed)
    return draw_schedule(seed, profile=profile, tier=tier, duration_ns=duration_ns)
