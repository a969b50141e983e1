"""Compare work queues with the reference model in ``huton.sim.workloads.queues.model``."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from huton.core.kv.commands import TransactionCommand, decode_command
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.expiry import next_sweep_time
from huton.core.kv.keyspace import scan
from huton.core.kv.queries import DeadJobsQuery, Query, QueuesQuery
from huton.core.kv.queues.commands import QueueCommand, QueueOperation, SettleJobs
from huton.core.kv.queues.reads import is_leased
from huton.core.kv.queues.state import IDLE_QUEUES_SINCE, QUEUE_NAMESPACE
from huton.core.kv.results import FailureResult, TakeResult, TransactionResult
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.storage.memory import MemoryState
from huton.errors import CommandFailed
from huton.sim.base_check import Check, decode_outcome
from huton.sim.reference_replay import ReferenceReplay
from huton.sim.run_state import SWEEPS, RunState
from huton.sim.workloads.queues.limits import LIMITED_QUEUE, LimitPromises
from huton.sim.workloads.queues.model import QueuesModel
from huton.sim.workloads.queues.stored import differences, stored_queues

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


EFFECTS_BUCKET: Final = b"effects"
"""The transaction that finishes a job adds 1 to the key in this bucket that is the job's id."""


class JobsCheck(Check):
    """Each command and query on a queue has the result and the effect that the model predicts.

    The model loses no job, and puts each slot once. The check also requires that a job has at most one valid lease,
    that its effect is written once, and that every job is finished or dead at the end of the run.
    For ``LIMITED_QUEUE``, it checks ``LimitPromises``, and the model only copies the state.

    Attributes:
        acknowledged: the fence with which each finished job was acknowledged, by the job's id.
        effects: the expected number of effects of each job, by its id. Only jobs with an effect are listed.
    """

    name = "jobs"
    source = "huton/sim/workloads/queues/model.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        initial_state = MemoryState(run_state.initial_state)
        self._replay = ReferenceReplay(run_state.initial_state)
        self._limits = LimitPromises(initial_state)
        self._last_revision = 0
        # The model after each revision that may have changed it. A node that has not joined yet is at revision 0.
        self._revisions, self._models = [0, 1], [QueuesModel(), stored_queues(initial_state)]
        self._results: dict[bytes, list[bytes]] = {}
        self._used_at: dict[bytes, int] = {}
        self._fences: dict[int, list[int]] = {}
        self.acknowledged: dict[int, int] = {}
        self.effects = _stored_effects(initial_state)

    def model_at(self, revision: int) -> QueuesModel:
        """Return the model as of *revision*. The caller must not change it."""
        return self._models[bisect_right(self._revisions, revision) - 1]

    # ------------------------------------------------------------------ commands

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        self._replay.add(context, command)
        if command not in SWEEPS and command not in self.run_state.queue_commands:
            return
        state, before = self._replay.newest_state(), self._models[-1]
        found, model = stored_queues(state), before.copy()
        is_limited = getattr(decoded := decode_command(command), "name", None) == LIMITED_QUEUE
        if is_limited or (command in SWEEPS and LIMITED_QUEUE in model.queues):
            succeeded = decode_outcome(result) and decoded
            for problem in self._limits.follow(succeeded, state, context.cluster_time, context.version):
                raise self.violation(f"after {decoded} at time {context.cluster_time}, {problem}")
            _copy_limited_queue(model, found)
        if command in SWEEPS:
            _follow_sweep(model, found, context.cluster_time, context.version)
            self._follow_deletions(model, found, context)
        else:
            self._results.setdefault(command, []).append(result)
            self.check_count(command)
            model = (
                model if is_limited else self._execute(model, context, command, decode_outcome(result), state) or before
            )
        self._revisions.append(context.revision)
        self._models.append(model)
        for name, queue in before.queues.items():
            if queue.jobs and context.version >= IDLE_QUEUES_SINCE:
                self._used_at[name] = context.cluster_time
            if (after := model.queue(name)).finished > queue.finished:
                self.acknowledged |= {id: job.last_fence for id, job in queue.jobs.items() if id not in after.jobs}
        for difference in differences(found, model):
            raise self.violation(f"after {command!r} at time {context.cluster_time}, {difference}")
        if (effects := _stored_effects(state)) != self.effects:
            wrong = [id for id in (*effects, *self.effects) if effects.get(id) != self.effects.get(id)]
            raise self.violation(
                f"after {command!r}, the effect of job {wrong[0]} has happened {effects.get(wrong[0], 0)} times, but "
                f"expected {self.effects.get(wrong[0], 0)}"
            )
        self._check_wakeups(before, model, context, state)

    def _follow_deletions(self, model: QueuesModel, found: QueuesModel, context: ApplyContext) -> None:
        """A sweep may delete idle queues while there are too many. Delete those that it has deleted in *found*."""
        limits = self.world.options.limits
        if context.version < IDLE_QUEUES_SINCE or not 0 < limits.queues_kept <= len(found.queues):
            return
        idle_since = context.cluster_time - limits.queue_idle
        for name, queue in list(model.queues.items()):
            if name not in found.queues and not queue.jobs and self._used_at.get(name, idle_since) <= idle_since:
                del model.queues[name]

    def _execute(
        self, model: QueuesModel, context: ApplyContext, command: bytes, outcome: object, state: StateReader
    ) -> QueuesModel | None:
        """Apply *command* to *model*, and compare the results. Return *model*, or None if the command fails."""
        decoded = decode_command(command)
        expected: object = None
        try:
            if isinstance(decoded, TransactionCommand):
                expected = self._transact(model, context, decoded, outcome)
            elif isinstance(decoded, QueueCommand) and context.version >= decoded.since:
                expected = model.execute(decoded, context, self.world.options.limits)
        except CommandFailed:
            pass
        if isinstance(outcome, TakeResult):
            assert isinstance(decoded, QueueCommand)
            self._check_leases(decoded.name, outcome, state)
        if outcome != expected:
            raise self.violation(
                f"{command!r} returns {outcome or 'an error'} at time {context.cluster_time}, but the model returns "
                f"{expected or 'an error'}"
            )
        return None if expected is None else model

    def _transact(
        self, model: QueuesModel, context: ApplyContext, command: TransactionCommand, outcome: object
    ) -> TransactionResult | None:
        """Return the expected result of *command*. The parts that concern only buckets are taken from *outcome*."""
        parts = (*command.conditions, *command.then, *command.otherwise)
        if context.version < max([getattr(part, "since", 1) for part in parts]):
            return None
        now, actual = context.cluster_time, outcome if isinstance(outcome, TransactionResult) else None
        holds = [
            model.holds(condition, now) if isinstance(condition, LeaseHeld) else not actual or actual.unmet != position
            for position, condition in enumerate(command.conditions)
        ]
        results: list[Any] = []
        for position, part in enumerate(command.then if all(holds) else command.otherwise):
            result: Any = actual.results[position] if actual and position < len(actual.results) else None
            if isinstance(part, QueueOperation):
                try:
                    result = model.execute(part, context, self.world.options.limits)
                except CommandFailed as error:
                    if not command.continue_on_error:
                        raise
                    result = FailureResult(error.code, getattr(result, "message", ""))
            results.append(result)
        for part, result in zip(command.then if all(holds) else (), results, strict=False):
            if isinstance(part, SettleJobs):
                for settlement, settled in zip(part.settlements, result.settled, strict=True):
                    if not settled:
                        raise self.violation(f"{command!r} writes the effect of a job that it does not acknowledge")
                    self.effects[settlement.id] = 1
        return TransactionResult(None if all(holds) else holds.index(False), context.revision, now, tuple(results))

    def _check_leases(self, name: bytes, taken: TakeResult, state: StateReader) -> None:
        """Check that only the newest delivery of each job in *taken* has a valid lease."""
        for delivery in taken.jobs:
            fences = self._fences.setdefault(delivery.id, [])
            fences.append(delivery.fence)
            valid = [fence for fence in fences if is_leased(state, name, delivery.id, fence)]
            if valid != [delivery.fence]:
                raise self.violation(f"job {delivery.id} has the valid leases {valid}, of the deliveries {fences}")

    def _check_wakeups(self, old: QueuesModel, new: QueuesModel, context: ApplyContext, state: StateReader) -> None:
        """Check that consumers are woken for the jobs that became ready, and that a sweep follows for the others."""
        changes, woken = context.changes, []
        for change in map(changes.get, reversed(range(len(changes)))):
            if change.revision != context.revision:
                break
            woken.append((change.namespace, change.key))
        sweep_at = next_sweep_time(state)
        for name, queue in new.queues.items():
            was_ready = [job.id for job in old.queue(name).in_state("ready")]
            for job in queue.jobs.values():
                if job.state == "ready" and job.id not in was_ready and (QUEUE_NAMESPACE, name) not in woken:
                    raise self.violation(f"job {job.id} of {name!r} became ready, but no consumer is woken")
                if job.due_at is not None and (sweep_at is None or sweep_at > max(job.due_at, context.cluster_time)):
                    raise self.violation(f"{job} is due before the next sweep, which is at time {sweep_at}")

    # ------------------------------------------------------------------ what clients observe

    def check_count(self, command: bytes) -> None:
        """Check that *command* was not applied more often than clients have submitted it."""
        applied, submitted = len(self._results.get(command, ())), self.run_state.queue_commands[command]
        if applied > submitted:
            raise self.violation(f"{command!r} was applied {applied} times, but expected at most {submitted}")

    def applied_count(self, command: bytes) -> int:
        """Return how often *command* has been applied."""
        return len(self._results.get(command, ()))

    def check_reply(self, command: bytes, reply: bytes, earlier: int) -> None:
        """Check a client's *reply*. When the client submitted *command*, it had been applied *earlier* times."""
        if (command, reply) in [(each, result) for _, each, result in self.run_state.predictions]:
            return  # ``LongCommandsCheck`` compares it once the command has been applied.
        if reply not in self._results.get(command, [])[earlier:]:
            raise self.violation(f"a client got {decode_outcome(reply)} for {command!r}, which no member returned")

    def check_query(self, query: Query[Any], result: Any, revision: int, now: int) -> None:
        """Check the *result* of *query*, which read the state as of *revision* at the time *now*."""
        expected: Any = self.model_at(revision).evaluate(query, now)
        if isinstance(query, QueuesQuery) and (limited := dict(result[0]).get(LIMITED_QUEUE)):
            expected = [(name, limited if name == LIMITED_QUEUE else counts) for name, counts in expected]
        if isinstance(query, QueuesQuery | DeadJobsQuery):
            limits = self.world.options.limits
            may_end_early = limits.queues_page_work if isinstance(query, QueuesQuery) else limits.dead_page_bytes
            size = min(query.limit, max(1, len(result[0]))) if may_end_early else query.limit
            expected = (expected[:size], len(expected) > size)
        if result != expected:
            raise self.violation(f"{query!r} returns {result} at revision {revision}, but the model has {expected}")

    # ------------------------------------------------------------------ members

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            if (replica := member.replica) is not None:
                for difference in differences(stored_queues(replica.state), self.model_at(replica.revision)):
                    raise self.violation(f"on {member.name} at revision {replica.revision}, {difference}")

    def pending_work(self) -> str:
        for name, queue in self._models[-1].queues.items():
            for job in queue.jobs.values():
                if job.state != "dead" and name != LIMITED_QUEUE:
                    return f"job {job.id} of {name!r} is still {job.state}"
        return ""


def _copy_limited_queue(model: QueuesModel, found: QueuesModel) -> None:
    model.last_id = max(model.last_id, found.last_id)
    model.queues.pop(LIMITED_QUEUE, None)
    if LIMITED_QUEUE in found.queues:
        model.queues[LIMITED_QUEUE] = found.queues[LIMITED_QUEUE]


def _follow_sweep(model: QueuesModel, found: QueuesModel, now: int, version: int) -> None:
    """A sweep may move any of the due jobs. Move those that it has moved in *found*."""
    for name, queue in model.queues.items():
        for job in list(queue.jobs.values()):
            if job.is_due(now) and found.queue(name).jobs.get(job.id) != job:
                queue.end_wait(job, now, version)


def _stored_effects(state: StateReader) -> dict[int, int]:
    return {int(entry.key): int(entry.value) for entry in scan(state, EFFECTS_BUCKET)}
