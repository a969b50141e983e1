"""The state of one process's consumers of one queue: the callers that want a job, and the leases that they hold.

This module does no I/O. Its driver (``huton._api.queues.consumer``) has at most one command in flight:

    while (batch := ledger.next_batch()) is not None:
        ledger.on_reply(batch, submit(batch.command))    # or on_error

A command carries all acknowledgements and renewals that have accumulated, and takes a job for each waiting caller. So
the number of commands does not grow with the number of workers in the process. If that command is delayed, the
driver also sends ``overdue_renewals``, which a node answers even while it applies a long command.

A lease is measured on the local clock from the moment at which its take or renewal was *sent*. It therefore ends here
before it ends in the cluster, unless the process is paused or the clocks drift by more than 1 %.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final, Protocol

import attrs

from huton._runtime.backend.fencing import JobToken
from huton._runtime.backend.leases.lock_lease import CLOCK_DRIFT_DIVISOR, RENEWALS_PER_TTL, TRANSIENT_ERRORS
from huton._util.text import quote_bytes
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.queues.commands import SettleJobs, Settlement, TakeJobs, TakeJobsApart
from huton.core.kv.queues.fields import ALONE, APART, BATCH_JOBS_MAX, FAIR_TRIES_SINCE, TOGETHER
from huton.core.kv.queues.state import WORKER_BLOCKED
from huton.core.kv.results import Delivery, SettleResult, TakeApartResult, TakeResult
from huton.errors import LeaseLost, OutcomeUnknown

NEVER: Final = INTEGER_MAX

RENEWAL_MAX_NS: int = NEVER
"""The longest interval between renewals. Tests that skip time lower it, because their leases are very long."""

EXPIRED_REASON: Final = "it could not be renewed in time"
REFUSED_REASON: Final = "it has expired, or the job was deleted"

POSTPONE_MIN_NS: Final = 1_000_000_000
POSTPONE_MAX_NS: Final = 60_000_000_000
"""The bounds of a job's delay after a refusal. The delay is a quarter of the time for which refusals have lasted."""

PROMPT_RELEASES_MAX: Final = 3
"""If a process releases a job more often in a row, the job is delayed. The delay doubles within the same bounds."""

RELEASED_JOBS_MAX: Final = 10_000
"""A process counts the releases of this many jobs. At the limit, it forgets the job that it released first."""

ISOLATION_NS: Final = 300_000_000_000
"""A job that has run for this long no longer delays others. It may hang, or wait for one of them."""

SUSPECT_POLL_NS: Final = 500_000_000
"""How often workers repeat a take while the queue has only suspects for them that they cannot run yet."""

PROBES_PER_LEASE: Final = 100
PROBE_MIN_NS: Final = 10_000_000
"""While a renewal is pending, the timer runs this often to measure how long the process is blocked."""

BLOCKED_DIVISOR: Final = 6
"""A process is to blame for an expiry if it was blocked for this fraction of the lease during the renewal."""

OVERDUE_DIVISOR: Final = 6
"""A renewal is sent separately once it is late by this fraction of the lease, and again at that interval."""

DELAY_GRACE_NS: Final = 5_000_000_000
"""A reply is still expected for this long after the last sign of a long command."""

_PARTICIPLES: Final = {"ack": "acknowledged", "retry": "retried", "fail": "failed", "release": "released"}


class Receiver(Protocol):
    """A caller that waits for one job."""

    def deliver(self, outcome: Lease | Exception) -> None:
        """Receive the job's lease, or the error that ends the wait."""
        ...


class Reservation:
    """Takes the next job for a slot whose transaction is finishing its job, so that both can share a log entry."""

    def __init__(self, finishing: Lease) -> None:
        self._ledger: Final = finishing.ledger
        self._finishing: Final = finishing
        self._outcome: Lease | Exception | None = None
        self._ledger.add_receiver(self, is_slot=True)

    @property
    def has_job(self) -> bool:
        """Whether a job has arrived."""
        return isinstance(self._outcome, Lease)

    def deliver(self, outcome: Lease | Exception) -> None:
        self._outcome = outcome
        self._finishing.on_reserved(self._finishing)

    def claim(self) -> Lease | Exception | None:
        """Stop waiting, and return what has arrived, unless that is a lease which has been lost since."""
        self._ledger.remove_receiver(self)
        outcome, self._outcome = self._outcome, None
        if isinstance(outcome, Lease) and outcome.ending is not None:
            self._ledger.isolation.stop(outcome)
            return None
        return outcome

    def cancel(self) -> None:
        """Stop waiting, and release the job if there is one. Idempotent."""
        if isinstance(lease := self.claim(), Lease):
            lease.release()
            self._ledger.isolation.stop(lease)


class Lease:
    """One delivery of a job, from the take until the cluster has confirmed how it ended.

    Other threads may read the attributes, and call ``check`` and ``watch``. All other methods must run in the node's
    event loop.

    Attributes:
        ending: the settlement that ends the delivery, once there is one.
        loss_reason: why the lease was lost before its holder ended it, or "".
        is_done: whether *ending* has an outcome.
        error: why *ending* had no effect, or may have had none.
        in_doubt: whether a command that ends the delivery had an unknown outcome.
        on_done: the functions to call once when *is_done* becomes true.
        owner: a weak reference to the caller's ``Job``. Once that object is gone, the lease is no longer renewed.
        renewed_at: the local time at which the take or the last successful renewal was sent.
        resent_at: when ``Ledger.overdue_renewals`` last included the lease.
        is_renewing: whether a renewal is waiting to be sent, or for its reply.
        blocked_before: the ledger's ``blocked_ns`` at the take or the last successful renewal.
        is_revoked: whether the cluster's data was rolled back, so that the token may belong to another delivery.
        is_running: whether a slot of ``Queue.work`` is running the job.
        reservation: the next job of that slot, which must claim or cancel it.
        on_reserved: called once that has an outcome.
        repeated_releases: if *ending* delays the job because this process keeps releasing it, how often; otherwise 0.
        counts_release: False if the holder takes no job after releasing this one, so that no delay is needed.
    """

    def __init__(self, ledger: Ledger, delivery: Delivery, sent_at: int) -> None:
        self.ledger: Final = ledger
        self.delivery: Final = delivery
        self.ending: Settlement | None = None
        self.loss_reason = ""
        self.is_done = self.in_doubt = self.is_renewing = self.is_running = self.is_revoked = False
        self.blocked_before = ledger.blocked_ns
        self.repeated_releases = 0
        self.counts_release = True
        self.reservation: Reservation | None = None
        self.on_reserved: Callable[[Lease], object] = lambda _: None
        self.error: Exception | None = None
        self.on_done: list[Callable[[Lease], object]] = []
        self.owner: Callable[[], object] | None = None
        self.renewed_at = self.resent_at = sent_at
        self._on_loss: Callable[[], object] | None = None
        self._commits = 0
        self._deferred_loss = ""

    def __str__(self) -> str:
        return f"job {self.delivery.id} of the queue {quote_bytes(self.ledger.name)}"

    @property
    def token(self) -> JobToken:
        """The token for writes that depend on this lease."""
        return JobToken(self.ledger.name, self.delivery.fence, self.delivery.id)

    @property
    def expires_at(self) -> int:
        """The local time at which the lease ends unless it is renewed."""
        return self.renewed_at + self.delivery.lease - self.delivery.lease // CLOCK_DRIFT_DIVISOR

    @property
    def renew_at(self) -> int:
        """The local time at which the next renewal is due."""
        return self.renewed_at + min(self.delivery.lease // RENEWALS_PER_TTL, RENEWAL_MAX_NS)

    @property
    def is_held(self) -> bool:
        """Whether no other worker can have the job at this moment."""
        return self.ending is None and self.ledger.now() < self.expires_at

    @property
    def renewal(self) -> Settlement:
        """The settlement that restarts the lease."""
        return Settlement(self.delivery.id, self.delivery.fence, "renew")

    @property
    def is_committing(self) -> bool:
        """Whether a transaction that finishes the job is pending."""
        return bool(self._commits)

    @property
    def is_unclear(self) -> bool:
        """Whether a transaction that finishes the job is still pending, or has had an unknown outcome."""
        # In this order, because the node's thread sets ``in_doubt`` before it ends the commit.
        return self.is_committing or self.in_doubt

    def check(self) -> None:
        """Raise ``LeaseLost`` unless the lease is held."""
        if not self.is_held:
            raise self.lost_error()

    def lost_error(self) -> LeaseLost:
        """Return the error that says why the lease is not held."""
        if self.ending is not None and not self.loss_reason:
            return LeaseLost(f"the lease of {self} has ended: this worker {_PARTICIPLES[self.ending.action]} the job")
        return LeaseLost(f"the lease of {self} was lost: {self.loss_reason or EXPIRED_REASON}")

    def watch(self, on_loss: Callable[[], object] | None) -> None:
        """Call *on_loss* when the lease is lost, or at once if it is lost already. A race can cause a second call."""
        self._on_loss = on_loss
        if self.loss_reason and on_loss is not None:
            on_loss()

    # ------------------------------------------------------------------ ending the delivery

    def end(self, settlement: Settlement) -> None:
        """Send *settlement* in the background, unless the delivery has ended or the lease is lost."""
        if self.is_held:
            self.ending, self._on_loss = self._back_off(settlement), None
            self.ledger.send(self, self.ending)
        else:
            self.lose(EXPIRED_REASON)

    def _back_off(self, settlement: Settlement) -> Settlement:
        """Count a release by the job's holder, and return *settlement* with the delay that the count calls for."""
        counts = self.ledger.release_counts
        if settlement.action != "release" or not self.counts_release:
            counts.pop(settlement.id, None)
        elif settlement.delay is None and self.owner is not None and self.is_held:
            count = counts[settlement.id] = counts.pop(settlement.id, 0) + 1
            if len(counts) > RELEASED_JOBS_MAX:
                del counts[next(iter(counts))]
            if count > PROMPT_RELEASES_MAX and self.ledger.version >= FAIR_TRIES_SINCE:
                self.repeated_releases = count
                delay = min(POSTPONE_MIN_NS << min(count - PROMPT_RELEASES_MAX - 1, 16), POSTPONE_MAX_NS)
                return Settlement(settlement.id, settlement.fence, "release", "", delay)
        return settlement

    def release(self) -> None:
        """Return the job to the queue without counting a try, unless the delivery has ended."""
        self.end(Settlement(self.delivery.id, self.delivery.fence, "release"))

    def postponement(self, reason: str) -> Settlement:
        """Return the ending for a try that huton has prevented. Any thread may call this method."""
        id, fence, ledger = self.delivery.id, self.delivery.fence, self.ledger
        if self.delivery.tries == 1 or ledger.version < FAIR_TRIES_SINCE:
            return Settlement(id, fence, "retry", reason)
        delay = max(POSTPONE_MIN_NS, min((ledger.now() - ledger.refused_since) // 4, POSTPONE_MAX_NS))
        return Settlement(id, fence, "release", "", delay)

    def lose(self, reason: str) -> None:
        """Stop the holder's work, unless the delivery has ended.

        The job is released as soon as the cluster can be reached. That undoes an expiry in the cluster,
        so an outage costs the job no try. But if this process was too blocked to renew in time, the try
        counts: a job that blocks the event loop or holds the GIL would otherwise be delivered forever.
        """
        if self.ending is not None:
            return
        if self._commits:
            self._deferred_loss = reason
            return
        id, fence = self.delivery.id, self.delivery.fence
        was_slow = self.ledger.measure_blocking() - self.blocked_before > self.delivery.lease // BLOCKED_DIVISOR
        was_blocked = not self.is_held and (was_slow or not self.is_renewing)
        self.loss_reason = reason
        self.ending = self._back_off(
            Settlement(id, fence, "retry", WORKER_BLOCKED, 0) if was_blocked else Settlement(id, fence, "release")
        )
        self.ledger.send(self, self.ending)
        on_loss, self._on_loss = self._on_loss, None
        if on_loss is not None:
            on_loss()

    def finish(self, error: Exception | None) -> None:
        """Record the outcome of ``ending``. Only the first call counts."""
        if not self.is_done:
            self.is_done, self.error = True, error
            self.ledger.forget(self)
            if self.ending is not None and self.ending.action == "ack":
                self.ledger.refused_since = NEVER
            while self.on_done:
                self.on_done.pop()(self)

    def begin_commit(self) -> None:
        """Record that a transaction that acknowledges the job is about to be submitted.

        Until ``end_commit``, a loss is not reported: the cluster also refuses a renewal that follows the commit.

        Raises:
            LeaseLost: the lease is not held.
        """
        self.check()
        self._commits += 1

    @property
    def needs_confirmation(self) -> bool:
        """Whether a long command has delayed a failed commit, and with it the replies to the lease's renewals."""
        is_open = self.ending is None and not (self._deferred_loss or self.in_doubt)
        return is_open and self.is_renewing and self.ledger.was_delayed_since(self.renewed_at)

    def confirm(self, sent_at: int) -> None:
        """Record a successful renewal. The cluster renews no expired lease, so it has been valid all the time."""
        self.renewed_at, self.is_renewing = max(sent_at, self.renewed_at), False
        self.blocked_before = self.ledger.measure_blocking()
        self.ledger.deadline = min(self.ledger.deadline, self.renew_at)

    def end_commit(self, *, committed: bool, ending: Settlement | None = None) -> None:
        """Record that the transaction has ended. It has acknowledged the job, unless it had another *ending*."""
        self._commits -= 1
        if committed and self.ending is None:
            self.ending, self._on_loss = ending or Settlement(self.delivery.id, self.delivery.fence), None
            self.finish(None)
        elif self._deferred_loss or not self.is_held:
            self.lose(self._deferred_loss or EXPIRED_REASON)


@attrs.frozen
class Batch:
    """One command, the leases that its settlements belong to, and the local time at which it is sent."""

    command: TakeJobs | SettleJobs
    leases: list[Lease]
    sent_at: int


class Ledger:
    """The receivers and the leases of the queue *name*.

    Args:
        now: returns the local time in nanoseconds.
        on_change: called when ``has_work`` or ``needs_turn`` may have changed, or ``deadline`` has become earlier.
        isolation: shared by all ledgers of the process.

    Attributes:
        by_token: the leases whose end is unconfirmed, by their id and fence.
        has_turn: whether a take is likely to get a job.
        deadline: the local time at which the driver must call ``on_timer``.
        was_delayed_since: see ``NodeBackend``. The driver sets it.
        version: the cluster's data version, which the driver sets.
        offered: the isolation level that the take in flight offers, or None if no take for slots is in flight.
        waiting: the isolation level of the suspect that the last take had to leave, or ``TOGETHER``.
        is_held_back: whether idle slots may be waiting because of a suspect.
        blocked_ns: by how much the timer has been late in total.
        refused_since: when the first job since the last acknowledgement was postponed, or ``NEVER``.
        release_counts: how often in a row the process has released a job, by its id. The driver may replace the dict
            with one that outlives the ledger.
        revoked: see ``HeldLeases``. The driver replaces this set too.
    """

    def __init__(
        self, name: bytes, now: Callable[[], int], on_change: Callable[[], object], isolation: Isolation
    ) -> None:
        self.name: Final = name
        self.now: Final = now
        self.by_token: Final[dict[tuple[int, int], Lease]] = {}
        self.has_turn = False
        self.deadline = NEVER
        self.on_change: Final = on_change
        self.isolation: Final = isolation
        self.version = self.blocked_ns = self._measured_at = 0
        self.was_delayed_since: Callable[[int], bool] = lambda _: False
        self.offered: int | None = None
        self.waiting = TOGETHER
        self.is_held_back = False
        self.refused_since = NEVER
        self.release_counts: dict[int, int] = {}
        self.revoked: set[int] = set()
        isolation.ledgers[self] = None
        # Until ``_poll_at``, a take must offer more than ``_futile_offer``.
        self._poll_at, self._futile_offer = 0, TOGETHER
        # Callers of ``Queue.take`` may need several jobs at once, so only the slots of ``Queue.work`` are isolated.
        self._slots: dict[Receiver, None] = {}
        self._took_for_slots = False
        self._receivers: dict[Receiver, None] = {}
        self._leases: dict[Lease, None] = {}
        self._outbox: dict[Lease, Settlement] = {}
        self._last_sent: list[Lease] = []
        self._was_late = False

    @property
    def has_receivers(self) -> bool:
        """Whether any caller waits for a job."""
        return bool(self._receivers or self._slots)

    @property
    def is_delayed(self) -> bool:
        """Whether a long command explains why a reply has not arrived."""
        return self.was_delayed_since(self.now() - DELAY_GRACE_NS)

    @property
    def has_slots(self) -> bool:
        """Whether any slot of ``Queue.work`` waits for a job."""
        return bool(self._slots)

    @property
    def wants_jobs(self) -> bool:
        """Whether any caller waits for a job, and may start one now."""
        return bool(self._receivers) or self._offer() is not None

    def _offer(self) -> int | None:
        """Return the isolation level for a take on behalf of the slots, or None if there must be no such take."""
        offer = self.isolation.offer(self) if self._slots else None
        if offer is not None and self._poll_at and offer <= self._futile_offer:
            offer = None
        if offer is None and self._slots:
            self.is_held_back = True
        return offer

    @property
    def has_work(self) -> bool:
        """Whether ``next_batch`` would return a command."""
        return bool(self._outbox) or (self.has_turn and self.wants_jobs)

    @property
    def needs_turn(self) -> bool:
        """Whether the driver must wait for a ready job, and then call ``give_turn``."""
        return not self.has_turn and self.wants_jobs

    @property
    def is_idle(self) -> bool:
        """Whether there are no receivers, no leases and nothing to send."""
        return not (self.has_receivers or self._leases or self._outbox)

    def add_receiver(self, receiver: Receiver, *, is_slot: bool = False) -> None:
        """Deliver one job to *receiver*, after those for earlier receivers. A slot must call ``Isolation.stop``."""
        (self._slots if is_slot else self._receivers)[receiver] = None
        self.on_change()

    def remove_receiver(self, receiver: Receiver) -> None:
        """Deliver nothing to *receiver*. If a take is in flight, its job goes to another receiver or is released."""
        if receiver in self._receivers or receiver in self._slots:
            del (self._slots if receiver in self._slots else self._receivers)[receiver]
            self._notify_all()

    def fail_receivers(self, error: Exception) -> None:
        """End the wait of every receiver with *error*."""
        receivers, self._receivers, self._slots = self._receivers | self._slots, {}, {}
        for receiver in receivers:
            receiver.deliver(error)
        self._notify_all()

    def _notify_all(self) -> None:
        self.on_change()
        self.isolation.notify()

    def give_turn(self) -> None:
        """Record that a job is ready."""
        self.has_turn = True
        self.on_change()

    def send(self, lease: Lease, settlement: Settlement) -> None:
        """Add *settlement* to the next command. It replaces an unsent renewal."""
        if not lease.is_revoked:
            self._outbox[lease] = settlement
        self.on_change()

    def forget(self, lease: Lease) -> None:
        """Stop the timers of *lease*. An unsent ending is still sent."""
        self._leases.pop(lease, None)
        self.by_token.pop((lease.delivery.id, lease.delivery.fence), None)
        if lease in self._outbox and self._outbox[lease].action == "renew":
            del self._outbox[lease]

    def lose_all(self, reason: str) -> None:
        """Lose and release every lease that is still held."""
        for lease in list(self._leases):
            lease.lose(reason)

    def revoke_all(self, reason: str) -> None:
        """End all leases without a settlement, which could hit another job after a rollback. Older leases expire."""
        for lease in (*self._leases, *self._outbox, *self._last_sent):
            self.revoked.add(lease.delivery.fence)
            lease.is_revoked = True
            lease.lose(reason)
            lease.finish(LeaseLost(f"the lease of {lease} was lost: {reason}"))
        self._outbox.clear()
        self.on_change()

    def abandon(self, reason: str) -> None:
        """End all leases without the cluster, because no further command can be sent."""
        self.lose_all(reason)
        for lease in list(self._leases):
            lease.finish(OutcomeUnknown(f"the cluster has not confirmed the end of {lease}: {reason}"))
        self._outbox.clear()
        self.isolation.ledgers.pop(self, None)

    # ------------------------------------------------------------------ commands

    def next_batch(self) -> Batch | None:
        """Return the next command, or None if there is nothing to send."""
        if not self.has_work:
            return None
        leases = self._last_sent = list(islice(self._outbox, BATCH_JOBS_MAX))
        settlements = tuple([self._outbox.pop(lease) for lease in leases])
        # If both kinds of receivers wait, they take turns.
        offer = self.offered = None if self._receivers and self._took_for_slots else self._offer()
        self._took_for_slots = offer is not None
        self.is_held_back &= offer is None
        count = min(len(self._receivers if offer is None else self._slots), BATCH_JOBS_MAX)
        if offer is not None and self.version >= FAIR_TRIES_SINCE:
            return Batch(TakeJobsApart(self.name, count, settlements, offer), leases, self.now())
        command = TakeJobs(self.name, count, settlements) if count else SettleJobs(self.name, settlements)
        return Batch(command, leases, self.now())

    def on_reply(self, batch: Batch, result: TakeResult | SettleResult) -> None:
        """Process the *result* of *batch*."""
        self._last_sent = []
        for lease, settlement, is_settled in zip(batch.leases, batch.command.settlements, result.settled, strict=True):
            if settlement.action != "renew":
                lease.finish(None if is_settled else _refusal(lease))
                if settlement.action == "release" and settlement.delay and not lease.repeated_releases:
                    self.refused_since = min(self.refused_since, batch.sent_at)
            elif not is_settled:
                lease.lose(REFUSED_REASON)
            elif lease.is_held:  # Once ``check`` may have failed, the lease must stay lost.
                lease.confirm(batch.sent_at)
        if isinstance(result, TakeResult):
            self.has_turn = result.ready > 0
            self.waiting = self.waiting if self.has_turn else TOGETHER
            levels = result.levels if isinstance(result, TakeApartResult) else (TOGETHER,) * len(result.jobs)
            self.measure_blocking()
            self._deliver([Lease(self, delivery, batch.sent_at) for delivery in result.jobs], levels)
        if isinstance(result, TakeApartResult) and isinstance(batch.command, TakeJobsApart):
            self.waiting, self._poll_at = result.waiting, 0
            if result.waiting and not result.jobs:
                self._poll_at, self._futile_offer = self.now() + SUSPECT_POLL_NS, batch.command.offer
                self.deadline = min(self.deadline, self._poll_at)
        self.offered = None
        self._notify_all()

    def overdue_renewals(self) -> list[Batch]:
        """Return commands that only renew the leases which wait for a delayed command. Call this after ``on_timer``.

        The driver passes their results to ``on_renewed``, and ignores their errors.
        """
        now = self.now()
        overdue: list[Lease] = []
        # A node cannot predict a renewal that follows a commit, so it must not share a command with the others.
        committing: list[Lease] = []
        for lease in self._leases:
            is_waiting = lease.is_renewing if lease.ending is None else lease in self._outbox
            if is_waiting and not (lease.loss_reason or lease.in_doubt):
                interval = lease.delivery.lease // OVERDUE_DIVISOR + 1
                if now >= max(lease.renew_at, lease.resent_at) + interval:
                    lease.resent_at = now
                    (committing if lease.is_committing else overdue).append(lease)
                self.deadline = min(self.deadline, max(lease.renew_at, lease.resent_at) + interval)
        batches = []
        for group in (overdue, committing):
            for start in range(0, len(group), BATCH_JOBS_MAX):
                leases = group[start : start + BATCH_JOBS_MAX]
                batches.append(Batch(SettleJobs(self.name, tuple([lease.renewal for lease in leases])), leases, now))
        return batches

    def on_renewed(self, batch: Batch, result: SettleResult) -> None:
        """Process the *result* of a *batch* from ``overdue_renewals``. The delayed command reports any refusal."""
        for lease, is_renewed in zip(batch.leases, result.settled, strict=True):
            if is_renewed and self.now() < lease.expires_at:
                lease.renewed_at, lease.blocked_before = max(batch.sent_at, lease.renewed_at), self.measure_blocking()

    def _deliver(self, leases: list[Lease], levels: tuple[int, ...]) -> None:
        """Give each of the new *leases*, which have the isolation *levels*, to a receiver, or release it."""
        receivers = self._slots if self._took_for_slots else self._receivers
        now, was_late, self._was_late = self.now(), self._was_late, False
        for lease, level in zip(leases, levels, strict=True):
            # A lease that leaves no time for a renewal is released and taken again. Only a long command justifies that
            # twice in a row: it would never end if the lease is shorter than a round trip.
            may_repeat = not was_late or self.was_delayed_since(lease.renewed_at)
            is_late = may_repeat and lease.expires_at - now < lease.delivery.lease // RENEWALS_PER_TTL
            self._was_late |= is_late
            self._leases[lease] = None
            self.by_token[lease.delivery.id, lease.delivery.fence] = lease
            self.deadline = min(self.deadline, lease.renew_at)
            if is_late or not receivers or lease.delivery.fence in self.revoked:
                lease.is_renewing = True  # The delay is not the job's fault, so an expired lease must cost no try.
                lease.release()
            else:
                receiver = next(iter(receivers))
                del receivers[receiver]
                if self._took_for_slots:
                    self.isolation.start(lease, level, now)
                receiver.deliver(lease)

    def on_error(self, batch: Batch, error: Exception) -> None:
        """Process the failure of *batch*. After a transient error, the next command repeats it."""
        is_transient = isinstance(error, TRANSIENT_ERRORS)
        self.offered = None
        self.isolation.notify()
        for lease, settlement in zip(batch.leases, batch.command.settlements, strict=True):
            if lease.is_revoked:
                continue
            if settlement.action == "renew":
                if not is_transient:
                    lease.lose(str(error))
                elif lease.ending is None:
                    self._outbox[lease] = settlement
            elif is_transient:
                lease.in_doubt |= isinstance(error, OutcomeUnknown)
                self._outbox[lease] = settlement
            else:
                lease.finish(error)
        if not is_transient and isinstance(batch.command, TakeJobs):
            self.fail_receivers(error)

    # ------------------------------------------------------------------ time

    def measure_blocking(self) -> int:
        """Add the time by which the timer is overdue to ``blocked_ns``, and return the sum.

        A cluster that does not reply leaves the timer punctual. A job that blocks this process does not.
        """
        now = self.now()
        self.blocked_ns += max(0, now - max(self.deadline, self._measured_at))
        self._measured_at = now
        return self.blocked_ns

    def on_timer(self) -> None:
        """Renew the leases that are due, end those that have expired, and set ``deadline``."""
        self.measure_blocking()
        now = self.now()
        self._poll_at = self._poll_at if now < self._poll_at else 0
        deadline = self._poll_at or NEVER
        for lease in list(self._leases):
            if now >= lease.expires_at:
                if (lease.ending is not None or lease.is_committing) and self.is_delayed:
                    deadline = min(deadline, now + DELAY_GRACE_NS)  # An ending takes effect as of its arrival.
                else:
                    self._expire(lease)
                continue
            if lease.ending is None and not lease.is_renewing:
                # Renewing early gives the leases common deadlines, which limits the number of commands and scans.
                if now < (lease.renewed_at + lease.renew_at) // 2:
                    deadline = min(deadline, lease.renew_at)
                elif lease.owner is None or lease.owner() is not None:
                    lease.is_renewing = True
                    self.send(lease, lease.renewal)
                else:
                    self.forget(lease)
                    continue
            deadline = min(deadline, lease.expires_at)
            if lease.is_renewing and lease.ending is None:
                deadline = min(deadline, now + max(lease.delivery.lease // PROBES_PER_LEASE, PROBE_MIN_NS))
        self.deadline = deadline
        if self.is_held_back:
            self.on_change()

    def _expire(self, lease: Lease) -> None:
        lease.lose(EXPIRED_REASON)
        if lease.ending is not None:
            lease.finish(OutcomeUnknown(f"the cluster has not confirmed the end of {lease} before its lease expired"))


class Isolation:
    """Decides which suspects the workers of one process may take, across all its queues.

    A *suspect* is a job that was running when its worker died or was blocked (see ``huton.core.kv.queues.state``). A
    process runs one suspect at a time. If another crash could make the suspect dead, it runs no other job meanwhile.

    Attributes:
        ledgers: the process's ledgers. Each adds itself, and its driver removes it.
    """

    def __init__(self) -> None:
        self.ledgers: Final[dict[Ledger, None]] = {}
        # The start of each job that is running, or whose end is unconfirmed. The newest comes last.
        self._started_at: dict[Lease, int] = {}
        self._suspect: Lease | None = None
        self._level = TOGETHER

    def offer(self, ledger: Ledger) -> int | None:
        """Return the highest isolation level that a take of *ledger* can offer, or None if it must take nothing."""
        suspect = self._suspect
        used = self._level if suspect is not None and self._is_active(suspect, ledger) else TOGETHER
        first, is_taking = None, False
        for each in self.ledgers:
            if each is not ledger and each.offered is not None:
                used, is_taking = max(used, each.offered), True
            if each.waiting and each.has_slots and (first is None or each.waiting > first.waiting):
                first = each
        if first is not None and first is not ledger:
            used = max(used, first.waiting)  # Otherwise a busy queue would keep that suspect waiting forever.
        if used:
            return None if used == ALONE else TOGETHER
        return ALONE if ledger.waiting == ALONE and not is_taking and self._is_idle(ledger) else APART

    def _is_idle(self, ledger: Ledger) -> bool:
        return not any(self._is_active(lease, ledger) for lease in reversed(self._started_at))

    def _is_active(self, lease: Lease, ledger: Ledger) -> bool:
        """Return whether the job of *lease* could share a crash with one that the next command of *ledger* takes."""
        if lease.ledger is ledger and not lease.is_running:
            return False  # That command carries its ending.
        return ledger.now() - self._started_at[lease] < ISOLATION_NS

    def start(self, lease: Lease, level: int, now: int) -> None:
        """Record that a worker starts the job of *lease*, which has the isolation *level*."""
        lease.is_running, self._started_at[lease] = True, now
        lease.on_done.append(self._forget_if_ended)
        if level:
            self._suspect, self._level = lease, level

    def stop(self, lease: Lease) -> None:
        """Record that the job's function has returned. A thread can outlive its lease."""
        lease.is_running = False
        self._forget_if_ended(lease)

    def _forget_if_ended(self, lease: Lease) -> None:
        if lease.is_done and not lease.is_running:
            self._started_at.pop(lease, None)
            if lease is self._suspect:
                self._suspect = None
            self.notify()

    def notify(self) -> None:
        """Tell the ledgers whose workers were held back that ``offer`` may have changed."""
        for ledger in self.ledgers:
            if ledger.is_held_back:
                ledger.on_change()


def _refusal(lease: Lease) -> Exception:
    """Return the error for a delivery whose ending the cluster has refused."""
    if lease.in_doubt:
        return OutcomeUnknown(f"the lease of {lease} has ended, possibly through an earlier write whose reply was lost")
    return LeaseLost(f"the lease of {lease} was lost: {REFUSED_REASON}")
