"""Observe the causes for which a healthy cluster with tiny limits may fail a request.

An option of the run never excuses a failure by itself: the limit must have been reached during the request.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

from huton.core.kv.keyspace import EXPIRING_HEADER
from huton.core.kv.limits import RESULT_BYTES_MAX
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.results import GetResult, TransactionResult, decode_result
from huton.core.kv.scratch import ScratchState
from huton.core.raft.events import Timeout
from huton.core.raft.messages import AppendEntries
from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId
from huton.core.replica import Receive, Send
from huton.core.replica.driver_interface import Answer, LocalReadReady, SubmitReads
from huton.core.statemachine import ApplyContext
from huton.core.wire.forwarding import ForwardReads, OutcomeStatus, PeerMessage, WriteAnswers
from huton.errors import CommandFailed, NoLeader, Overloaded
from huton.sim.base_check import Check
from huton.sim.limits import LimitOptions, lowered_limits
from huton.sim.options import SECOND
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class Backlog:
    """The committed entries that a follower lacks while the leader has the most data in flight to it.

    With tiny limits, a follower gets a few entries per round trip, which is much slower than a sole voter writes.

    Attributes:
        missing: the times and commit indexes that the follower has not reached yet, oldest first.
    """

    def __init__(self) -> None:
        self.missing: deque[tuple[int, int]] = deque()
        self.advanced_at = self._match_index = 0

    def observe(self, now: int, match_index: int, commit_index: int) -> None:
        if match_index > self._match_index:
            self.advanced_at, self._match_index = now, match_index
        self.missing.append((now, commit_index))
        while self.missing and self.missing[0][1] <= match_index:
            self.missing.popleft()

    def is_throttled(self, now: int, lag_ns: int = 0) -> bool:
        """Return whether the follower advances, and is at least *lag_ns* behind."""
        return bool(self.missing) and now < self.advanced_at + SECOND and self.missing[0][0] <= now - lag_ns


class FailureCauses(Check):
    """A request fails after the faults have ended only if it has met a full queue, session table or send window."""

    name = "serves-after-healing"
    source = "huton/core/replica/requests/reads.py"
    liveness = True
    sent_types = (WriteAnswers, AppendEntries)
    received_types = (ForwardReads,)
    event_types = (SubmitReads, Timeout)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._rejected_at = -1
        self._leader_full_at: list[int] = []
        self._omitted_at = -1
        self._throttled_timeout_at = -1
        self._backlogs: dict[str, Backlog] = {}

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        if not self.world.healed:
            return
        if isinstance(send.message, WriteAnswers):
            if any(outcome.status is OutcomeStatus.APPLIED for _, outcome in send.message.answers):
                self._omitted_at = self.world.now
        elif member.replica is not None:
            self._observe_window(member.replica.raft.state, send.to)

    def _observe_window(self, state: RaftState, follower: NodeId) -> None:
        """Record it if a healthy *follower* has advanced, and its window is at the run's limit again."""
        world, progress = self.world, state.progress.get(follower)
        if progress is None or (name := world.names[follower]) not in world.healthy_quorum:
            return
        sizes = progress.inflights.sizes()
        if len(sizes) >= world.options.inflight_messages_max or sum(sizes) >= world.options.inflight_bytes_max:
            self._backlogs.setdefault(name, Backlog()).observe(world.now, progress.match_index, state.commit_index)

    def has_throttled_follower(self) -> bool:
        """Return whether flow control limits a follower that advances."""
        return any(each.is_throttled(self.world.now) for each in self._backlogs.values())

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        self._observe_leader(state)

    def on_event(self, member: SimMember, state: RaftState, event: Any) -> None:
        self._observe_leader(state)
        if self.world.healed and isinstance(event, SubmitReads) and member.replica is not None:
            effects = self.run_state.effects
            pending = len(member.replica.reads) + sum([isinstance(effect, LocalReadReady) for effect in effects])
            if pending >= self.world.options.requests_max and self._has_answered(Overloaded):
                self._rejected_at = self.world.now
        elif isinstance(event, Timeout) and member.name in self._backlogs and self._has_answered(NoLeader):
            backlog = self._backlogs[member.name]
            if backlog.is_throttled(self.world.now, self._shortest_timeout_ns()):
                self._throttled_timeout_at = self.world.now

    def _has_answered(self, error: type[Exception]) -> bool:
        """Return whether the latest event has failed a request with *error*."""
        return any(isinstance(effect, Answer) and isinstance(effect.result, error) for effect in self.run_state.effects)

    def _observe_leader(self, state: RaftState) -> None:
        limit = self.world.options.limits.waiting_reads
        if limit and (
            len(state.reads_waiting) == limit or any(len(each.requests) == limit for each in state.read_rounds)
        ):
            self._leader_full_at.append(self.world.now)

    def find_exemption(self, called_at: int, error: str, *, is_write: bool) -> str | None:
        """Return the exemption for a request that has just failed with *error*, if its cause was observed."""
        # Writes are not rejected. They wait for queue space, which a healthy cluster frees in time.
        if error == "Overloaded" and not is_write and self._rejected_at >= called_at:
            return "node_read_queue_full"
        if error == "NoLeader" and not is_write and self._was_leader_full_throughout(called_at):
            return "leader_read_queue_full"
        if error == "NoLeader" and not is_write and self._throttled_timeout_at >= called_at:
            return "catch_up_throttled"
        if error == "SessionExpired" and called_at <= min(self._omitted_at, self.run_state.ended_session_used_at):
            return "session_evicted_during_retries"
        return None

    def _shortest_timeout_ns(self) -> int:
        """Return the request timeout on a member whose clock drifts."""
        return self.world.options.request_timeout_ns * 3 // 4

    def _was_leader_full_throughout(self, called_at: int) -> bool:
        """Return whether the queue was full as often as a member retries a read, for a whole request timeout."""
        options, now = self.world.options, self.world.now
        start = now - self._shortest_timeout_ns()
        times = [start, *[at for at in self._leader_full_at if at >= start], now]
        longest_gap = max([times[at + 1] - times[at] for at in range(len(times) - 1)])
        return called_at <= start and len(times) > 2 and longest_gap <= 2 * options.election_timeout_ns


def is_result_too_long(result: bytes) -> bool:
    """Return whether a command was refused for the size of its result. ``ResultSizes`` checks every such refusal."""
    return result.startswith(b"CommandFailed('the answer would be over")


class ResultSizes(Check):
    """A command is refused for the size of its result only if that result exceeds the run's limit.

    The reference models do not predict sizes, so this check applies the command again with the production limit.
    """

    name = "result-sizes"
    source = "huton/core/kv/results.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._revision or member.replica is None or not is_result_too_long(result):
            return
        self._revision, limit = context.revision, self.world.options.limits.result_bytes or RESULT_BYTES_MAX
        scratch_context = ApplyContext(context.index, context.cluster_time, context.revision, context.version)
        try:
            with lowered_limits(LimitOptions(result_bytes=RESULT_BYTES_MAX)):
                size = _counted_size(
                    KeyValueMachine().apply(scratch_context, command, ScratchState(member.replica.state))
                )
        except CommandFailed as error:
            if is_result_too_long(repr(error).encode()):
                raise self.violation(f"{member.name} refuses {command!r} even with the production limit") from None
            # A later operation of the transaction fails, so nothing is written with either limit.
        else:
            if size <= limit:
                raise self.violation(f"{member.name} refuses {command!r}, whose result takes {size} of {limit} bytes")
        self.run_state.count_exemption("result_too_long")


def _counted_size(result: bytes) -> int:
    """Return the most that *result* counts towards the limit. A key that was read counts with its record's header."""
    decoded = decode_result(result)
    parts: list[object] = [*decoded.results] if isinstance(decoded, TransactionResult) else [decoded]
    keys = [found for part in parts if isinstance(part, GetResult) for found in part.found if found is not None]
    return len(result) + EXPIRING_HEADER.size * len(keys)
