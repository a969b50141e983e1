"""Build the replica of a simulated process from the run's options."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Generic

from huton._util.pacing import Interrupted
from huton.core.kv.commands import frees_space
from huton.core.kv.growth import KeyValueGrowth
from huton.core.kv.machine import KeyValueMachine
from huton.core.raft.types import RaftConfig, RecoveredState
from huton.core.replica import AutopilotConfig, Replica, ReplicaConfig
from huton.core.statemachine import ApplyContext, StateWriter
from huton.core.storage.interface import FreeSpace
from huton.errors import CommandFailed
from huton.sim.model.interfaces import Environment, MemberT
from huton.sim.model.pacer import ObservedForecast, SimPacer
from huton.sim.options import MS
from huton.sim.run_state import UNLIMITED_BYTES
from huton.sim.violation import Violation


class ObservedMachine(Generic[MemberT]):
    """Wraps the production key-value state machine, and reports every applied command to the checks."""

    def __init__(self, world: Environment[MemberT], member: MemberT) -> None:
        self.pacer = SimPacer(world, member) if world.options.long_commands else None
        self._on_applied = world.checks.on_apply
        self._defer = world.checks.defer
        self._member = member
        machine = KeyValueMachine()
        self._apply = machine.apply
        self._apply_run = machine.apply_batch
        self.next_maintenance = machine.next_maintenance

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        changes = context.changes
        if len(changes) and changes.get(len(changes) - 1).revision >= context.revision:
            evidence = f"{self._member.name} keeps changes for watchers from a failed attempt at revision"
            self._defer(Violation("watched-whole", f"{evidence} {context.revision}"))
        if self.pacer is not None and self.pacer.is_long(context.revision):
            with suppress(CommandFailed):
                self._apply(context, command, state)  # The replica must undo this.
            raise Interrupted
        try:
            result = self._apply(context, command, state)
        except Exception as error:
            self._on_applied(self._member, context, command, repr(error).encode())
            raise
        self._on_applied(self._member, context, command, result)
        return result

    def apply_batch(
        self, context: ApplyContext, commands: list[bytes], state: StateWriter, changes_bytes_max: int
    ) -> list[bytes]:
        results = self._apply_run(context, commands, state, changes_bytes_max)
        if results and self.pacer is not None and self.pacer.is_long(context.revision):
            raise Interrupted
        for number, result in enumerate(results):
            command_context = ApplyContext(
                context.index, context.cluster_time, context.revision + number, context.version, context.changes
            )
            self._on_applied(self._member, command_context, commands[number], result)
        return results


PROGRESS_INTERVAL_NS: Final = 300 * MS
"""The interval between progress notifications to idle watchers, kept short so that a 10 s run sends many."""

SCAN_INTERVAL_NS: Final = 1_000 * MS
"""The interval between scheduled scans. No other mechanism finds a difference that no write meets."""


def make_replica(
    world: Environment[MemberT], member: MemberT, recovered: RecoveredState, free_space: Callable[[], FreeSpace]
) -> Replica:
    """Return the replica for a new process of *member*, which starts from the *recovered* state."""
    options = world.options
    # Each incarnation has its own stream of timeouts, so its draws do not affect the next incarnation.
    incarnation, shortest = member.incarnation, options.election_timeout_ns
    draw_count = 0

    def draw_timeout() -> int:
        nonlocal draw_count
        draw_count += 1
        return world.rng.between(shortest, 2 * shortest, "timeout", member.name, incarnation, draw_count)

    raft = RaftConfig(
        id=member.storage.identity.node_id,
        election_timeout_ns=options.election_timeout_ns,
        heartbeat_interval_ns=options.heartbeat_ns,
        silence_ns=options.silence_ns,
        append_bytes_max=options.append_bytes_max,
        inflight_messages_max=options.inflight_messages_max,
        inflight_bytes_max=options.inflight_bytes_max,
        uncommitted_bytes_max=options.uncommitted_bytes_max,
        window_bytes_max=options.window_bytes_max,
        log_entries_kept=options.log_entries_kept,
        log_bytes_kept=options.log_bytes_kept,
        compact_entries=options.compact_entries,
        data_version=member.build_version,
        data_version_min=options.build_version if options.assumes_build else 0,
        due_version=options.data_version if options.holds_version else None,
        absent_ns=options.absent_ns,
        counts_downtime=options.clocks.downtime,
        suspend_ns=4 * options.election_timeout_ns,
        was_admitted=any(
            candidate.id == member.storage.identity.node_id
            for candidate in world.checks.run_state.possible_configurations()[0].members
        ),
    )
    autopilot = AutopilotConfig(expect=member.expect, remove_after_ns=options.remove_after_ns)
    machine = ObservedMachine(world, member)
    replica = Replica(
        ReplicaConfig(
            serves_clients=True,
            raft=raft,
            request_timeout_ns=options.request_timeout_ns,
            overlay_bytes_max=options.disk.overlay_bytes_max,
            requests_max=options.requests_max,
            requests_bytes_max=options.requests_bytes_max,
            results_bytes_max=options.results_bytes_max,
            session_idle_ns=options.session_idle_ns,
            sessions_max=options.sessions_max,
            clients_idle_ns=options.session_idle_ns,
            clients_max=options.sessions_max,
            history_bytes_max=options.recent_bytes_max,
            progress_notify_interval_ns=PROGRESS_INTERVAL_NS,
            follower_commit=options.shortcuts,
            compare_interval_ns=2 * options.heartbeat_ns if world.compares_states else 0,
            scan_interval_ns=SCAN_INTERVAL_NS,
            autopilot=autopilot if options.deployments else None,
        ),
        boot=recovered,
        base=member.storage.state(),
        machine=machine,
        timeouts=draw_timeout,
        epoch=incarnation,
        frees_space=frees_space,
    )
    replica.admission.enable(KeyValueGrowth(replica.state), free_space, lambda: UNLIMITED_BYTES)
    if machine.pacer is not None:
        replica.apply_in_slices(machine.pacer, partial(ObservedForecast, world.checks.run_state.predictions))
    return replica
