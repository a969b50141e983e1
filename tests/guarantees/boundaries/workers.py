"""The ledgers of one process, with a driver that delays, loses and refuses their commands, and blocks their timers.

The trial keeps its own record of each delivery, from the commands and replies that pass through it.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import attrs

from huton._runtime.backend.leases.job_ledger import Batch, Isolation, Lease, Ledger
from huton.core.kv.queues.commands import (
    DeleteJobs,
    JobSettings,
    PutJobs,
    SettleJobs,
    Settlement,
    TakeJobs,
    TakeJobsApart,
)
from huton.core.kv.queues.fields import ALONE, APART, TOGETHER
from huton.core.kv.queues.reads import ready_at
from huton.errors import InvalidRequest, LeaseLost, NoLeader, OutcomeUnknown
from huton.sim.option_types import MS, SECOND
from huton.sim.workloads.queues.model import LOST_WORKER
from tests.guarantees.boundaries.base import Trial

ISOLATED_NS: Final = 300 * SECOND
POLL_NS: Final = 500 * MS
TIMERS_MAX: Final = 20
GRACE_NS: Final = 5 * SECOND


@attrs.define(eq=False)
class _Caller:
    is_slot: bool
    outcome: Lease | Exception | None = None

    def deliver(self, outcome: Lease | Exception) -> None:
        self.outcome = outcome


@attrs.define(eq=False)
class _Job:
    """One delivery.

    Attributes:
        level: its isolation level, or None if no slot has got it.
        confirmed_at, resent_at: when the last successful take or renewal, and the last overdue renewal, were sent.
        blocked_ns: how long the timer has been overdue since the last confirmation.
        ending: what the cluster must be told. It *is_settled* once a reply has arrived.
        has_timed_out: whether a timer has found the lease expired, without a long command as the reason.
    """

    lease: Lease
    level: int | None
    started_at: int
    confirmed_at: int
    resent_at: int = 0
    blocked_ns: int = 0
    ending: Settlement | None = None
    is_running: bool = True
    is_committing: bool = False
    is_refused: bool = False
    is_lost: bool = False
    is_settled: bool = False
    in_doubt: bool = False
    has_timed_out: bool = False

    def time_at(self, part: int, whole: int) -> int:
        return self.confirmed_at + self.lease.delivery.lease * part // whole

    @property
    def ends_at(self) -> int:
        return self.time_at(99, 100)


@attrs.define(eq=False)
class _Consumer:
    """One ledger and its driver.

    Attributes:
        batch, result: the command in flight, and its result once it is applied.
        offer: the isolation level that it offers, if it takes jobs for slots.
        waiting: the level of the suspect that the last take has left.
        futile: until when a take must offer more than which level.
        releases: how often in a row each job was released.
    """

    ledger: Ledger
    callers: list[_Caller] = attrs.Factory(list)
    jobs: dict[Lease, _Job] = attrs.Factory(dict)
    batch: Batch | None = None
    result: Any = None
    offer: int | None = None
    waiting: int = TOGETHER
    futile: tuple[int, int] | None = None
    has_turn: bool = False
    served_slots: bool = False
    was_late: bool = False
    releases: dict[int, int] = attrs.Factory(dict)
    postponed_at: int | None = None

    def waiters(self, is_slot: bool) -> list[_Caller]:
        return [caller for caller in self.callers if caller.is_slot == is_slot]


class WorkerTrial(Trial):
    """Checks when leases are renewed and lost, what their holders are told, and which jobs may run together."""

    has_drills = False
    steps = 400

    def start(self) -> None:
        self._isolation, self._delayed_at = Isolation(), -GRACE_NS
        ledgers = [Ledger(name, lambda: self.now, lambda: None, self._isolation) for name in (b"mail", b"video")]
        self._consumers = [*map(_Consumer, ledgers)]
        for ledger in ledgers:
            ledger.version, ledger.was_delayed_since = self.version, lambda time: time <= self._delayed_at
        # Each trial omits some actions, so that the others meet more often.
        rare = (self._block, self._fail, self._delete, self._crash_elsewhere, self._commit, self._delay, self._leave)
        self._actions = [self._put, self._ask, self._ask, self._end, *[self._transfer] * self.pick(4, 10)]
        self._actions += [self._wait] * self.pick(1, 4) + [each for each in (*rare, *rare[3:5]) if self.below(2)]
        self._endings = self.pick(("release",), ("postpone", "ack"), ("ack", "retry", "release", "postpone"))

    def deadlines(self) -> Iterable[int]:
        jobs = [job for consumer in self._consumers for job in consumer.jobs.values()]
        times = [job.time_at(part, 300) for job in jobs for part in (50, 100, 150, 297)]
        times += [each.batch.sent_at + 197 * MS for each in self._consumers if each.batch]
        times += [each.futile[0] for each in self._consumers if each.futile]
        return [*times, *[job.started_at + ISOLATED_NS for job in jobs], self.now + SECOND]

    def step(self) -> None:
        action = self.pick(*self._actions)
        action(self.pick(self._consumers[0], *self._consumers))
        if action != self._block:
            self._run_timers()
        for consumer in self._consumers:
            for lease, job in list(consumer.jobs.items()):
                self.expect("is_held", lease.is_held, job.ending is None and self.now < job.ends_at)
                self.expect("is_unclear", lease.is_unclear, job.is_committing or job.in_doubt)
                self.expect("the ending", lease.ending, job.ending)
                if job.is_settled and not job.is_running:
                    del consumer.jobs[lease]
            if consumer.batch is None:
                is_busy = consumer.callers or not all(job.is_settled for job in consumer.jobs.values())
                self.expect("is_idle", consumer.ledger.is_idle, not is_busy)

    # ------------------------------------------------------------------ other clients

    def _put(self, consumer: _Consumer) -> None:
        if ready_at(self.state, consumer.ledger.name) != 0:
            settings = JobSettings(self.pick(60, 300) * MS, self.pick(1, 2, 5), 0, 0)
            self.apply(PutJobs(consumer.ledger.name, (b"",) * self.pick(1, 3), settings))

    def _delete(self, consumer: _Consumer) -> None:
        self.apply(DeleteJobs(consumer.ledger.name, (self.pick(0, *[each.delivery.id for each in consumer.jobs]),)))

    def _crash_elsewhere(self, consumer: _Consumer) -> None:
        for job in self.apply(TakeJobs(consumer.ledger.name, 2)).jobs:
            self.apply(SettleJobs(consumer.ledger.name, (Settlement(job.id, job.fence, "retry", LOST_WORKER[1], 0),)))

    def _delay(self, consumer: _Consumer) -> None:
        self._delayed_at = self.now

    # ------------------------------------------------------------------ callers

    def _ask(self, consumer: _Consumer) -> None:
        if len(consumer.callers) < 3 and len(consumer.jobs) < 3:
            consumer.callers.append(caller := _Caller(self.below(4) > 0))
            consumer.ledger.add_receiver(caller, is_slot=caller.is_slot)

    def _leave(self, consumer: _Consumer) -> None:
        if consumer.callers:
            consumer.ledger.remove_receiver(consumer.callers.pop())

    def _running_job(self, consumer: _Consumer) -> _Job | None:
        jobs = [job for job in consumer.jobs.values() if job.is_running]
        return self.pick(*jobs) if jobs else None

    def _end(self, consumer: _Consumer) -> None:
        if (job := self._running_job(consumer)) is None or job.is_committing:
            return
        action: Any = self.pick(*self._endings)
        lease, delivery = job.lease, job.lease.delivery
        ending = Settlement(delivery.id, delivery.fence, action)
        if action == "postpone":
            ending, waited = lease.postponement("refused"), self.now - (consumer.postponed_at or self.now)
            delay = sorted([SECOND, waited // 4, 60 * SECOND])[1] if self.version > 9 and delivery.tries > 1 else None
            self.expect("a postponement", (ending.action, ending.delay), ("release" if delay else "retry", delay))
        if job.ending is None and self.now < job.ends_at:
            job.ending = self._with_backoff(consumer, ending)
        lease.end(ending)
        self.expect("whether the error reports a loss", "was lost" in str(lease.lost_error()), job.is_lost)
        job.is_running = False
        self._isolation.stop(lease)

    def _with_backoff(self, consumer: _Consumer, ending: Settlement) -> Settlement:
        if ending.action != "release":
            consumer.releases[ending.id] = 0
        elif ending.delay is None:
            count = consumer.releases[ending.id] = consumer.releases.get(ending.id, 0) + 1
            if count >= 4 and self.version > 9:
                return Settlement(ending.id, ending.fence, "release", "", min(2 ** (count - 4), 60) * SECOND)
        return ending

    def _commit(self, consumer: _Consumer) -> None:
        """Begin or end a transaction that finishes a job."""
        if (job := self._running_job(consumer)) is None:
            return
        lease = job.lease
        if not job.is_committing:
            with suppress(LeaseLost):
                lease.begin_commit()
                job.is_committing = True
            return
        job.is_committing, ack = False, Settlement(lease.delivery.id, lease.delivery.fence)
        if self.below(3) == 0 and self.apply(SettleJobs(consumer.ledger.name, (ack,))).settled[0]:
            job.ending, job.is_settled, consumer.postponed_at = ack, True, None
        elif self.below(3) == 0:
            job.in_doubt = lease.in_doubt = True
        is_unknown = lease.is_renewing and job.confirmed_at <= self._delayed_at
        self.expect(
            "needs_confirmation",
            lease.needs_confirmation,
            is_unknown and not job.is_refused and not job.in_doubt and not job.has_timed_out,
        )
        lease.end_commit(committed=job.is_settled)
        self.require(job.ending or self.now < job.ends_at, "a lease that expired during a commit is not reported")

    def _on_loss(self, consumer: _Consumer, job: _Job) -> None:
        lease, has_expired = job.lease, self.now >= job.ends_at
        self.require(has_expired or job.is_refused, "a valid lease is reported as lost")
        self.require(job.ending is None and not job.is_committing, "a loss is reported during or after the ending")
        job.is_lost, job.ending = True, Settlement(lease.delivery.id, lease.delivery.fence, "release")
        if not has_expired:
            job.ending = self._with_backoff(consumer, job.ending)
        elif 6 * job.blocked_ns > lease.delivery.lease or not lease.is_renewing:
            blamed = Settlement(job.ending.id, job.ending.fence, "retry", LOST_WORKER[1], 0)
            job.ending = self._with_backoff(consumer, blamed)

    def _on_done(self, consumer: _Consumer, job: _Job) -> None:
        if not job.is_settled:
            self.require(self.now >= job.ends_at, "a ledger gives up on an ending before the lease has expired")
            self.require(job.is_lost or self.now - self._delayed_at > GRACE_NS, "a ledger ignores a long command")
            self.expect("the error of an unconfirmed ending", type(job.lease.error), OutcomeUnknown)
        if job.ending is not None and job.ending.action == "ack":
            consumer.postponed_at = None

    # ------------------------------------------------------------------ time

    def _wait(self, consumer: _Consumer) -> None:
        target = self.next_time()
        for _ in range(TIMERS_MAX):
            self._run_timers()
            self.state.cluster_time = min(target, *[each.ledger.deadline for each in self._consumers])
            if self.now == target:
                break

    def _block(self, consumer: _Consumer) -> None:
        target = self.pick(self.next_time(), self.now + self.pick(20, 60, 300) * MS)
        for each in self._consumers:
            for job in each.jobs.values():
                job.blocked_ns += len(range(max(self.now, each.ledger.deadline), target))
        self.state.cluster_time = target

    def _run_timers(self) -> None:
        now = self.now
        for consumer in self._consumers:
            if consumer.ledger.deadline <= now:
                self._on_timer(consumer)
            deadline = consumer.ledger.deadline
            self.require(now < deadline, "a timer is due again at once")
            self.require(not consumer.futile or deadline <= consumer.futile[0], "no timer repeats a futile take")
            for lease, job in consumer.jobs.items():
                if job.ending is None and not job.is_committing:
                    self.require(not job.is_refused, "a holder is not told of a refused renewal")
                    due_at = job.ends_at if lease.is_renewing else job.time_at(1, 3)
                    self.require(deadline <= due_at, "the timer misses a renewal or an expiry")
                elif job.ending is not None and not (lease.is_done or job.is_lost):
                    self.require(
                        now < max(job.ends_at, self._delayed_at + 2 * GRACE_NS + 1), "an ending has no outcome"
                    )

    def _on_timer(self, consumer: _Consumer) -> None:
        ledger, now = consumer.ledger, self.now
        resting = [job for lease, job in consumer.jobs.items() if not lease.is_renewing]
        ledger.on_timer()
        for job in resting:
            is_due = job.ending is None and job.time_at(1, 6) <= now < job.ends_at
            self.expect("whether a renewal begins", job.lease.is_renewing, is_due)
        if consumer.futile and consumer.futile[0] <= now:
            consumer.futile = None
        for lease, job in consumer.jobs.items():
            job.has_timed_out |= now >= job.ends_at and now - self._delayed_at > GRACE_NS
            if lease.is_renewing and lease.is_held:
                self.require(ledger.deadline <= now + 10 * MS, "no timer measures the blocking during a renewal")
        if self._delay in self._actions:
            self._renew_overdue(consumer)

    def _renew_overdue(self, consumer: _Consumer) -> None:
        in_flight, expected = consumer.batch.leases if consumer.batch else [], []
        batches = consumer.ledger.overdue_renewals()
        for lease, job in consumer.jobs.items():
            is_sent = lease in in_flight and consumer.batch and job.ending in consumer.batch.command.settlements
            if lease.is_done or job.is_lost or job.in_doubt or is_sent or not (job.ending or lease.is_renewing):
                continue
            if self.now > job.time_at(1, 2) and 6 * (self.now - job.resent_at) > lease.delivery.lease:
                job.resent_at = self.now
                expected.append(job)
        found = [consumer.jobs[lease] for batch in batches for lease in batch.leases]
        self.expect("the list of overdue renewals", found, sorted(expected, key=lambda job: job.is_committing))
        for batch in batches if self.below(2) else ():
            result = self.apply(batch.command)
            for lease, is_renewed in zip(batch.leases, result.settled, strict=True):
                if is_renewed and self.now < (job := consumer.jobs[lease]).ends_at:
                    job.confirmed_at, job.blocked_ns = self.now, 0
            consumer.ledger.on_renewed(batch, result)

    # ------------------------------------------------------------------ commands

    def _transfer(self, consumer: _Consumer) -> None:
        """Move the consumer's command one stage further."""
        if (batch := consumer.batch) is None:
            self._send(consumer)
        elif consumer.result is None and self.below(2):
            consumer.result = self.apply(batch.command)
        else:
            self._reply(consumer, batch, consumer.result or self.apply(batch.command))
            consumer.batch = consumer.result = consumer.offer = None

    def _allowed_offer(self, consumer: _Consumer) -> int | None:
        """Return the highest isolation level that the slots of *consumer* may ask for now, if any."""
        [other] = [each for each in self._consumers if each is not consumer]
        jobs = [job for job in consumer.jobs.values() if job.is_running]
        jobs += [job for job in other.jobs.values() if job.is_running or not job.lease.is_done]
        levels = [job.level for job in jobs if self.now < job.started_at + ISOLATED_NS] + [other.offer]
        if other.waiting and other.waiters(True) and max(self._consumers, key=lambda each: each.waiting) is other:
            levels.append(other.waiting)
        if ALONE in levels or not consumer.waiters(True):
            return None
        offer = TOGETHER if APART in levels else APART if TOGETHER in levels else max(APART, consumer.waiting)
        return offer if consumer.futile is None or offer > consumer.futile[1] else None

    def _send(self, consumer: _Consumer) -> None:
        ledger, offer = consumer.ledger, self._allowed_offer(consumer)
        wants_jobs = offer is not None or bool(consumer.waiters(False))
        self.expect("needs_turn", ledger.needs_turn, wants_jobs and not consumer.has_turn)
        if ledger.needs_turn and (ready_at(self.state, ledger.name) or 0) <= self.now:
            consumer.has_turn = True
            ledger.give_turn()
        consumer.batch = batch = ledger.next_batch()
        sent = dict(zip(batch.leases, batch.command.settlements, strict=True)) if batch else {}
        self.require(all(lease in consumer.jobs for lease in sent), "a command names a delivery that has ended")
        for lease, job in consumer.jobs.items():
            if job.ending is not None:
                self.expect("the sent ending", sent.get(lease), None if job.is_settled else job.ending)
            elif self.now < job.ends_at and not job.is_refused:
                self.expect("whether a renewal is sent", lease in sent, lease.is_renewing)
        self.expect("whether a command is sent", bool(batch), bool(sent) or (wants_jobs and consumer.has_turn))
        if batch is not None:
            consumer.offer = None if consumer.served_slots and consumer.waiters(False) else offer
            consumer.served_slots = consumer.offer is not None
            found = getattr(batch.command, "count", 0), getattr(batch.command, "offer", None)
            expected = len(consumer.waiters(consumer.served_slots)), consumer.offer if self.version > 9 else None
            self.expect("the take's count and offer", found, expected)

    def _reply(self, consumer: _Consumer, batch: Batch, result: Any) -> None:
        errors: dict[Lease, type] = {}
        for lease, settlement, is_settled in zip(batch.leases, batch.command.settlements, result.settled, strict=True):
            if (job := consumer.jobs.get(lease)) is None:
                continue
            if settlement.action != "renew":
                job.is_settled = True
                if not lease.is_done:
                    errors[lease] = type(None) if is_settled else OutcomeUnknown if job.in_doubt else LeaseLost
            elif not is_settled:
                job.is_refused = True
            elif job.ending is None and self.now < job.ends_at:
                job.confirmed_at, job.blocked_ns = max(job.confirmed_at, batch.sent_at), 0
        consumer.ledger.on_reply(batch, result)
        for lease, settlement in zip(batch.leases, batch.command.settlements, strict=True):
            if settlement.action == "ack" and lease in errors:
                consumer.postponed_at = None
            elif settlement.delay and not lease.repeated_releases:
                consumer.postponed_at = consumer.postponed_at or batch.sent_at
        self.expect("the list of errors", [type(lease.error) for lease in errors], list(errors.values()))
        if isinstance(batch.command, TakeJobs):
            consumer.has_turn = bool(result.ready)
            consumer.waiting = getattr(result, "waiting", consumer.waiting * consumer.has_turn)
            self._receive_jobs(consumer, batch, result)
        if isinstance(batch.command, TakeJobsApart):
            consumer.futile = None if result.jobs or not result.waiting else (self.now + POLL_NS, batch.command.offer)

    def _receive_jobs(self, consumer: _Consumer, batch: Batch, result: Any) -> None:
        must_accept, consumer.was_late = consumer.was_late and self._delayed_at < batch.sent_at, False
        for delivery, level in zip(result.jobs, getattr(result, "levels", [TOGETHER] * len(result.jobs)), strict=True):
            job = self._track(consumer, consumer.ledger.by_token[delivery.id, delivery.fence], batch.sent_at)
            callers = consumer.waiters(consumer.served_slots)
            is_late = self.now > job.time_at(197, 300) and not must_accept
            consumer.was_late |= is_late
            if is_late or not callers:
                job.ending, job.is_running = Settlement(delivery.id, delivery.fence, "release"), False
                job.is_lost = self.now >= job.ends_at
            else:
                self.require(callers[0].outcome is job.lease, "the first caller does not get the first job")
                consumer.callers.remove(callers[0])
                job.level, job.lease.owner = level if consumer.served_slots else None, lambda: self
                job.lease.watch(partial(self._on_loss, consumer, job))

    def _track(self, consumer: _Consumer, lease: Lease, sent_at: int) -> _Job:
        job = consumer.jobs[lease] = _Job(lease, None, self.now, sent_at)
        lease.on_done.append(lambda _: self._on_done(consumer, job))
        return job

    def _fail(self, consumer: _Consumer) -> None:
        if (batch := consumer.batch) is None:
            return
        error = OutcomeUnknown("") if consumer.result else self.pick(NoLeader(""), InvalidRequest("refused"))
        is_final = isinstance(error, InvalidRequest)
        for lease, settlement in zip(batch.leases, batch.command.settlements, strict=True):
            if (job := consumer.jobs.get(lease)) and settlement.action == "renew":
                job.is_refused |= is_final
            elif job:
                job.is_settled, job.in_doubt = is_final, job.in_doubt or bool(consumer.result)
        consumer.ledger.on_error(batch, error)
        consumer.batch = consumer.result = consumer.offer = None
        told = error if is_final and isinstance(batch.command, TakeJobs) else None
        for caller in consumer.callers:
            self.expect("a caller's error", caller.outcome, told)
        if told:
            consumer.callers.clear()
