"""Check what the Python API tells workers about the leases of their jobs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton._runtime.backend.leases.job_ledger import Lease
from huton.core.statemachine import ApplyContext
from huton.errors import LeaseLost
from huton.sim.base_check import Check, blames_clocks
from huton.sim.run_state import RunState
from huton.sim.workloads.queues.check import JobsCheck

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class JobLeaseCheck(Check):
    """A worker's lease ends on its own clock before it ends in the cluster, and its acknowledgement is reported truly.

    A job whose worker tried to finish it in a transaction is not acknowledged without that transaction's effect.
    """

    name = "job-told"
    source = "huton/_runtime/backend/leases/job_ledger.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # For each lease that may still be valid: whether its worker finishes the job in a transaction.
        self._leases: dict[Lease, bool] = {}
        self._last_revision = 0

    def track(self, lease: Lease, *, needs_effect: bool) -> None:
        """Check *lease* from now on. With *needs_effect*, only a transaction may acknowledge its job."""
        self._leases[lease] = needs_effect
        lease.on_done.append(self._check_outcome)

    def _check_outcome(self, lease: Lease) -> None:
        jobs, ending = self.world.checks.find(JobsCheck), lease.ending
        if jobs is None or ending is None or ending.action != "ack":
            return
        if jobs.acknowledged.get(ending.id) == ending.fence:
            if isinstance(lease.error, LeaseLost):
                raise self.violation(f"{lease} was acknowledged, but its worker was told: {lease.error}")
        elif lease.error is None:
            raise self.violation(f"a worker was told that it has acknowledged {lease}, but it has not")

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        jobs = self.world.checks.find(JobsCheck) if self._leases else None
        if jobs is None:
            return
        model = jobs.model_at(context.revision)
        for lease, needs_effect in list(self._leases.items()):
            id, fence = lease.delivery.id, lease.delivery.fence
            queue = model.queue(lease.ledger.name)
            if queue.is_leased(id, fence, context.cluster_time):
                continue
            del self._leases[lease]
            if needs_effect and jobs.acknowledged.get(id) == fence and id not in jobs.effects:
                raise self.violation(f"{lease} was acknowledged, although the transaction with its effect failed")
            # A worker cannot know that an operator has deleted its job.
            if id in queue.jobs and lease.is_held and not blames_clocks(self.world):
                raise self.violation(f"a worker believes that it holds {lease}, but the cluster has {queue.jobs[id]}")
