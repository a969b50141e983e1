"""Check the results that clients receive, both during the run and over the complete history."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from huton.core.raft.state import RaftState
from huton.core.raft.types import Index
from huton.core.replica import Answer, LocalReadReady, Receive
from huton.core.replica.requests.read_your_writes import APPLY_TIMEOUT_NS, BACKOFF_NS
from huton.core.statemachine import ApplyContext
from huton.core.wire.forwarding import OutcomeStatus, PeerMessage, ReadAnswers, WriteAnswers
from huton.sim.base_check import Check, Violation
from huton.sim.checks.reference_kv import BucketHistory
from huton.sim.consistency import linearizability, log_order
from huton.sim.consistency.history import Operation
from huton.sim.observation.scans import ScanObservation
from huton.sim.options import SECOND
from huton.sim.run_state import RunState
from huton.sim.workloads.kv import BUCKET

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


LINEARIZABILITY_UNKNOWN = "linearizability-unknown"
"""The name of the violation that is reported when the linearizability search runs out of budget without a result."""

CLOCK_RATE_MAX: Final = 4
"""Maximum factor by which a member's clock may run faster than real time."""


class ReadFreshness(Check):
    """A read sees every entry that any member had committed before the read started."""

    name = "read-freshness"
    source = "Raft thesis §6.4"

    def on_read_served(self, member: SimMember, index: Index, acknowledged_index: int) -> None:
        if index < acknowledged_index:
            raise self.violation(
                f"{member.name} serves a read at index {index}, but entry {acknowledged_index} was "
                "committed before the read started"
            )


class StaleEpochIgnored(Check):
    """After a restart, a node ignores the leader's replies to requests that the node sent before the restart."""

    name = "read-freshness"
    source = "huton/core/replica/requests/router.py, epoch"
    received_types = (ReadAnswers, WriteAnswers)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message = event.message
        assert isinstance(message, ReadAnswers | WriteAnswers)
        if message.epoch != member.incarnation and any(
            isinstance(effect, Answer | LocalReadReady) for effect in self.run_state.effects
        ):
            raise self.violation(
                f"{member.name} accepts a reply for incarnation {message.epoch} while in incarnation "
                f"{member.incarnation}"
            )


class ReadYourWritesCheck(Check):
    """A member applies a write to its own state before it acknowledges the write to the client.

    A member that has fallen far behind the leader is exempt, because it waits only a limited time to catch up. It
    must then report that it is lagging, so that its clients do not read their own writes from its local state.
    """

    name = "own-writes"
    source = "huton/core/replica/requests/read_your_writes.py"
    received_types = (WriteAnswers,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # The commit time of each entry, in log order.
        self._committed_at: list[int] = []
        # Per member, the time until which this check skips the member, because it may not know the leader's applied
        # index.
        self._exempt_until: dict[str, int] = {}

    def on_commit(self, member: SimMember, state: RaftState, previous_commit: Index) -> None:
        more = state.commit_index - len(self._committed_at)
        self._committed_at += [self.world.now] * more

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        assert isinstance(event.message, WriteAnswers)
        applied = event.message.applied
        if applied is None:
            if any(outcome.status is OutcomeStatus.DONE for _, outcome in event.message.answers):
                raise self.violation(f"{member.name} gets the result of a write without the index to wait for")
            self._exempt_until[member.name] = max(self._exempt_until.get(member.name, 0), self.world.now)
        elif applied[0] > len(self.run_state.committed_terms):
            # Simulated memory corruption produced this index.
            self._exempt_until[member.name] = self.world.now + CLOCK_RATE_MAX * (APPLY_TIMEOUT_NS + BACKOFF_NS)

    def on_write_acknowledged(self, member: SimMember, command: bytes) -> None:
        assert member.replica is not None, "a member that acknowledges a write is running"
        state, now, index = member.replica.raft.state, self.world.now, self.run_state.index_of.get(command, 0)
        if member.replica.is_applying and self.run_state.revision_of.get(command, 0) <= member.replica.revision:
            return  # The write is in the applied part of a long entry.
        exempt = state.halted or now <= self._exempt_until.get(member.name, -1)
        if index > state.applied and not exempt and not member.replica.lags_acknowledged_writes:
            raise self.violation(
                f"{member.name} acknowledges the write at index {index} and has applied only up to {state.applied}, "
                "but does not report that it is lagging"
            )
        if index <= state.applied:
            return
        self.run_state.count_exemption("acknowledged_before_applied")
        # A forward clock jump can make any timeout expire early.
        if exempt or member.clock.jumps:
            return
        behind_ns = now - self._committed_at[state.applied]
        if behind_ns < APPLY_TIMEOUT_NS // CLOCK_RATE_MAX:
            raise self.violation(
                f"{member.name} acknowledges the write at index {index}, but has applied only up to "
                f"{state.applied}, and the next entry was committed only {behind_ns / SECOND:g}s ago, so the wait "
                "for it to be applied cannot have timed out"
            )


class RejectedWriteNotApplied(Check):
    """A write that was reported to its client as rejected is never applied."""

    name = "nothing-written"
    source = "errors.py, RequestError"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Used only for membership tests, so the set's order does not affect the run.
        self._refused: set[bytes] = set()

    def on_write_rejected(self, member: SimMember, command: bytes) -> None:
        self._refused.add(command)
        if command in self.run_state.index_of:
            raise self.violation(
                f"{member.name} rejects {command!r}, which was applied at index {self.run_state.index_of[command]}"
            )

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if command in self._refused:
            raise self.violation(f"{member.name} applies the rejected write {command!r} at index {context.index}")


class LogOrderCheck(Check):
    """The log order is consistent with every client's results and with the real-time order of operations."""

    name = "witness"
    source = "Herlihy and Wing 1990"

    def on_run_end(self, history: Sequence[Operation]) -> None:
        initial = {entry.key: entry.value for entry in self.run_state.initial_keys(BUCKET)}
        problem = log_order.check([operation for operation in history if operation.traced], initial=initial)
        if problem is not None:
            raise self.violation(problem)


class ScanConsistency(Check):
    """A count or scan, linearizable or local, sees exactly the keys that exist as of the log index that it reads."""

    name = "witness"
    source = "Herlihy and Wing 1990"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._reference = BucketHistory(run_state, BUCKET)

    def on_scan(self, member: SimMember, index: Index, view: ScanObservation) -> None:
        if view.bucket != BUCKET:
            return
        bucket, asked = self._reference.at(index), view.range
        expected = bucket.scan(start=asked.start, stop=asked.stop, limit=asked.limit, reverse=asked.reverse)
        if view.found != expected:
            found, wanted = (
                [(entry.key, entry.mod_revision) for entry in entries] for entries in (view.found, expected)
            )
            raise self.violation(f"{member.name} scans {view.range} at index {index}: expected {wanted}, got {found}")
        if view.count != (count := bucket.count()):
            raise self.violation(f"{member.name} counts keys at index {index}: expected {count}, got {view.count}")


class Linearizability(Check):
    """The client history is linearizable: some sequential order explains every result and respects real time."""

    name = "linearizability"
    source = "Wing and Gong 1993, Lowe 2017, Horn and Kroening 2015"

    def on_run_end(self, history: Sequence[Operation]) -> None:
        initial = {entry.key: entry.value for entry in self.run_state.initial_keys(BUCKET)}
        verdict = linearizability.check(history, initial=initial)
        if verdict.kind is linearizability.VerdictKind.ILLEGAL:
            raise self.violation(verdict.evidence)
        if verdict.kind is linearizability.VerdictKind.UNKNOWN:
            raise Violation(LINEARIZABILITY_UNKNOWN, "the linearizability search exhausted its budget")
