"""Assemble a simulation run from members, checks, workloads and faults, and execute the run."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from heapq import heappop
from typing import Any, Final

import attrs

from huton.core.replica import Receive
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_world import TIEBREAK_MASK, BaseWorld
from huton.sim.checks import CHECKS, Check, CheckEngine, RunState, Violation
from huton.sim.checks.exemptions import FailureCauses
from huton.sim.consistency.history import Operation
from huton.sim.faults.scheduler import FaultScheduler
from huton.sim.limits import lowered_limits
from huton.sim.liveness import (
    choose_healthy_quorum,
    convergence_violation,
    format_pending_work,
    isolate_removed_from_leader,
)
from huton.sim.model.bootstrap import InitialState, bootstrap_cluster
from huton.sim.model.clock import SimClock
from huton.sim.model.links import Links
from huton.sim.model.member import SimMember
from huton.sim.model.network import SimNetwork
from huton.sim.options import SECOND
from huton.sim.schedule import Schedule
from huton.sim.scripted_events import SCRIPTABLE_CLIENTS, ClientScript, Deliveries, ScriptedClient
from huton.sim.tcp.links import TcpLinks
from huton.sim.tcp.member import TcpNetwork
from huton.sim.trace import Trace
from huton.sim.workload_table import WORKLOADS, applicable_checks
from huton.sim.workloads.archive import ArchiveWorkload
from huton.sim.workloads.kv import KeyValueClient
from huton.sim.workloads.locks import LockClient
from huton.sim.workloads.long_commands_check import LongCommandsCheck
from huton.sim.workloads.remote.redis_client import RedisClient
from huton.sim.workloads.remote.rpc import SimRpcClient

SETTLE_NS: Final = 3 * SECOND
"""The time allowed for the members to reach the same state once the faults and client operations have ended."""

OVERTIME_NS: Final = 15 * SECOND
"""How much longer a run may last while clients queue for locks, or tiny limits slow a follower or an archive down.

Each crashed waiter in a lock's queue costs a second.
"""

CONVERGENCE_POLL_NS: Final = 100_000_000
"""The interval between checks of whether the members have reached the same state at the end of a run."""

EVENTS_PER_SECOND_MAX: Final = 100_000
"""A run that processes this many events in one virtual second is considered to be in a livelock.

For comparison, restarting many members at once has produced 20,000 events in one second.
"""


class World(BaseWorld):
    """One simulated run: a cluster, its clients, its faults and its checks.

    Args:
        initial_state: the cluster info and data of the first member, if the cluster does not start empty.

    Attributes:
        clients: the clients whose operations form the history that must be linearizable.
    """

    def __init__(
        self,
        schedule: Schedule,
        trace: Trace | None = None,
        checks: Sequence[type[Check]] = CHECKS,
        initial_state: InitialState | None = None,
    ) -> None:
        super().__init__(schedule, trace)
        self._tick_ns = self.options.clocks.tick_ns
        self._counted_at = 0
        self._settle_deadline = self._extended_at = 0
        self._done = False
        facts = RunState()
        if initial_state is not None:
            self.has_initial_state = True
            facts.set_initial_state(initial_state[1])
        self.checks = CheckEngine(self, [kind(self, facts) for kind in applicable_checks(checks, self.options)], facts)
        self.network = (TcpNetwork if self.options.tier == "wire" else SimNetwork)(
            self.options.network,
            self.rng,
            lambda: self.now,
            self.call_later,
            self._deliver,
            broken=lambda source, target: self.links.on_corrupt_message(source, target),
            echoes=any(fault.do == "echo" for fault in schedule.faults),
        )
        cluster_info, disks = bootstrap_cluster(self.options, initial_state)
        self.checks.run_state.initial_configuration = cluster_info.configuration
        self.ids = {name: disk.identity.node_id for name, disk in disks.items()}
        self.names = {id: name for name, id in self.ids.items()}
        self.members = {
            name: SimMember(self, number, name, disks[name], self._make_clock(name))
            for number, name in enumerate(disks, start=1)
        }
        if schedule.deliveries:
            self.network.deliveries = Deliveries(schedule.deliveries)
        self.script = ClientScript(self, schedule.calls, all_scripted=schedule.all_scripted)
        self.links = TcpLinks(self, self.network) if isinstance(self.network, TcpNetwork) else Links(self)
        self._awaited_clients: list[Any] = []
        scriptable = self._start_clients()
        self.clients: Final[Sequence[KeyValueClient | RedisClient | SimRpcClient]] = [
            *self.workloads_of(KeyValueClient),
            *self.workloads_of(RedisClient),
            *self.workloads_of(SimRpcClient),
        ]
        self.fault_scheduler: Final = FaultScheduler(self, self.triggers)
        self._schedule_run()
        self.script.schedule_calls(scriptable)

    def _start_clients(self) -> list[ScriptedClient]:
        """Start the clients of all workloads, and return those whose operations a schedule can list."""
        scriptable: list[ScriptedClient] = []
        for workload in WORKLOADS:
            count = workload.count(self.options)
            if not count:
                continue
            clients = workload.start(self, count)
            self.workloads.extend(clients)
            if workload.is_awaited:
                self._awaited_clients.extend(clients)
            if workload.option in SCRIPTABLE_CLIENTS.values():
                scriptable.extend(clients)
        return scriptable

    def _deliver(self, source: str, target: str, message: PeerMessage) -> None:
        member = self.members[target]
        if member.replica is not None:
            member.receive(Receive(self.ids[source], message), source)

    def _make_clock(self, name: str) -> SimClock:
        options = self.options.clocks
        drift = options.drift * (2 * self.rng.fraction("drift", name) - 1)
        return SimClock(self.rng.between(0, options.skew_ns, "clock", name), drift)

    def _schedule_run(self) -> None:
        options = self.options
        for member in self.members.values():
            start = partial(self.restart, member)
            self.call_later(self.rng.between(0, options.election_timeout_ns, "start", member.name), start)
        self.call_at(options.heal_at_ns, self.heal)
        self.fault_scheduler.schedule(self.schedule.faults)

    def run(self, events_max: int = 1 << 62) -> bool:
        """Start or resume the run. Return True at its end, or False once it has processed *events_max* events.

        Raises:
            Violation: a check failed.
        """
        with lowered_limits(self.options.limits):
            while not self._done:
                if self.events >= events_max:
                    return False
                self.step()
            self._run_final_checks()
        return True

    def step(self) -> None:
        """Process the next event. The queue is never empty, because members always have timers."""
        self.now, _, _, action = heappop(self._queue)
        self.now += -self.now % self._tick_ns
        self._tiebreak = self.now + self._tiebreak_seed & TIEBREAK_MASK
        self.events += 1
        if not self.events % EVENTS_PER_SECOND_MAX:
            if self.now - self._counted_at < SECOND:
                raise Violation(
                    "progress", f"{EVENTS_PER_SECOND_MAX} events within a second; {format_pending_work(self)}"
                )
            self._counted_at = self.now
        action()
        if self.triggers.fired:
            self.triggers.run_fired()

    def heal(self) -> None:
        """Choose a quorum of members and end all their faults, so that the cluster can make progress again.

        The other members stay faulty, but the network links of all members are restored.
        """
        if self.healed:
            return
        self.healthy_quorum = choose_healthy_quorum(self)
        # Heal the links of all members. Otherwise a member that is cut off from only a few peers could stay leader, and
        # those peers would never be served.
        self.network.heal_all()
        # A fault that was triggered earlier in this step must see that the faults have ended, or it would never end.
        triggered, self.triggers.fired = self.triggers.fired, []
        for name, member in self.members.items():
            if name not in self.healthy_quorum:
                self.record_event("left_ill", member)
        self.triggers.run_fired()
        self.triggers.fired.extend(triggered)
        self.healed = True
        options = self.options
        self.healed_at = self.now
        remaining_ns = options.duration_ns - options.heal_at_ns
        self.ends_at = self.now if options.workload.silent else self.now + remaining_ns
        self._settle_deadline = self.now + remaining_ns + options.request_timeout_ns + SETTLE_NS
        self.call_later(remaining_ns, self._settle)
        self._digest.add_text(self.now, "heal")
        self.log(f"all faults end for {' '.join(self.healthy_quorum)}")
        # If a rolling upgrade has started, finish it.
        upgraded = any(member.build_version > self.options.build_version for member in self.members.values())
        for name, member in self.members.items():
            if name in self.healthy_quorum:
                member.clear_faults()
                if upgraded:
                    member.upgrade()
                self.restart(member)
            else:
                member.drop_clients()
        isolate_removed_from_leader(self)
        for name in self.healthy_quorum:
            self.links.connect(self.members[name])

    def _settle(self) -> None:
        """End the run if all client operations have finished and the fault-free members have reached the same state.

        Otherwise check again later. The run ends in any case once the deadline for reaching that state has passed.
        """
        overdue_ns = self.now - self._settle_deadline
        if 0 <= overdue_ns < OVERTIME_NS:
            if self._has_queued_client():
                self._extended_at = self.now
            elif (causes := self.checks.find(FailureCauses)) is not None and causes.has_throttled_follower():
                self.checks.run_state.count_exemption("catch_up_throttled")
                self._extended_at = self.now
            elif any(isinstance(each, ArchiveWorkload) and each.is_throttled for each in self._awaited_clients):
                self.checks.run_state.count_exemption("archive_throttled")
                self._extended_at = self.now
        if (overdue_ns >= 0 and self.now >= self._extended_at + SETTLE_NS) or convergence_violation(self) is None:
            self._done = True
        else:
            self.call_later(CONVERGENCE_POLL_NS, self._settle)

    def _has_queued_client(self) -> bool:
        return True in [client.has_later_turn() for client in self._awaited_clients if isinstance(client, LockClient)]

    def report_unserved(self, client: str, called_at: int, error: str, *, is_write: bool) -> None:
        """Report a client operation that the cluster failed to serve.

        Raises:
            Violation: the operation started after the faults had ended and the grace period for recovery had passed.
        """
        if self.options.long_commands and (check := self.checks.find(LongCommandsCheck)) is not None:
            # Healing resets all links, even in a run without faults, and so loses the messages in flight.
            is_lost = error == "Overtaken" or (error == "OutcomeUnknown" and self.network.has_healing_lost_write)
            if is_lost and called_at <= self.healed_at <= self.now:
                check.run_state.count_exemption("write_lost_at_healing")
            else:
                check.require_fault(f"{client} got {error}", since=called_at)
        if called_at < self.healed_at + self.options.grace_ns or self.quorum_lost:
            return
        causes = self.checks.find(FailureCauses)
        exemption = None if causes is None else causes.find_exemption(called_at, error, is_write=is_write)
        if exemption is None:
            raise Violation(
                "serves-after-healing", f"{client} got {error} at {self.now / SECOND:.3f}s; {format_pending_work(self)}"
            )
        self.checks.run_state.count_exemption(exemption)

    def _run_final_checks(self) -> None:
        # Check the client history first: a wrong result explains more than a stuck cluster.
        self.checks.on_run_end(collect_history(self))
        problem = convergence_violation(self)
        if problem is not None and not self.quorum_lost:
            raise problem

    def new_world(self, schedule: Schedule, initial_state: InitialState) -> World:
        return World(schedule, initial_state=initial_state)

    def open_operations(self) -> int:
        return sum([client.open for client in self._awaited_clients])


def collect_history(world: World) -> list[Operation]:
    """Return all operations ordered by call time, with each write's revision taken from the log."""
    operations = []
    for client in world.clients:
        for entry in client.history:
            operation = entry.operation
            if entry.command is not None:
                operation = attrs.evolve(operation, index=world.checks.run_state.revision_of.get(entry.command))
                if operation.returned is None and operation.index is None:
                    continue  # The write got no reply and was never applied.
            operations.append(operation)
    return sorted(operations, key=lambda operation: (operation.call, operation.client))
