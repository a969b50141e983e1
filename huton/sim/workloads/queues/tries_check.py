"""Check which failures cost a job a try, and that suspects run apart."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Literal

from huton._runtime.backend.leases.job_ledger import Lease
from huton.core.statemachine import ApplyContext
from huton.sim.base_check import Check
from huton.sim.run_state import RunState
from huton.sim.workloads.queues.check import JobsCheck
from huton.sim.workloads.queues.model import LOST_WORKER

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


Cause = Literal["its own error", "its own crash", "a refusal", "another job's crash"]


class JobTriesCheck(Check):
    """A job's own failure uses a try. A refusal or another job's crash makes it dead only if it may run only once.

    The workload reports the true cause of each failure, which the cluster does not know.
    """

    name = "job-tries"
    source = "huton/_runtime/backend/leases/job_ledger.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._causes: dict[Lease, Cause] = {}
        self._last_revision = 0

    def _is_suspect(self, lease: Lease) -> bool:
        jobs, job = self.world.checks.find(JobsCheck), lease.delivery
        return jobs is not None and jobs.model_at(job.fence).queue(lease.ledger.name).jobs[job.id].reason in LOST_WORKER

    def check_neighbors(self, running: Iterable[Lease]) -> None:
        """Check that one process may run the jobs of the leases *running* at the same time."""
        leases = list(running)
        suspects = [lease for lease in leases if self._is_suspect(lease)]
        if len(suspects) > 1:
            raise self.violation(f"one process runs two suspects: {suspects[0]}, and {suspects[1]}")
        if suspects and len(leases) > 1 and suspects[0].delivery.attempt == suspects[0].delivery.tries:
            raise self.violation(f"the suspect {suspects[0]} has its last try beside other jobs")

    def blame(self, lease: Lease, cause: Cause) -> None:
        """Record why the try of *lease* fails, unless it has ended already."""
        if lease.is_held:
            self._causes[lease] = cause

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        if not self._causes or (jobs := self.world.checks.find(JobsCheck)) is None:
            return
        for lease, cause in list(self._causes.items()):
            taken = lease.delivery
            old, new = [
                jobs.model_at(revision).queue(lease.ledger.name).jobs.get(taken.id)
                for revision in (context.revision - 1, context.revision)
            ]
            if new is not None and new.fence == taken.fence:
                continue
            del self._causes[lease]
            if old is None or new is None or old.fence != taken.fence:
                continue
            earlier = jobs.model_at(taken.fence).queue(lease.ledger.name).jobs[taken.id].expired
            if not {each.fence for each in earlier} <= {each.fence for each in new.expired}:
                continue  # The try of an earlier delivery was refunded meanwhile, so ``taken.attempt`` is outdated.
            has_expired, is_used = old.is_due(context.cluster_time), new.attempts - bool(new.fence) == taken.attempt
            is_correct: dict[Cause, bool] = {
                # After an expiry, the worker's report came too late, and the cluster has assumed a crash.
                "its own error": is_used or has_expired,
                "a refusal": is_used == (taken.tries == 1) or has_expired,
                "its own crash": is_used or (taken.attempt == taken.tries > 1 and not self._is_suspect(lease)),
                "another job's crash": (new.state == "dead") == (taken.tries == 1),
            }
            if not is_correct[cause]:
                raise self.violation(f"attempt {taken.attempt} of {lease} failed because of {cause}, and left {new}")
