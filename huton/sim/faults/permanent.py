"""Permanent faults, which some members keep after a majority of the cluster has recovered from its faults."""

from __future__ import annotations

from typing import Final

import attrs

from huton.sim.events import TRIGGER_GAP_MAX
from huton.sim.fault_kinds import LEADER, REST, Fault, Trigger
from huton.sim.options import MS, Options, member_names
from huton.sim.rng import KeyedRandom

PERMANENT_FAULTS: Final = ("crash", "isolate", "deaf", "mute", "flap", "shun", "pause", "stall_disk")
"""The faults that a member can keep permanently after the rest of the cluster has healed.

Each of these faults keeps the member from being leader. A slow disk is not listed, because a member with a slow disk
could be leader and slow down all writes.
"""

CRASH_TRIGGER_EVENTS: Final = ("became_leader", "became_leader", "campaigned", "vote_granted", "append_sent")
"""The events that can trigger the permanent crash of a member that is chosen to stay faulty."""

ABSENCE_TIMEOUTS: Final = 3
"""The number of election timeouts that the other members are given to replace an unreachable leader."""


def draw_permanent_faults(rng: KeyedRandom, options: Options) -> list[Fault]:
    """Return a permanent fault for each member that stays faulty (each member not listed in ``options.core``).

    These faults start when the faults of the other members end. About half of the faulty members also crash
    permanently, at an earlier moment that a trigger event determines.
    """
    faults = []
    length, absence_ns = 2 * options.duration_ns, ABSENCE_TIMEOUTS * options.election_timeout_ns
    for name in member_names(options.nodes) if options.core else ():
        if name in options.core:
            continue
        kind = rng.choice(PERMANENT_FAULTS, "lasting", name)
        when = Trigger(event="left_ill", node=name)
        fault = Fault(id=f"z.{name}", do=kind, when=when, node=name, for_ns=length)
        if kind in ("deaf", "mute"):
            groups = ((REST,), (name,)) if kind == "deaf" else ((name,), (REST,))
            fault = attrs.evolve(fault, do="one_way", node=None, groups=groups)
        elif kind in ("flap", "shun"):
            # Start just after healing, so that the isolation ends on schedule.
            every = rng.choice((5, 7, 10), "flap", name) * options.election_timeout_ns if kind == "flap" else 0
            fault = attrs.evolve(fault, do="isolate", after_ns=MS, every_ns=every, for_ns=absence_ns)
        faults.append(fault)
        if kind == "shun":
            # The member returns, and can reach every peer except the current leader.
            groups = ((LEADER,), (name,))
            faults.append(
                Fault(id=f"x.{name}", do="partition", when=when, after_ns=absence_ns, groups=groups, for_ns=length)
            )
        if rng.chance(0.5, "dies", name):
            event = rng.choice(CRASH_TRIGGER_EVENTS, "dies when", name)
            when = Trigger(event=event, node=name, nth=rng.between(1, TRIGGER_GAP_MAX[event], "dies at", name))
            faults.append(Fault(id=f"y.{name}", do="crash", when=when, node=name, for_ns=length))
    return faults
