"""Check that all state machines produce the same results from the log, and apply each command only once."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Final, cast

from huton.core.kv.commands import LockCommand, SetSizeLimit
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.declarations import LogCommand, declared
from huton.core.kv.index_commands import CreateIndex, DropIndex
from huton.core.kv.values.pops import PutBack
from huton.core.raft.types import Index, RecoveredState, Snapshot
from huton.core.replica.sessions.table import Session
from huton.core.statemachine import FIRST_KEY, ApplyContext, StateReader
from huton.sim.base_check import Check
from huton.sim.checks.divergence import PLANTED_KEY
from huton.sim.reference_replay import ReferenceReplay
from huton.sim.run_state import SWEEPS, RunState
from huton.sim.workloads.app.history import AppHistory
from huton.sim.workloads.ttl import CLEAR_COMMAND

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

_REPEATABLE: Final[tuple[type[LogCommand], ...]] = (
    *declared(LockCommand),
    Hit,
    PutBack,
    SetSizeLimit,
    CreateIndex,
    DropIndex,
)
LOCK_COMMAND_TAGS: Final = tuple(bytes((cast("int", kind.__struct_config__.tag),)) for kind in _REPEATABLE)
"""The type tags of the commands for locks, semaphores, rate limits, undone pops, size limits and indexes.

``ExactlyOnce`` skips these commands, because a client may submit identical ones repeatedly.
"""


class DeterministicResults(Check):
    """No two members apply different commands at the same revision, or get different results from the same command."""

    name = "state-machine-safety"
    source = "Raft paper, Figure 3"

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        run_state, revision = self.run_state, context.revision
        first = run_state.outcomes.setdefault(revision, (command, result))
        if first != (command, result):
            was = f"{first[0]!r} with result {first[1]!r}"
            raise self.violation(
                f"{member.name} applied {command!r} with result {result!r} at revision {revision}, but "
                f"another member applied {was}"
            )
        if not run_state.commands or revision > run_state.commands[-1][1]:
            run_state.commands.append((context.index, revision, command))


class ExactlyOnce(Check):
    """A command that was submitted once is applied at most once, even if the log contains it several times."""

    name = "exactly-once"
    source = "Raft thesis §6.3"

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if command in SWEEPS or command == CLEAR_COMMAND or command[1:2] in LOCK_COMMAND_TAGS:
            return
        if command in self.run_state.shared(AppHistory).submitted or command in self.run_state.queue_commands:
            return  # These commands are not unique either. ``AppModelCheck`` and ``JobsCheck`` count them.
        at = self.run_state.revision_of.setdefault(command, context.revision)
        self.run_state.index_of.setdefault(command, context.index)
        if at != context.revision:
            raise self.violation(f"{command!r} was applied at revision {at} and again at revision {context.revision}")


class SnapshotCommitted(Check):
    """A snapshot contains only committed entries."""

    name = "snapshot-committed"
    source = "Raft paper §7"

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        committed = self.run_state.committed_terms
        if snapshot.index > len(committed) or committed[snapshot.index - 1] != snapshot.term:
            raise self.violation(f"{member.name} restored a snapshot at entry {snapshot.index}, which is not committed")


class SnapshotEqualsReplay(Check):
    """State that a member loads from a snapshot or from disk equals the result of replaying the committed commands."""

    name = "snapshot-equals-replay"
    source = "Raft paper §7; rule R8"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self.replay: Final = ReferenceReplay(run_state.initial_state)
        self._last_revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision > self._last_revision:
            self._last_revision = context.revision
            self.replay.add(context, command)

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self.compare(member, recovered.applied, member.storage.state(), "loaded")

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        self.compare(member, snapshot.index, state, "restored")

    def compare(self, member: SimMember, index: Index, state: StateReader, how: str) -> None:
        """Check the data in *state*, which *member* has saved as of entry *index*. *how* is a verb for the message."""
        found, expected = _records(state), self.replay.state_at(index)
        if found != expected:
            what = _format_difference(dict(found), dict(expected))
            raise self.violation(f"{member.name} {how} a saved state as of entry {index} that {what}")


def _records(state: StateReader) -> list[tuple[bytes, bytes]]:
    """Return the records of the state machine, apart from the one that ``DivergenceCheck`` accounts for."""
    return [record for record in state.scan(FIRST_KEY, None) if record[0] != PLANTED_KEY]


def _format_difference(found: dict[bytes, bytes], expected: dict[bytes, bytes]) -> str:
    """Describe how the records in *found* differ from *expected*."""
    kinds = {
        "has records that were deleted or never written": found.keys() - expected.keys(),
        "lacks records that were written": expected.keys() - found.keys(),
        "has values that differ from the log": {key for key in found if expected.get(key, found[key]) != found[key]},
    }
    parts = [f"{kind} ({len(keys)}, such as {max(keys)!r})" for kind, keys in kinds.items() if keys]
    return ", and ".join(parts) or "has its records out of order"


class EqualStates(Check):
    """Members that have applied the same entries have the same data and sessions, and list their keys in order."""

    name = "equal-states"
    source = "Raft paper, Figure 3"

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        states: dict[Index, tuple[str, list[tuple[bytes, bytes]], dict[int, Session]]] = {}
        for member in members:
            if member.replica is not None and not member.replica.is_applying:
                state = _records(member.replica.state)
                applied = member.replica.raft.state.applied
                sessions = member.replica.sessions.member_sessions
                if any(item >= next_item for item, next_item in pairwise(state)):
                    raise self.violation(f"{member.name} returns the keys of its state out of order")
                other, expected, expected_sessions = states.setdefault(applied, (member.name, state, sessions))
                if state != expected or sessions != expected_sessions:
                    raise self.violation(f"{member.name} and {other} have different states at index {applied}")
