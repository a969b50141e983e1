"""Check that commands which take long to apply delay other clients, but cost them nothing else."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from huton.core.raft.cluster_clock import NEVER
from huton.core.raft.events import PeerUnreachable, Timeout
from huton.core.raft.messages import PreVote
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, NodeId, RecoveredState, Role
from huton.core.replica import Event, PeerReachable, Replica, Send
from huton.core.replica.timeout_extension import EXTENSION_TIMEOUTS, NOTICE_TIMEOUTS
from huton.core.statemachine import ApplyContext
from huton.core.wire.forwarding import LONG_WORK_SINCE, LongWork
from huton.sim.base_check import Check
from huton.sim.observation.raft_copies import RaftStep, RaftSteps
from huton.sim.options import Options
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class LongCommandsCheck(Check):
    """A renewal that is answered before it is applied later has exactly that result.

    Except during a fault and the recovery from it, long commands also cause no election, fail no request, and cost no
    holder its lock.
    """

    name = "long-commands"
    source = "huton/core/replica/long_entries.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.long_commands > 0

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._applied: set[tuple[int, bytes, bytes]] = set()
        self._applied_until = 0
        self._steps = run_state.shared(RaftSteps)
        self._processes: dict[str, _LongWork] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        assert member.replica is not None
        self._processes[member.name] = _LongWork(member.replica)

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        self._applied.add((context.cluster_time, command, result))
        self._applied_until = max(self._applied_until, context.cluster_time)

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for time, command, result in self.run_state.predictions:
            if time < self._applied_until and (time, command, result) not in self._applied:
                raise self.violation(f"a member predicted {result!r} for {command!r} at time {time}, which is wrong")

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        """Check what the member tells its callers about delays. They wait longer for a lease or a reply if so."""
        replica, now = member.replica, member.now()
        if replica is None:
            return
        long_entries = replica.long_entries
        is_delaying = long_entries.is_delaying(now)
        if replica.is_applying and long_entries.due_at is None:
            raise self.violation(f"{member.name} applies a long entry, but lets requests time out")
        if is_delaying != (long_entries.due_at is not None and replica.contact.is_in_contact(now)):
            raise self.violation(f"{member.name} must report a delay exactly during long work, while it is in contact")
        if (long_entries.is_only_delay(now) and not is_delaying) or long_entries.was_delayed_since(now + 1):
            raise self.violation(f"{member.name} reports a delay that does not exist")
        step = self._steps.current(self.run_state, member.name, state, now)
        try:
            self._processes[member.name].check(step)
        except BrokenStepRule as rule:
            raise self.violation(f"{step.describe(member.name)}: {rule}") from None

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        if self._applied:
            self.require_fault(f"{member.name} replaced the leader")

    def require_fault(self, what: str, since: int | None = None) -> None:
        """Fail the run unless a recent fault explains *what* has happened now, or to a request made at *since*."""
        options = self.world.options
        calm_since = (self.world.now if since is None else since) - options.grace_ns
        is_recent = any(ends_at >= calm_since for ends_at in self.run_state.started_faults.values())
        # The shrinker drops messages by setting the loss to 1, without adding a fault.
        if not is_recent and options.network.loss < 1:
            raise self.violation(f"{what}, although long commands were the only disturbance")
        self.run_state.count_exemption("long_command_after_fault")


class _LongWork:
    """The rules for when one process announces long work, pauses its timeouts, and waits longer for its leader."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._reachable: dict[NodeId, None] = {}
        # When it last announced long work, heard of some, may have done some, and had no peer to tell.
        self._announced_at = self._heard_at = self._worked_at = self._alone_at = -NEVER
        self._started_at, self._due_at = NEVER, NEVER
        self._is_delayed = self._had_long_entry = False

    def check(self, step: RaftStep) -> None:
        replica, event, now, timeout_ns = self._replica, step.input, step.now, step.state.config.election_timeout_ns
        sent = [type(effect.message) for effect in step.effects if type(effect) is Send]
        if type(event) is PeerReachable:
            self._reachable[event.peer] = None
        elif type(event) is PeerUnreachable:
            self._reachable.pop(event.peer, None)
        elif type(event) is LongWork:
            self._heard_at = now
        elif type(event) is Timeout and not step.is_first:
            self._check_extension(step, campaigns=PreVote in sent)
            self._check_timeout(step, announces=LongWork in sent)
        if LongWork in sent:
            require(
                self._worked_at == now and now >= self._announced_at + timeout_ns, "an announcement needs long work"
            )
            self._announced_at = self._heard_at = now
        if not replica.is_applying:
            self._started_at = NEVER
        elif self._started_at == NEVER or step.new.applied != step.old.applied:
            self._started_at = now
            if not self._is_delayed and step.state.log.term_at(Index(step.new.applied + 1)) != step.new.term:
                require(not replica.long_entries.is_only_delay(now), "an entry of an old term shows that a member lags")
            self._is_delayed = self._had_long_entry = True
        require(self._is_delayed or not replica.long_entries.is_only_delay(now), "only a long entry delays a member")
        self._due_at = replica.long_entries.due_at or NEVER

    def _check_timeout(self, step: RaftStep, *, announces: bool) -> None:
        long_entries, now, config = self._replica.long_entries, step.now, step.state.config
        # A wait for a checkpoint counts as long work too, soon after a long entry.
        if self._started_at != NEVER or (self._had_long_entry and not self._replica.has_checkpoint_headroom()):
            self._worked_at = now
        else:
            self._is_delayed = False
        if not step.state.peers:
            self._alone_at = now
        if long_entries.is_delaying(now) and self._due_at != NEVER:
            require(long_entries.was_delayed_since(now), "long work must pause the timeouts")
        if now >= max(self._due_at, self._started_at + config.heartbeat_interval_ns):
            is_known = now < max(self._announced_at, self._alone_at) + config.election_timeout_ns
            require(
                announces or is_known or step.state.configuration.version < LONG_WORK_SINCE, "long work is announced"
            )
        valid_since = now - NOTICE_TIMEOUTS * config.election_timeout_ns
        if self._heard_at > valid_since or self._worked_at <= valid_since:
            is_paused = long_entries.due_at is not None
            require(is_paused == (self._heard_at > valid_since), "timeouts pause exactly while a notice is valid")

    def _check_extension(self, step: RaftStep, *, campaigns: bool) -> None:
        old, timeout_ns = step.old, step.state.config.election_timeout_ns
        if old.role is not Role.FOLLOWER or step.now < old.election_deadline or not step.state.other_voters:
            return
        valid_since = step.now - NOTICE_TIMEOUTS * timeout_ns
        may_wait = (
            old.leader in self._reachable and step.now < step.state.leader_contact_at + EXTENSION_TIMEOUTS * timeout_ns
        )
        if may_wait and self._heard_at > valid_since:
            require(not campaigns, "a follower must extend its timeout during long work")
        elif (not may_wait or self._worked_at <= valid_since) and step.state.id in step.state.voters:
            require(
                campaigns,
                "a timeout extension needs long work, and a connected leader that has not been silent for long",
            )
