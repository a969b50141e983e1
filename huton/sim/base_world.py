"""The state that checks, workloads and faults share: virtual time, members, network and the event queue.

A schedule (the options and faults of one run) always produces exactly the same run. Three things ensure this: time is
virtual, each random number depends only on the seed and a key that identifies its use, and no code iterates over a set.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from heapq import heappush
from typing import Final

from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId, Role
from huton.core.replica import Effect, Event
from huton.sim.digest import TraceDigest
from huton.sim.events import EVENTS
from huton.sim.fault_kinds import COMPARISON_FAULTS, FAULTS, Fault
from huton.sim.model.bootstrap import InitialState
from huton.sim.model.links import Links
from huton.sim.model.member import SimMember
from huton.sim.model.network import SimNetwork
from huton.sim.observation.engine import CheckEngine
from huton.sim.options import SECOND, Options
from huton.sim.pairwise import FREQUENT_EVENTS, PairwiseCoverage
from huton.sim.reference_quorum import is_quorum
from huton.sim.rng import KeyedRandom
from huton.sim.schedule import Schedule
from huton.sim.scripted_events import ClientScript
from huton.sim.trace import Trace
from huton.sim.triggers import Triggers
from huton.sim.violation import Violation

TIEBREAK_MASK: Final = (1 << 30) - 1
TIEBREAK_MULTIPLIER: Final = 0x2545F491
"""An odd multiplier that gives simultaneous events a pseudo-random order.

Each event's sort key is a multiple of this number, modulo a power of two.
"""


class BaseWorld:
    """The state of one simulation run. The subclass ``World`` creates the run's components and executes it.

    Attributes:
        now: virtual time, in nanoseconds since the start of the run.
        side_events: the events of the separate simulations that faults have run, such as a restored cluster.
        members: the members by name, in order. ``all_names`` lists only the names.
        ids, names: map a member's name to its id, and back.
        has_initial_state: whether the cluster starts from another cluster's disk or backup.
        healed: whether the fault injection phase has ended. Faults end only for the members in ``healthy_quorum``,
            which is empty until then.
        workloads: the clients of all workloads.
        script: the scripted client calls, and a record of the calls made.
        injected_faults: the faults injected so far, with their start times.
        healed_at, ends_at: when the faults end, and when clients stop starting operations. If the run injects the
            special fault ``heal``, both times move earlier.
    """

    # Set by ``World``, since these parts are given the world when they are created.
    checks: CheckEngine
    network: SimNetwork
    links: Links
    script: ClientScript
    members: dict[str, SimMember]
    ids: dict[str, NodeId]
    names: dict[NodeId, str]

    def __init__(self, schedule: Schedule, trace: Trace | None) -> None:
        self.schedule: Final = schedule
        self.options: Final[Options] = schedule.options
        self.rng: Final = KeyedRandom(schedule.seed)
        self.now = 0
        self.events = 0
        self.side_events = 0
        self.has_initial_state = False
        self.healed = False
        self.healed_at = self.options.heal_at_ns
        self.ends_at = self.options.duration_ns
        self.healthy_quorum: tuple[str, ...] = ()
        self.restart_delay_ns: dict[str, int] = {}
        self.event_counts = dict.fromkeys((*EVENTS, *FAULTS), 0)
        self.injected_faults: Final[list[tuple[int, Fault]]] = []
        self.pairwise: Final = PairwiseCoverage(self.options)
        self._trace = trace
        self._queue: list[tuple[int, int, int, Callable[[], object]]] = []
        self._sequence = 0
        self._tiebreak_seed = self.rng.between(0, TIEBREAK_MASK, "tie")
        self._tiebreak = self._tiebreak_seed
        self._digest: Final = TraceDigest()
        self.triggers = Triggers()
        self.all_names: Final = self.options.names
        self.workloads: Final[list[object]] = []

    def workloads_of[T](self, kind: type[T]) -> list[T]:
        """Return the run's clients of class *kind*."""
        return [client for client in self.workloads if isinstance(client, kind)]

    @abstractmethod
    def new_world(self, schedule: Schedule, initial_state: InitialState) -> BaseWorld:
        """Return a separate simulation, with the default checks, whose cluster starts from *initial_state*."""

    @abstractmethod
    def run(self, events_max: int = 1 << 62) -> bool:
        """Run to the end and return True, or stop after *events_max* events and return False."""

    @abstractmethod
    def open_operations(self) -> int:
        """Return the number of unfinished client operations."""

    # ------------------------------------------------------------------ time

    def call_later(self, delay_ns: int, action: Callable[[], object]) -> None:
        """Call *action* after *delay_ns*. Actions due at the same time run in pseudo-random order.

        The order depends on when each action was scheduled, not on how many were scheduled earlier in the run. Adding
        or removing a fault therefore does not reorder unrelated events.
        """
        self._tiebreak += 1
        self._sequence += 1
        heappush(
            self._queue,
            (self.now + delay_ns, self._tiebreak * TIEBREAK_MULTIPLIER & TIEBREAK_MASK, self._sequence, action),
        )

    def call_at(self, time: int, action: Callable[[], object]) -> None:
        """Call *action* at the virtual time *time*.

        Among the actions due at that time, ``call_at`` actions run first, in the order in which they were scheduled.
        """
        self._sequence += 1
        heappush(self._queue, (time, 0, self._sequence, action))

    def schedule_fault_end(self, fault: Fault, action: Callable[[], object]) -> None:
        """Schedule *action* to end *fault*. The action is skipped if the cluster heals (its faults end) before then."""
        healed, ended = self.healed, False

        def end() -> None:
            nonlocal ended
            if not ended and self.healed is healed:
                ended = True
                action()

        if fault.for_ns or fault.until is None:
            self.call_later(fault.for_ns, end)
        if fault.until is not None:
            self.triggers.arm(fault.until, lambda member, other: end())

    # ------------------------------------------------------------------ faults

    def record_event(self, event: str, member: SimMember, other: str | None = None) -> None:
        """Count *event*, which happened at *member*, and trigger any faults that are waiting for this event.

        *other* names the peer involved in the event, if any.
        """
        self.event_counts[event] += 1
        if event not in FREQUENT_EVENTS:
            self.pairwise.record(self.now, event)
        if event in self.triggers.armed:
            self.triggers.on_event(event, member, other)
        if self._trace is not None:
            self._trace.on_event(self.now, event, member.name)

    def is_quorum(self, names: Iterable[str]) -> bool:
        """Return whether the members *names* form a quorum in every cluster configuration that may be in effect."""
        ids = {self.ids[name] for name in names}
        return all(is_quorum(configuration, ids) for configuration in self.checks.run_state.possible_configurations())

    def serving_members(self) -> Sequence[str]:
        """Return the nodes that clients may contact.

        While faults are being injected, clients may contact any node. After that phase, clients contact only the
        members whose faults have ended.
        """
        if self.options.deployments and not self.healthy_quorum:
            return [name for name, member in self.members.items() if not member.lost_reason] or self.all_names
        if not (self.options.spares or self.options.operators) or not self.healthy_quorum:
            return self.healthy_quorum or self.all_names
        members = [self.names[member.id] for member in self.checks.run_state.possible_configurations()[0].members]
        return [name for name in self.healthy_quorum if name in members]

    def lose_member(self, member: SimMember, reason: str) -> None:
        """Mark *member* as permanently lost, because its disk is gone or returned corrupt data.

        Raises:
            Violation: the member reports corruption, but no fault damaged its disk.
        """
        if member.storage.is_damaged:
            self.record_event("damage_found", member)
        elif member.replica is not None or not reason.startswith("its disk"):
            raise Violation("sound-disk", f"{member.name} reports corruption on an undamaged disk: {reason}")
        member.crash()
        member.lost_reason = reason
        self.record_event("member_lost", member)

    def leader(self) -> SimMember | None:
        """Return the leader with the highest term, or None if there is no leader."""
        leading = [
            (member.replica.raft.state.current_term, member.name)
            for member in self.members.values()
            if member.replica is not None and member.replica.raft.state.role is Role.LEADER
        ]
        return self.members[max(leading)[1]] if leading else None

    # ------------------------------------------------------------------ processes and links

    def restart(self, member: SimMember) -> None:
        """Start a new process for *member*, unless it is already running, or its disk is lost or being replaced."""
        if member.replica is None and not member.lost_reason and self.now >= member.down_until:
            self.links.start_process(member)

    def start_member(self, member: SimMember) -> None:
        """Start the replica of *member*, and connect the member to its peers."""
        if member.incarnation:
            self.record_event("restarted", member)
        member.start()
        if self._trace is not None:
            self._trace.on_start(member)
        self.links.connect(member)

    def on_process_exit(self, member: SimMember) -> None:
        """Handle a process that exited by itself, for example after a disk failure, and schedule its restart.

        The operating system keeps running, so the next process may see writes that were never synced.
        """
        member.crash(surviving_fraction=self.rng.fraction("ended", member.name, member.incarnation))
        self.call_later(self.restart_delay_ns.pop(member.name, SECOND), lambda: self.restart(member))

    # ------------------------------------------------------------------ healing

    @abstractmethod
    def heal(self) -> None:
        """End all faults."""

    @abstractmethod
    def report_unserved(self, client: str, called_at: int, error: str, *, is_write: bool) -> None:
        """Report a client operation that the cluster failed to serve."""

    @property
    def compares_states(self) -> bool:
        """Whether the members exchange their hashes, which only runs with a related fault spend events on."""
        return any(fault.do in COMPARISON_FAULTS for fault in self.schedule.faults)

    @property
    def quorum_lost(self) -> bool:
        """Whether the cluster has permanently lost its quorum. In that case only safety is checked, not liveness."""
        return self.healed and not self.is_quorum(self.healthy_quorum)

    # ------------------------------------------------------------------ recording

    def record_step(self, member: SimMember, state: RaftState, event: Event, effects: list[Effect]) -> None:
        """Add one step of *member* to the run's digest (hash) and trace, and run the checks.

        A step is the handling of one event. *state* is the member's Raft state after the step.
        """
        self._digest.step(self.now, member.number, event, effects, state)
        if self._trace is not None:
            self._trace.on_step(self.now, member.name, event, effects, state)
        self.checks.on_step(member, state, event, effects)

    def record_step_error(self, member: SimMember, state: RaftState, event: Event) -> None:
        """Report to the trace that a step raised an exception."""
        if self._trace is not None:
            self._trace.on_step_error(self.now, member.name, event, state)

    def record_fault(self, fault: Fault) -> None:
        """Record the start of *fault* in the run's digest (hash) and trace."""
        self.injected_faults.append((self.now, fault))
        self._digest.add_text(self.now, f"fault {fault.id}: {fault.do}")
        if self._trace is not None:
            self._trace.on_fault(self.now, fault)

    def log(self, text: str) -> None:
        if self._trace is not None:
            self._trace.write_line(self.now, text)

    @property
    def trace(self) -> Trace | None:
        """The trace that records this run, or None."""
        return self._trace

    def digest(self) -> str:
        """Return a hash of everything that has happened in the run so far."""
        return self._digest.hex()
