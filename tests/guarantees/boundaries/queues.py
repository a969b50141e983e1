"""Commands and queries on work queues, aimed at the stored jobs and their past deliveries."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Any, ClassVar, Final

from huton.core.kv import queries
from huton.core.kv.commands import TransactionCommand, decode_result, encode_command
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.leases import may_have_leases
from huton.core.kv.queues import commands
from huton.core.kv.queues.commands import JobSettings, PutJobs, SettleJobs, Settlement
from huton.core.kv.renewals import RenewalForecast
from huton.errors import CommandFailed
from huton.sim.option_types import MS
from huton.sim.workloads.queues.model import LOST_WORKER, JobModel, QueuesModel
from huton.sim.workloads.queues.stored import differences, stored_queues
from tests.guarantees.boundaries.backups import restore
from tests.guarantees.boundaries.base import Trial

NAMES: Final = (*[b"mail"] * 6, b"mail/bulk", b"video")


class QueueTrial(Trial):
    """Compares each result, the stored jobs and restored backups with ``QueuesModel``."""

    steps = 150
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {
        "take_bytes": (10, 20, 1_000),
        "take_due_jobs": (1, 64),
        "inline_job_bytes": (5, 10),
        "dead_page_bytes": (10, 1_000),
        "queues_page_work": (1, 1_000_000),
        "queue_idle": (20 * MS,),
        "queues_kept": (1, 2),
    }

    def start(self) -> None:
        self._model = QueuesModel()
        self._used_at: dict[bytes, int] = {}
        self._keys, self._tries = self.pick((b"", b"ada"), (b"ada",)), self.pick((1, 2), (2,), (1, 2, 3, 4))
        self._lease_ns = self.pick(1, 10 * MS)
        self._actions = self.pick(("release",), ("ack", "renew", "retry", "retry", "fail", "release"))

    def _jobs(self) -> list[JobModel]:
        return [job for queue in self._model.queues.values() for job in queue.jobs.values()]

    def deadlines(self) -> Iterable[int]:
        return [job.due_at or 0 for job in self._jobs()]

    def step(self) -> None:
        self.pass_time()
        self.state.cluster_time += self._lease_ns == 1 and self.below(2)
        if any(job.is_due(self.now) for job in self._jobs()):
            self.require(self.is_sweep_due(), "a job is due, but no sweep is")
        name = self.pick(*NAMES)
        self._read(name)
        if self.below(15) == 0:
            for difference in differences(stored_queues(restore(self.state)), self._model.restored(self.now)):
                self.require(False, f"after a restore, {difference}")
        if self._model.queue(name).jobs:
            self._used_at[name] = self.now
        if (command := self._command(name)).since <= self.version:
            self._execute(command)

    def _execute(self, command: commands.QueueCommand) -> None:
        forecast = RenewalForecast(self.state).predict(encode_command(command), self.now, will_run=True)
        outcome = self.apply(command)
        self.require(not isinstance(outcome, CommandFailed), "the command fails")
        self.expect("the result", outcome, self._model.execute(command, self.context, self.limits))
        is_ready = self._model.queue(command.name).in_state("ready")
        adds_none = isinstance(command, commands.DeleteJobs) or (isinstance(command, PutJobs) and command.delay)
        self.require(not self.changes() or (is_ready and not adds_none), "consumers are woken without a new job")
        actions = [each.action for each in command.settlements] if isinstance(command, SettleJobs) else []
        renews = set(actions) == {"renew"} and all(outcome.settled)
        self.expect("the forecast", forecast and decode_result(forecast), outcome if renews else None)
        self._compare()

    def _compare(self) -> None:
        for difference in differences(stored_queues(self.state), self._model):
            self.require(False, difference)
        self.expect("whether a job is leased", may_have_leases(self.state), any(job.fence for job in self._jobs()))

    def sweep(self) -> None:
        super().sweep()
        found, limits = stored_queues(self.state), self.limits
        for name, queue in list(self._model.queues.items()):
            for job in list(queue.jobs.values()):
                if job.is_due(self.now) and (limits.sweep_keys > 100 or found.queue(name).jobs.get(job.id) != job):
                    queue.end_wait(job, self.now, self.version)
            is_idle = not queue.jobs and self._used_at.get(name, 0) + limits.queue_idle <= self.now
            if is_idle and name not in found.queues and len(found.queues) >= limits.queues_kept and self.version > 9:
                del self._model.queues[name]
        self._compare()

    def finish(self) -> None:
        super().finish()
        self.expect("the list of due jobs", [job for job in self._jobs() if job.is_due(self.now)], [])
        for name in dict.fromkeys(NAMES):
            self._execute(PutJobs(name, (b"",)))
            self._execute(commands.DeleteJobs(name, tuple(self._model.queue(name).jobs)))
            self._used_at[name] = self.now
            self.state.cluster_time += self.limits.queue_idle // self.pick(1, 2)
            super().finish()
        self.state.cluster_time += self.limits.queue_idle
        super().finish()
        self.expect(
            "the number of idle queues", len(self._model.queues), self.limits.queues_kept if self.version > 9 else 3
        )

    def _id(self, name: bytes) -> int:
        return self.pick(0, *self._model.queue(name).jobs)

    def _delivery(self, name: bytes) -> tuple[int, int]:
        """Return the id of a job, and usually the fence of its lease or of an expired one."""
        jobs = self._model.queue(name).jobs.values()
        expired = [(job.id, each.fence) for job in jobs for each in job.expired]
        current = [(job.id, job.fence) for job in jobs if job.fence]
        return self.pick((self._id(name), self.below(2)), *expired, *current)

    def _settlement(self, name: bytes) -> Settlement:
        action: Any = self.pick(*self._actions, "renew", "retry")
        reason = self.pick("error", "error", LOST_WORKER[1]) if action in ("retry", "fail") else ""
        return Settlement(*self._delivery(name), action, reason, self.pick(None, None, 0, 10 * MS))

    def _command(self, name: bytes) -> commands.QueueCommand:
        pick, kind = self.pick, self.below(10)
        if kind < 3 and len(self._model.queue(name).jobs) < 7:
            key = pick(*self._keys)
            values = tuple([b"v" * pick(0, 5, 10, 11) for _ in range(1 if key else pick(1, 2, 4))])
            settings = JobSettings(pick(1, 2) * self._lease_ns, pick(*self._tries), pick(0, 10) * MS, pick(10, 30) * MS)
            options = pick(0, 0, 10, 30) * MS, pick(0, 0, 1, -1), key, pick(b"", b"", b"", b"daily"), self.below(4)
            return PutJobs(name, values, settings, *options)
        settlements = tuple([self._settlement(name) for _ in range(pick(0, 1, 1, 1, 2))])
        if kind < 5:
            take = name, pick(1, 2, 5), pick((), (), settlements)
            return pick(commands.TakeJobs(*take), commands.TakeJobsApart(*take, self.below(3)))
        if kind < 8:
            return SettleJobs(name, settlements)
        ids, page = (self._id(name), self._id(name)), (pick(0, self._id(name)), pick(1, 2))
        return pick(
            *(commands.ReviveJobs(name, ids), commands.DeleteJobs(name, ids)),
            *(commands.ReviveDeadJobs(name, *page), commands.DeleteDeadJobs(name, *page)),
            commands.CreateMark(name, pick(b"", b"daily"), self.below(4)),
            pick(commands.DeleteMark(name, b"daily"), commands.PurgeQueue(name)),
        )

    def _read(self, name: bytes) -> None:
        pick, model, limits = self.pick, self._model, self.limits
        held = LeaseHeld(name, *self._delivery(name))
        self.expect(held, self.apply(TransactionCommand((held,), ())).unmet is None, model.holds(held, self.now))
        query: Any
        for query in queries.QueueCountsQuery(name), queries.JobQuery(name, self._id(name)), queries.ReadyAtQuery(name):
            self.expect(query, self.query(query), model.evaluate(query, self.now))
        prefixes = pick(None, (), (b"video", b"mail/"), (b"mail", b"mail/"))
        query, may_end_early = pick(
            (queries.QueuesQuery(pick(b"", name, b"n"), pick(1, 2, 3), prefixes), limits.queues_page_work == 1),
            (queries.DeadJobsQuery(name, pick(0, self._id(name)), pick(1, 2, 3)), limits.dead_page_bytes == 10),
        )
        page = self.query(query)
        items: Any = model.evaluate(query, self.now)
        size = query.limit
        if may_end_early and isinstance(query, queries.QueuesQuery):
            size = 1
        elif may_end_early:
            size = min(
                size,
                1
                + bisect_left(
                    [*accumulate([len(job.value) + len(job.reason) for job in items])], limits.dead_page_bytes
                ),
            )
        self.expect(query, page, (items[:size], len(items) > size))
