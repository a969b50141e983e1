"""Check that commands which take long to apply delay other clients, but cost them nothing else."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from huton.raft.state import RaftState
from huton.replica import Event
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.run_state import RunState
from huton.statemachine import ApplyContext

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["LongCommandsCheck"]


class LongCommandsCheck(Check):
    """A renewal that is answered before it is applied later has exactly that result.

    Until the first fault, long commands also cause no election, fail no request, and cost no holder its lock.
    """

    name = "long-commands"
    source = "huton/replica/long_entries.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.long_commands > 0

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._applied: set[tuple[int, bytes, bytes]] = set()
        self._applied_until = 0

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

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        if self._applied:
            self.require_fault(f"{member.name} replaced the leader")

    def require_fault(self, what: str) -> None:
        """Fail the run unless a fault has started, which would explain *what* has happened."""
        # The shrinker drops messages by setting the loss to 1, without adding a fault.
        if not self.run_state.started_faults and self.world.options.network.loss < 1:
            raise self.violation(f"{what}, although long commands were the only disturbance")
        self.run_state.count_exemption("long_command_after_fault")
