"""Fault injection for ``huton.testing``: faults generated from a seed, and faults that the test requests."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache, partial
from itertools import count
from typing import Final

import attrs

from huton.core.raft.types import DATA_VERSION
from huton.sim.fault_kinds import Fault
from huton.sim.faults import inject
from huton.sim.faults.generator import draw_faults
from huton.sim.faults.scheduler import FaultScheduler
from huton.sim.options import MS, SECOND, ClockOptions, DiskOptions, NetworkOptions, Options, WorkloadOptions
from huton.sim.profile import Profile, load_profile
from huton.sim.rng import KeyedRandom
from huton.sim.schedule import Schedule
from huton.sim.world import World
from huton.testing.aimed_faults import AimedFault, AimedFaults, CallSite, generate_aimed_faults
from huton.testing.clock_faults import CLOCK_SKEW, generate_clock_faults, step_clock
from huton.testing.event_log import ProgramEventLog

FAULT_KINDS: Final = {
    "crash": "a member and its programs crash, and restart later",
    "pause": "a member and its programs are paused",
    "partition": "groups of members cannot reach each other",
    "one_way": "messages between two groups of members are lost in one direction",
    "ring": "each member can reach only its two neighbours",
    "isolate": "a member is cut off from all others",
    "break_links": "all connections of a member break",
    "flaky": "messages are lost, duplicated and delayed",
    "slow_disk": "a member's disk is slow",
    "stall_disk": "a member's disk writes hang",
    "fill_disk": "a member's disk is full",
    "sync_error": "a disk error stops a member, which restarts later",
    "clock_skew": "a member's wall clock is set forward or back by 50 ms to an hour",
    "slow_service": "a server gets to a TCP request late, so that a later request can overtake it",
}
"""The kinds of fault. ``simulate`` injects all of them by default, and "all" names them all.

Wall clocks step at the start, at calls and at random times. Monotonic clocks, and the test's clock, stay correct.

No fault removes a member permanently, because the programs on that member must be able to restart.
"""

FOREVER_NS: Final = 10**9 * SECOND

WINDOW_DEFAULT_S: Final = 10
"""The window for faults at random times and calls, unless the test limits all faults with ``lasting``."""

KEEP_PROBABILITIES: Final = (0.0, 0.0, 0.0, 0.2, 1.0)
"""The probabilities of keeping a fault that is not aimed at a call. Each run picks one, and applies it to all of them.

The low values give runs with few faults, which are useful because one fault can mask the effect of another.
"""


def parse_fault_kinds(text: str) -> tuple[str, ...]:
    """Return the fault kinds named in *text*; "all" selects those in ``FAULT_KINDS``.

    Raises:
        ValueError: *text* names an unknown kind.
    """
    groups = [FAULT_KINDS if word == "all" else (word.replace("-", "_"),) for word in text.replace(",", " ").split()]
    kinds = tuple(dict.fromkeys(kind for kinds in groups for kind in kinds))
    unknown = [kind for kind in kinds if kind not in FAULT_KINDS]
    if unknown:
        raise ValueError(f"unknown fault {unknown[0]!r}: expected all, or any of {', '.join(FAULT_KINDS)}")
    return kinds


def make_schedule(seed: int, nodes: int) -> Schedule:
    """Return a simulator schedule with no faults, no workload and no end time.

    The schedule uses the default timeouts of ``huton.Config``.
    """
    rng = KeyedRandom(seed)
    options = Options(
        nodes=nodes,
        duration_ns=FOREVER_NS,
        heal_at_ns=FOREVER_NS,
        election_timeout_ns=SECOND,
        request_timeout_ns=5 * SECOND,
        data_version=DATA_VERSION,
        build_version=DATA_VERSION,
        # Deliver in order, like TCP. A request that overtook an earlier one of its program would be rejected.
        network=NetworkOptions(delay_ns=rng.choice((1, 2, 5, 20), "delay") * MS, ordered=True),
        disk=DiskOptions(sync_ns=rng.choice((1, 3, 10), "sync") * MS),
        clocks=ClockOptions(downtime=True),
        workload=WorkloadOptions(clients=0),
    )
    return Schedule(seed=seed, options=options)


@cache
def _profile_for(kinds: tuple[str, ...]) -> Profile:
    full_profile = load_profile("everything")
    templates = [
        attrs.evolve(template, do=tuple([kind for kind in template.do if kind in kinds]))
        for template in full_profile.templates
    ]
    return attrs.evolve(full_profile, templates=tuple([template for template in templates if template.do]))


def generate_faults(
    seed: int, nodes: int, kinds: tuple[str, ...], seconds: float | None, sites: Sequence[CallSite] = ()
) -> tuple[Fault, ...]:
    """Return the faults that *seed* generates for a window of *seconds*, in a test with the given call *sites*."""
    window_ns = _window_ns(seconds)
    options = attrs.evolve(make_schedule(seed, nodes).options, heal_at_ns=window_ns, duration_ns=2 * window_ns)
    rng = KeyedRandom(seed)
    if not kinds or not window_ns:
        return ()
    keep_probability = rng.choice(KEEP_PROBABILITIES, "share")
    timed = draw_faults(rng, _profile_for(kinds), options) if keep_probability else []
    kept = [fault for fault in timed if rng.chance(keep_probability, "kept", fault.id)]
    skews = generate_clock_faults(rng, nodes, window_ns) if CLOCK_SKEW in kinds else []
    return number_faults([*generate_aimed_faults(seed, kinds, sites, kept), *skews])


def number_faults(faults: Iterable[Fault]) -> tuple[Fault, ...]:
    """Give *faults* their ids. These are short, because they appear in the command that reproduces a run."""
    return tuple([attrs.evolve(fault, id=f"f{number}") for number, fault in enumerate(faults, start=1)])


def _window_ns(seconds: float | None) -> int:
    return round((WINDOW_DEFAULT_S if seconds is None else seconds) * SECOND)


class FaultPlan:
    """Schedules and injects the faults of one run.

    Args:
        world: the simulated cluster.
        faults: the random faults that were generated from the run's seed.
        seconds: the length of the period, from the call to ``start``, in which those faults may begin. If None, a
            fault that is aimed at a call site waits for that site without a limit.

    Attributes:
        aimed_faults: injects those of *faults* that start at a program's call.
        started_at: when ``start`` was first called, which is when the first program started.
    """

    def __init__(self, world: World, faults: Sequence[Fault], seconds: float | None) -> None:
        assert isinstance(world.trace, ProgramEventLog)
        self.aimed_faults: Final = AimedFaults(world, world.trace)
        self.started_at: int | None = None
        self._world = world
        self._faults = faults
        self._seconds = seconds
        self._scheduler: FaultScheduler | None = None
        self._fault_ids = count(1)
        self._is_stopped = False

    def start(self) -> None:
        """Start injecting the faults that were generated from the seed. Do nothing if injection has already started."""
        if self.started_at is not None:
            return
        world = self._world
        self.started_at = world.now
        if self._faults:
            self._scheduler = FaultScheduler(world, world.triggers)
            timed = [fault for fault in self._faults if not isinstance(fault, AimedFault)]
            self._scheduler.schedule(
                fault if fault.at is None else attrs.evolve(fault, at=fault.at + world.now)
                for fault in timed
                if fault.do != CLOCK_SKEW
            )
            for fault in [fault for fault in timed if fault.do == CLOCK_SKEW]:
                if fault.at:
                    world.call_later(fault.at, partial(self._step_unless_stopped, fault))
                else:  # A program would run before an event that is scheduled for now.
                    step_clock(world, fault)
            self.aimed_faults.arm([fault for fault in self._faults if isinstance(fault, AimedFault)])
            # Faults that are still active when the injection window ends last their full duration.
            world.call_later(_window_ns(self._seconds), self._end_window if self._seconds is None else self._stop)

    def _step_unless_stopped(self, fault: Fault) -> None:
        if not self._is_stopped:
            step_clock(self._world, fault)

    def _end_window(self) -> None:
        assert self._scheduler is not None
        self._scheduler.stop()
        self.aimed_faults.end_window()

    def _stop(self) -> None:
        if self._scheduler is not None:
            self._scheduler.stop()
            self._is_stopped = True
        self.aimed_faults.stop()

    def aim(self, faults: Iterable[AimedFault]) -> None:
        """Let *faults* start at the calls that follow. They replace the waiting faults, which could mask them."""
        self.aimed_faults.stop()
        self.aimed_faults.arm([attrs.evolve(fault, id=f"test {next(self._fault_ids)}") for fault in faults])

    def inject_fault(
        self, kind: str, seconds: float, *, node: str | None = None, groups: Iterable[Sequence[str]] = ()
    ) -> None:
        """Inject a fault now."""
        fault = Fault(
            id=f"test {next(self._fault_ids)}",
            do=kind,
            at=0,
            node=node,
            groups=tuple(tuple(group) for group in groups),
            for_ns=round(seconds * SECOND),
        )
        self._world.record_fault(fault)
        inject.inject_fault(self._world, fault)

    def step_clock(self, node: str, seconds: float) -> None:
        """Add *seconds* to the wall clock of *node* now."""
        step_clock(
            self._world, Fault(id=f"test {next(self._fault_ids)}", do=CLOCK_SKEW, at=0, node=node, amount=seconds)
        )

    def heal(self) -> None:
        """End all active faults, cancel the remaining ones, and restart members that are down."""
        self._stop()
        world = self._world
        world.network.heal_all()
        for member in world.members.values():
            member.lost_reason = ""
            member.clear_faults()
            if member.clock.wall_offset:
                self.step_clock(member.name, -member.clock.wall_offset / SECOND)
            world.restart(member)
        for member in world.members.values():
            if member.replica is not None:
                world.links.connect(member)
