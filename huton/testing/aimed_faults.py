"""Faults that start at a program's call, so that they also hit programs that run for only a few milliseconds.

A search first runs the test without faults to find its *call sites*, the places in the user's code that call huton.
Consecutive seeds then go through all pairs of a call site and a scenario, in a shuffled order. After the first pass,
they aim each remaining kind of fault at each site once. Some runs get further faults at random calls, which also reach
the code that runs only after an error.

The *late* sites, which a run reaches after the window for random faults, have their own sequence of pairs. A test that
cannot be run in advance, such as a state machine, gets faults that name a site by the order in which it is reached.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final, Literal

import attrs

from huton.sim.fault_kinds import ALL_NODES, NODE, OTHER, REST, Fault
from huton.sim.faults import inject
from huton.sim.options import MS, SECOND
from huton.sim.rng import KeyedRandom
from huton.sim.world import World
from huton.testing.calls import Call
from huton.testing.clock_faults import CLOCK_SKEW, draw_step, step_clock
from huton.testing.event_log import ProgramEventLog

Moment = Literal["before", "sending", "during", "after"]
"""The point of a call at which a fault starts.

"sending" and "during" apply only to writes. At "sending", the write has not reached another member yet. At "during", it
has, so it will probably be committed, and the caller has no reply yet. For a request over TCP, "during" means that
the server has acted, and is about to send its reply.
"""


@attrs.frozen
class CallSite:
    """A place in the user's code that calls huton, or another program over TCP.

    Attributes:
        key: the ``Call.site`` of its calls.
        visits: the number of its calls in a run without faults.
        writes: whether any of those calls was a write.
        is_late: whether the first call came after the window for random faults.
    """

    key: object
    visits: int
    writes: bool
    is_late: bool
    is_tcp: bool = False


@attrs.frozen(kw_only=True)
class AimedFault(Fault):
    """A fault that starts at a program's call. "$node" is the caller's member, and "$other" is another one.

    Attributes:
        moment: the point of the call at which the fault starts.
        site, visit: the fault starts at call number *visit* from *site*. If *site* is None, it starts at a random call.
        chance: for a random call, the probability that the fault starts at the first call from a site. Later calls
            from that site are less likely, so that a polling loop does not attract most faults.
        other: selects "$other" among the other members.
        ordinal: if not 0, it replaces *site*: 1 is the first site that reaches *moment* after the fault is armed.
        after_site: for a random call, a site that must have been reached before.
        needs_tcp: whether only the calls over TCP count.
        hits_server, drops_connection: see ``Scenario``.
    """

    moment: Moment
    site: object = None
    visit: int = 0
    chance: float
    other: int
    ordinal: int = 0
    after_site: object = None
    needs_tcp: bool = attrs.field(default=False, repr=False)
    hits_server: bool = attrs.field(default=False, repr=False)
    drops_connection: bool = attrs.field(default=False, repr=False)


SHORT_MS: Final = (500, 1_000, 2_000, 3_000)
"""Durations below the request timeout. A call is late, and fails only if the program has a timeout of its own."""

MEDIUM_MS: Final = (6_000, 7_000)
"""Durations just above the request timeout. A call fails, and an immediate retry succeeds."""

LONG_MS: Final = (11_000, 14_000, 17_000, 20_000)
"""Durations above a lock's default TTL. A call and its first retry both fail."""

CUTS: Final = ("one_way", "isolate", "partition")

SLOW_SERVICE: Final = "slow_service"


@attrs.frozen
class Scenario:
    """A situation that programs must survive.

    Attributes:
        kinds: the kinds of fault that can cause it.
        other: if not None, the fault hits this one of the other members, instead of the caller's member.
        hits_server: whether the fault hits the other end of the call's TCP connection, if that is a member.
        drops_connection: whether the network forgets that connection, as a firewall can, so that no reply ever arrives.
    """

    moment: Moment
    kinds: tuple[str, ...]
    durations_ms: tuple[int, ...]
    needs_write: bool = False
    other: int | None = None
    hits_server: bool = False
    drops_connection: bool = False


SCENARIOS: Final = (
    # A write is committed, but its caller gets OutcomeUnknown or a timeout, or crashes before the reply.
    Scenario("during", CUTS, MEDIUM_MS, needs_write=True),
    Scenario("during", CUTS, (2_000, 3_000, *LONG_MS), needs_write=True),
    Scenario("during", ("crash",), SHORT_MS + MEDIUM_MS, needs_write=True),
    # A call fails or times out, and has no effect.
    Scenario("before", ("isolate", "partition"), MEDIUM_MS + LONG_MS[:2]),
    Scenario("sending", ("isolate", "partition"), MEDIUM_MS + LONG_MS[:2], needs_write=True),
    # The process crashes between two calls: after or before the code between them.
    Scenario("before", ("crash",), SHORT_MS + LONG_MS[:2]),
    Scenario("after", ("crash",), SHORT_MS + LONG_MS[:2]),
    # The process is paused between two calls, for longer than a lease.
    Scenario("before", ("pause",), LONG_MS),
    Scenario("after", ("pause",), LONG_MS),
    # Another member misses a write, so its local reads are stale.
    Scenario("before", CUTS, (3_000, *MEDIUM_MS, *LONG_MS), needs_write=True, other=0),
    Scenario("before", CUTS, (3_000, *MEDIUM_MS, *LONG_MS), needs_write=True, other=1),
    # The wall clock steps between two readings.
    Scenario("before", (CLOCK_SKEW,), (0,)),
)

TCP_SCENARIOS: Final = (
    # The server has acted, but its reply is late, never arrives, or is lost in a reset or a crash.
    Scenario("during", CUTS, MEDIUM_MS + LONG_MS, needs_write=True),
    Scenario("during", CUTS, SHORT_MS, needs_write=True, drops_connection=True),
    Scenario("during", ("break_links",), SHORT_MS, needs_write=True),
    Scenario("during", ("crash",), SHORT_MS + MEDIUM_MS, needs_write=True),
    Scenario("during", ("crash",), SHORT_MS + MEDIUM_MS, needs_write=True, hits_server=True),
    # The server is unreachable or down. A delayed request can arrive after its caller has given up.
    Scenario("before", ("isolate", "partition"), MEDIUM_MS + LONG_MS[:2]),
    Scenario("before", ("crash",), SHORT_MS + LONG_MS[:2], hits_server=True),
    Scenario("before", ("pause",), MEDIUM_MS + LONG_MS, needs_write=True, hits_server=True),
    # The server handles the request only after a later one, such as the refund that follows a timeout.
    Scenario("before", (SLOW_SERVICE,), LONG_MS, needs_write=True),
    # The caller sends its request after its lease has expired.
    Scenario("before", ("pause",), LONG_MS, needs_write=True),
    Scenario("before", (CLOCK_SKEW,), (0,)),
)
"""Replaces ``SCENARIOS`` at the sites that use TCP. A test without such sites draws none of them."""

EXTRA_SCENARIOS: Final = (
    Scenario("before", ("pause",), SHORT_MS + MEDIUM_MS),
    Scenario("before", ("stall_disk", "fill_disk"), MEDIUM_MS + LONG_MS),
    Scenario("before", ("ring", "break_links", "flaky", "slow_disk", "sync_error"), SHORT_MS + LONG_MS),
)
"""Scenarios that seldom expose a bug that ``SCENARIOS`` misses. They start at random calls."""

SINGLE_FAULT_PROBABILITY: Final = 0.75
"""The share of the runs in the first pass that get no second fault, which could mask the first one."""

RANDOM_FAULT_COUNTS: Final = (0, 0, 1, 2)
"""The numbers of faults at random calls from which each run picks one."""

CHANCES: Final = (0.6, 0.3, 0.15)
"""The values of ``AimedFault.chance`` from which each fault picks one."""

ORDINALS_MAX: Final = (2, 4, 4, 8, 24)
"""The upper bounds from which a fault picks one for its ordinal, because the number of sites is unknown."""

OUTLASTED_TTL_MAX_S: Final = 120
"""A long pause is extended to outlast every TTL up to this length that its member's programs have set."""

TTL_MARGIN_NS: Final = 10 * SECOND
"""The time that other programs get between the end of a TTL and the end of an extended pause."""

AMOUNTS: Final = {"flaky": 0.3, "slow_disk": 200.0}


def find_call_sites(event_log: ProgramEventLog, seconds: float) -> tuple[CallSite, ...]:
    """Return the call sites of a run. Those that it reached more than *seconds* after its first call are late."""
    calls = event_log.target_calls()
    early = [call for call in calls if call.started_at <= calls[0].started_at + seconds * SECOND]
    early_sites = {call.site for call in early}
    calls = early + [call for call in calls if call.site not in early_sites]
    writing, visits = {call.site for call in calls if call.has_writes}, Counter(call.site for call in calls)
    tcp = {call.site for call in calls if call.connection is not None}
    return tuple(
        CallSite(key, count, key in writing, key not in early_sites, key in tcp) for key, count in visits.items()
    )


def generate_aimed_faults(
    seed: int, kinds: Sequence[str], sites: Sequence[CallSite], others: Sequence[Fault]
) -> list[Fault]:
    """Return the faults of the run with *seed*: its aimed faults, which use only the given *kinds*, and *others*.

    *sites* may be empty. Most runs of the first pass over the sites get only one fault, and none of *others*.
    """
    faults = _generate_for_sites(seed, kinds, [site for site in sites if not site.is_late], others)
    if late_sites := [site for site in sites if site.is_late]:
        late = [each for each in _generate_for_sites(seed, kinds, late_sites, ()) if isinstance(each, AimedFault)]
        faults += [attrs.evolve(each, after_site=late[0].site or late_sites[0].key) for each in late]
    return faults


def count_aimed_seeds(kinds: Sequence[str], sites: Sequence[CallSite]) -> int:
    """Return how many seeds, from 1 on, aim each scenario and each of *kinds* at each of *sites*."""
    groups = [[site for site in sites if site.is_late == is_late] for is_late in (False, True)]
    return max(len(_pairs(kinds, group)) + len(_remaining_pairs(kinds, group)) for group in groups)


def generate_ordinal_faults(seed: int, kinds: Sequence[str], *, over_tcp: bool = False) -> list[AimedFault]:
    """Return a fault for a test whose call sites are unknown, or none if no scenario has one of *kinds*.

    With *over_tcp*, it is one of ``TCP_SCENARIOS``, and waits for a call over TCP.
    """
    rng = KeyedRandom(seed)
    table = TCP_SCENARIOS if over_tcp else 2 * SCENARIOS + EXTRA_SCENARIOS
    if not (scenarios := [scenario for scenario in table if {*scenario.kinds} & {*kinds}]):
        return []
    fault = attrs.evolve(
        _generate_fault(rng, 0, rng.choice(scenarios, "scenario"), kinds),
        ordinal=rng.between(1, rng.choice(ORDINALS_MAX, "ordinals"), "ordinal"),
        visit=1 if rng.chance(0.75, "first visit") else rng.between(2, 6, "visit"),
        needs_tcp=over_tcp,
    )
    return [fault]


def _scenarios_at(site: CallSite, kinds: Sequence[str]) -> list[Scenario]:
    table = TCP_SCENARIOS if site.is_tcp else SCENARIOS
    return [each for each in table if {*each.kinds} & {*kinds} and (site.writes or not each.needs_write)]


def _pairs(kinds: Sequence[str], sites: Sequence[CallSite]) -> list[tuple[Scenario, CallSite]]:
    """Return the pairs of one pass."""
    scenarios = {site: _scenarios_at(site, kinds) for site in sites}
    return [
        (scenario, site)
        for table in (SCENARIOS, TCP_SCENARIOS)
        for scenario in table
        for site in sites
        if site.is_tcp == (table is TCP_SCENARIOS) and scenario in scenarios[site]
    ]


def _remaining_pairs(kinds: Sequence[str], sites: Sequence[CallSite]) -> list[tuple[Scenario, CallSite]]:
    """Return a pair for each kind that a pass may fail to aim at a site. Only a TCP request can be served slowly."""
    certain = {site: [{*each.kinds} & {*kinds} for each in _scenarios_at(site, kinds)] for site in sites}
    return [
        (Scenario("before", (kind,), MEDIUM_MS + LONG_MS), site)
        for kind in kinds
        for site in sites
        if kind != SLOW_SERVICE and {kind} not in certain[site]
    ]


def _generate_for_sites(
    seed: int, kinds: Sequence[str], sites: Sequence[CallSite], others: Sequence[Fault]
) -> list[Fault]:
    rng = KeyedRandom(seed)
    faults: list[Fault] = []
    pairs, remaining = _pairs(kinds, sites), _remaining_pairs(kinds, sites)
    if 0 < seed - len(pairs) <= len(remaining):
        scenario, site = remaining[seed - len(pairs) - 1]
        faults.append(attrs.evolve(_generate_fault(rng, 0, scenario, kinds), site=site.key, visit=1))
    elif pairs:
        pass_number, position = divmod(seed - 1, len(pairs))
        scenario, site = KeyedRandom(pass_number).shuffled(pairs, "pairs")[position]
        # The first pass prefers a site's first call, because more of the test runs after it.
        is_first = rng.chance(0.2 if pass_number else 0.75, "first visit")
        visit = 1 if is_first else rng.between(1, site.visits, "visit")
        faults.append(attrs.evolve(_generate_fault(rng, 0, scenario, kinds), site=site.key, visit=visit))
        if pass_number == 0 and rng.chance(SINGLE_FAULT_PROBABILITY, "single"):
            return faults
    tcp = TCP_SCENARIOS if any(site.is_tcp for site in sites) else ()
    scenarios = [scenario for scenario in (*SCENARIOS, *EXTRA_SCENARIOS, *tcp) if {*scenario.kinds} & {*kinds}]
    if scenarios:
        for number in range(len(faults), 1 + rng.choice(RANDOM_FAULT_COUNTS, "aimed")):
            faults.append(_generate_fault(rng, number, rng.choice(scenarios, "aimed", number), kinds))
    return [*faults, *others]


def _generate_fault(rng: KeyedRandom, number: int, scenario: Scenario, kinds: Sequence[str]) -> AimedFault:
    key = ("aimed", number)
    kind = rng.choice([kind for kind in scenario.kinds if kind in kinds], *key, "kind")
    target = NODE if scenario.other is None else OTHER
    groups = {"partition": ((target,), (REST,)), "one_way": ((REST,), (target,)), "ring": ((REST,),)}.get(kind, ())
    return AimedFault(
        id="",
        do=kind,
        # The cluster accepts writes as long as a quorum has space.
        node=ALL_NODES if kind == "fill_disk" else None if groups else target,
        groups=groups,
        for_ns=rng.choice(scenario.durations_ms, *key, "for") * MS,
        amount=draw_step(rng, *key) if kind == CLOCK_SKEW else AMOUNTS.get(kind, 0.0),
        moment=scenario.moment,
        chance=rng.choice(CHANCES, *key, "chance"),
        other=scenario.other or 0,
        hits_server=scenario.hits_server,
        drops_connection=scenario.drops_connection,
    )


class AimedFaults:
    """Decides at which calls the aimed faults of one run start, and injects them.

    Attributes:
        extension_ns: the time that does not count toward the test's deadlines: that by which pauses were extended to
            outlast a TTL, and that of the faults that can begin at any point of a run.
    """

    def __init__(self, world: World, event_log: ProgramEventLog) -> None:
        self.extension_ns = 0
        self._world = world
        self._event_log = event_log
        self._armed: list[AimedFault] = []
        self._is_stopped = self._is_late = False
        self._visits_by_fault: dict[str, Counter[object]] = {}
        self._draw_count = 0
        self._visits: Counter[object] = Counter()
        self._ttl_by_member: dict[str, int] = {}

    def arm(self, faults: Sequence[AimedFault]) -> None:
        """Let *faults* start at the calls that follow."""
        self._armed += faults
        self._is_stopped = False

    def end_window(self) -> None:
        """Disarm the faults that wait for any random call. The others keep waiting for their sites."""
        self._armed = [fault for fault in self._armed if fault.site or fault.ordinal or fault.after_site]
        self._is_late = True

    def stop(self) -> None:
        """Start no further faults."""
        self._armed.clear()
        self._is_stopped = True

    def note_ttl(self, member: str, seconds: float) -> None:
        """Record that a program on *member* has set a TTL of *seconds* on a key or a lock."""
        if 0 < seconds <= OUTLASTED_TTL_MAX_S:
            self._ttl_by_member[member] = max(self._ttl_by_member.get(member, 0), round(seconds * SECOND))

    def before_call(self, call: Call) -> bool:
        """Return whether a fault starts before *call*. If so, the caller must yield to the scheduler."""
        self._visits[call.site] += 1
        call.visit = self._visits[call.site]
        return self._start(self._choose("before", call), call)

    def after_call(self, call: Call) -> bool:
        """Like ``before_call``, for a call that is about to return its result."""
        return self._start(self._choose("after", call), call)

    def before_reply(self, call: Call) -> bool:
        """Like ``before_call``, in the server that is about to answer the TCP request *call*."""
        return call.outcome is None and self._start(self._choose("during", call), call)

    def on_write(self, call: Call, command: bytes) -> None:
        """Possibly start a fault while *command*, which *call* has just submitted, is being replicated."""
        if (fault := self._choose("sending", call)) is not None:
            self._event_log.when_logged(command, [call.member], partial(self._start, fault, call))
        elif (fault := self._choose("during", call)) is not None:
            # Once another member has the write, the cluster can commit it without the caller's member.
            writers = [name for name in self._world.members if name != call.member] or [call.member]
            self._event_log.when_logged(command, writers, partial(self._start, fault, call))

    def _choose(self, moment: Moment, call: Call) -> AimedFault | None:
        """Return the fault that starts at this *moment* of *call*, if any, and disarm it."""
        self._draw_count += 1
        due = [fault for fault in self._armed if fault.moment == moment and self._is_due(fault, call)]
        if not due:
            return None
        self._armed.remove(due[0])
        return due[0]

    def _is_due(self, fault: AimedFault, call: Call) -> bool:
        if (fault.needs_tcp or fault.do == SLOW_SERVICE) and call.connection is None:
            return False
        if fault.do == SLOW_SERVICE and not call.has_writes:
            return False
        if fault.ordinal:
            visits = self._visits_by_fault.setdefault(fault.id, Counter())
            visits[call.site] += 1
            return list(visits).index(call.site) + 1 == fault.ordinal and visits[call.site] >= fault.visit
        if fault.site is not None:
            return (fault.site, fault.visit) == (call.site, call.visit)
        if fault.after_site is not None and not self._visits[fault.after_site]:
            return False
        return self._world.rng.chance(fault.chance / call.visit, "aim", fault.id, self._draw_count)

    def _start(self, fault: AimedFault | None, call: Call) -> bool:
        if fault is not None:
            self._world.call_later(0, partial(self._inject, fault, call))
        return fault is not None

    def _inject(self, fault: AimedFault, call: Call) -> None:
        world = self._world
        # A write that was delayed until after its call ended is no longer a target.
        if self._is_stopped or (fault.moment in ("sending", "during") and call.outcome is not None):
            return
        member, connection = call.member, call.connection
        if connection is not None:
            ends = [host for host in (connection.client, connection.server) if host in world.members]
            member = ends[-1] if fault.hits_server else ends[0]
        others = [name for name in world.members if name != member] or [member]
        # In a larger cluster, the two choices of ``other`` reach different members with each seed.
        others = world.rng.shuffled(others, "others") if len(others) > 2 else others
        other = others[fault.other % len(others)]
        resolved = inject.resolve_targets(world, fault, world.members[member], other)
        assert resolved is not None, "an aimed fault needs no leader"
        is_remote = connection is not None and connection.client != connection.server
        if connection is not None and is_remote and fault.do in ("one_way", "partition"):
            resolved = attrs.evolve(resolved, groups=((connection.server,), (connection.client,)))
        if self._is_late or fault.ordinal:
            self.extension_ns += fault.for_ns
        if fault.do == "pause" and fault.for_ns >= LONG_MS[0] * MS:
            extension_ns = max(0, self._ttl_by_member.get(member, 0) + TTL_MARGIN_NS - fault.for_ns)
            self.extension_ns += extension_ns
            resolved = attrs.evolve(resolved, for_ns=fault.for_ns + extension_ns)
        self._event_log.fault_targets[fault.id] = (fault.moment, call)
        if fault.do == CLOCK_SKEW:
            step_clock(world, resolved)
            return
        if connection is not None and fault.do == SLOW_SERVICE:
            world.record_fault(attrs.evolve(resolved, groups=((connection.server,),)))
            connection.delay(fault.for_ns)
            return
        world.record_fault(resolved)
        inject.inject_fault(world, resolved)
        if connection is not None and is_remote and fault.drops_connection:
            connection.drop()
            text = f"the network drops this connection without telling {connection.client}"
            self._event_log.record(world.now, "note", "", text)
