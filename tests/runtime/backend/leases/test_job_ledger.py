"""The decisions of ``Ledger`` about leases, without I/O: what it sends after each reply, error and timer."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from huton._runtime.backend.leases import job_ledger
from huton._runtime.backend.leases.job_ledger import (
    DELAY_GRACE_NS,
    ISOLATION_NS,
    NEVER,
    SUSPECT_POLL_NS,
    Batch,
    Isolation,
    Ledger,
    Reservation,
)
from huton.core.kv.queues.commands import Settlement, TakeJobs, TakeJobsApart
from huton.core.kv.queues.fields import ALONE, APART, FAIR_TRIES_SINCE, TOGETHER
from huton.core.kv.results import Delivery, SettleResult, TakeApartResult, TakeResult
from huton.errors import LeaseLost, NoLeader, OutcomeUnknown, PermissionDenied
from tests.runtime.backend.fake_cluster import TRANSIENT, S

START = 1_000 * S


class Driver:
    """Drives a ledger by hand. Leases last 30 s.

    Like the real driver, it sees new work or an earlier deadline only if the ledger calls ``on_change``.
    """

    def __init__(self, sibling=None):
        self.clock = SimpleNamespace(now=START) if sibling is None else sibling.clock
        isolation = Isolation() if sibling is None else sibling.ledger.isolation
        self.ledger = Ledger(b"q", lambda: self.clock.now, self._on_change, isolation)
        self.ledger.version = FAIR_TRIES_SINCE
        self.received, self.losses, self.fence = [], [], 100
        self.has_work, self.timer_at = False, NEVER

    def _on_change(self):
        self.has_work, self.timer_at = self.ledger.has_work, min(self.timer_at, self.ledger.deadline)

    def sleep(self, seconds):
        """Let time pass, and run the timer punctually. Return the overdue renewals by their time since the start."""
        end, overdue = self.clock.now + round(seconds * S), {}
        while self.timer_at <= end:
            self.clock.now = max(self.clock.now, self.timer_at)
            self.ledger.on_timer()
            if batches := self.ledger.overdue_renewals():
                overdue[round((self.clock.now - START) / S, 3)] = batches
            self.timer_at = self.ledger.deadline
            assert self.timer_at > self.clock.now
        self.clock.now = end
        return overdue

    def block(self, seconds):
        self.clock.now += round(seconds * S)

    def want(self, count=1, *, is_slot=False):
        receivers = [Caller(self.received.append) for _ in range(count)]
        for each in receivers:
            self.ledger.add_receiver(each, is_slot=is_slot)
        self.ledger.give_turn()
        return receivers

    def send(self):
        assert self.has_work or not self.ledger.has_work, "the driver was not woken"
        batch = self.ledger.next_batch()
        self.has_work = self.ledger.has_work
        return batch

    def reply(self, batch, ids=(), *, is_settled=True, ready=0, level=TOGETHER, waiting=TOGETHER, tries=5):
        self.fence += 1
        settled = (is_settled,) * len(batch.leases)
        jobs = tuple(Delivery(id, self.fence, b"", 1, tries, 30 * S, 0, b"", 0) for id in ids)
        if isinstance(batch.command, TakeJobsApart):
            result = TakeApartResult(jobs, settled, ready, 0, (level,) * len(jobs), waiting)
        else:
            result = TakeResult(jobs, settled, ready, 0) if isinstance(batch.command, TakeJobs) else None
        self.ledger.on_reply(batch, result or SettleResult(settled, 0))

    def exchange(self, **options):
        """Send and answer the next command, and return the action and the delay in seconds of each settlement."""
        if (batch := self.send()) is None:
            return []
        self.reply(batch, **options)
        return [(each.action, each.delay / S) if each.delay else each.action for each in batch.command.settlements]

    def take(self, id=1, *, is_slot=False, **options):
        self.want(is_slot=is_slot)
        self.reply(self.send(), [id], **options)
        lease = self.received.pop()
        lease.owner = lambda: self
        lease.watch(lambda: self.losses.append(id))
        return lease

    def offer(self):
        """Return the isolation level that a take for an idle slot would offer, or None if it must not take."""
        return self.ledger.isolation.offer(self.ledger)


class Caller:
    """A ``Receiver``."""

    def __init__(self, deliver):
        self.deliver = deliver


def end(lease, action="ack", delay=None):
    lease.end(Settlement(lease.delivery.id, lease.delivery.fence, action, "", delay))


@pytest.fixture
def driver():
    return Driver()


# ------------------------------------------------------------------- renewals and losses


def test_a_lease_is_renewed_after_a_third_and_counts_from_the_request(driver):
    lease = driver.take()
    for _ in range(2):
        driver.sleep(9.9 - (driver.clock.now - lease.renewed_at) / S)
        assert driver.send() is None
        driver.sleep(0.1)
        batch = driver.send()
        driver.sleep(2)
        assert driver.send() is None
        driver.reply(batch)
    driver.sleep(27.7 - 1e-9)
    assert (lease.is_held, driver.losses) == (True, [])
    driver.sleep(1e-9)

    assert (lease.is_held, driver.losses, lease.is_done) == (False, [1], True)
    assert not driver.ledger.is_idle
    assert driver.exchange() == ["release"]
    assert (driver.ledger.is_idle, driver.ledger.by_token) == (True, {})


def test_leases_that_are_nearly_due_share_a_renewal(driver):
    for id in range(3):
        driver.take(id)
        driver.sleep(3)
    driver.sleep(1)

    assert [each.id for each in driver.send().command.settlements] == [0, 1]


def test_a_dropped_job_is_left_to_expire_but_the_others_are_renewed(driver):
    driver.take(1).owner = lambda: None
    driver.take(2).owner = None
    driver.sleep(10)

    assert [each.id for each in driver.send().command.settlements] == [2]
    assert [id for id, _ in driver.ledger.by_token] == [2]


def test_a_renewal_that_is_confirmed_after_the_expiry_revives_nothing(driver):
    lease = driver.take()
    [overdue] = driver.sleep(16)[15]
    batch = driver.send()
    driver.block(13.7)
    driver.ledger.on_renewed(overdue, SettleResult((True,), 0))
    driver.reply(batch)

    with pytest.raises(LeaseLost, match="could not be renewed"):
        lease.check()


@pytest.mark.parametrize(
    ("punctual", "blocked", "ending"),
    [
        (30, 0, "release"),
        (25.5, 4.5, "release"),
        (24, 6, "retry"),
        (9, 21, "retry"),
        (9, 10, "release"),
    ],
)
def test_a_loss_costs_a_try_only_if_the_process_was_blocked_until_the_expiry(driver, punctual, blocked, ending):
    lease = driver.take()
    driver.block(25)
    driver.sleep(0)
    assert driver.exchange() == ["renew"], "which makes the blocking so far irrelevant"
    driver.sleep(punctual)
    driver.block(blocked)
    lease.lose("stopped")

    assert (driver.exchange(), driver.losses) == ([ending], [1])


def test_blocking_counts_although_the_timer_has_caught_up_since(driver):
    driver.take()
    driver.block(16)
    driver.sleep(14)

    assert driver.exchange() == ["retry"]


def test_blocking_before_a_take_does_not_count_against_its_job(driver):
    driver.take(1)
    driver.want()
    batch = driver.send()
    driver.block(17)
    driver.reply(batch, [2])
    driver.sleep(13)

    assert driver.exchange() == ["retry", "release"]


def test_an_ending_after_the_expiry_is_a_loss(driver):
    lease = driver.take()
    driver.block(30)
    end(lease)
    lease.watch(lambda: driver.losses.append("late"))
    lease.watch(None)

    assert (driver.exchange(), driver.losses) == (["retry"], [1, "late"])


@pytest.mark.parametrize("error", [*TRANSIENT, PermissionDenied])
def test_only_a_transient_error_repeats_a_command(driver, error):
    renewed, ended, ending_later = [driver.take(id) for id in range(3)]
    driver.sleep(10)
    end(ended)
    driver.want()
    batch = driver.send()
    end(ending_later, "fail")
    driver.ledger.on_error(batch, failure := error(""))
    repeated = driver.ledger.next_batch()
    actions = {each.id: each.action for each in repeated.command.settlements}

    if error in TRANSIENT:
        assert (actions, repeated.command.count) == ({0: "renew", 1: "ack", 2: "fail"}, 1)
        assert (driver.received, driver.losses, ended.is_done) == ([], [], False)
        driver.reply(repeated, is_settled=False)
        assert type(ended.error) is (OutcomeUnknown if error is OutcomeUnknown else LeaseLost)
    else:
        assert (actions, driver.received, ended.error) == ({0: "release", 2: "fail"}, [failure], failure)
    assert (renewed.is_held, driver.losses) == (False, [0])


def test_a_failed_settlement_does_not_concern_the_callers_that_came_later(driver):
    end(driver.take())
    batch = driver.send()
    driver.want()
    driver.ledger.on_error(batch, PermissionDenied(""))

    assert driver.received == []


def test_a_delayed_command_is_overtaken_by_renewals(driver):
    first, committing, unsent, sent, unclear = [driver.take(id) for id in range(5)]
    committing.begin_commit()
    unclear.in_doubt = True
    driver.sleep(10)
    end(sent)
    driver.send()
    end(unsent)
    overdue = driver.sleep(11)
    assert list(overdue) == [15, 20]
    assert [batch.leases for batch in overdue[20]] == [[first, unsent], [committing]]
    driver.ledger.on_renewed(overdue[20][0], SettleResult((True, False), 0))
    driver.ledger.on_renewed(overdue[15][0], SettleResult((True, False), 0))

    assert (first.renewed_at, unsent.renewed_at) == (overdue[20][0].sent_at, START)


def test_no_command_exceeds_the_batch_size(driver, monkeypatch):
    monkeypatch.setattr(job_ledger, "BATCH_JOBS_MAX", 2)
    driver.want(3)
    for ids in ([1, 2], [3]):
        batch = driver.send()
        assert batch.command.count == len(ids)
        driver.reply(batch, ids, ready=1)

    assert [lease.delivery.id for lease in driver.received] == [1, 2, 3]
    assert [len(batch.leases) for batch in driver.sleep(16)[15]] == [2, 1]
    assert [len(driver.exchange()) for _ in range(3)] == [2, 1, 0]


@pytest.mark.parametrize("state", ["ended", "committing", "running"])
def test_only_an_ending_outlives_its_lease_during_a_long_command(driver, state):
    lease, delayed_until = driver.take(), START + 40 * S
    driver.ledger.was_delayed_since = lambda time: time <= delayed_until
    {"ended": lambda: end(lease), "committing": lease.begin_commit, "running": lambda: None}[state]()
    driver.sleep(40 + DELAY_GRACE_NS / S)
    assert lease.is_done == (state == "running")
    driver.sleep(DELAY_GRACE_NS / S)

    assert isinstance(lease.error, OutcomeUnknown) == (state != "committing")
    assert driver.losses == ([1] if state == "running" else [])


@pytest.mark.parametrize(("is_long_command", "requests"), [(False, 2), (True, 4)])
def test_a_job_that_arrives_too_late_for_a_renewal_is_taken_again(driver, is_long_command, requests):
    driver.ledger.was_delayed_since = lambda _: is_long_command
    driver.want()
    settlements = []
    for delay in (19.8, 31, 19.8, 19.7)[:requests]:
        assert driver.received == []
        batch = driver.send()
        settlements += [each.action for each in batch.command.settlements]
        driver.block(delay)
        driver.reply(batch, [1], ready=1)

    assert (len(driver.received), settlements) == (1, ["release"] * (requests - 1))
    driver.want()
    batch = driver.send()
    driver.block(19.8)
    driver.reply(batch, [2])
    assert len(driver.received) == 1, "the next job starts afresh"


def test_a_job_whose_caller_has_left_goes_to_the_next_caller_or_is_released(driver):
    first, second = driver.want(2)
    assert not driver.ledger.is_idle
    batch = driver.send()
    driver.ledger.remove_receiver(first)
    second.deliver = (delivered := []).append
    driver.reply(batch, [1, 2])

    assert ([lease.delivery.id for lease in delivered], driver.received) == ([1], [])
    assert [(each.id, each.action) for each in driver.send().command.settlements] == [(2, "release")]


# ------------------------------------------------------------------- transactions


@pytest.mark.parametrize("committed", [False, True])
@pytest.mark.parametrize("event", ["nothing", "refusal", "expiry"])
def test_a_loss_during_a_commit_counts_only_if_the_commit_fails(driver, committed, event):
    lease, done = driver.take(), []
    lease.on_done.append(done.append)
    lease.begin_commit()
    driver.sleep(10)
    if event == "refusal":
        driver.exchange(is_settled=False)
    driver.block(20 * (event == "expiry"))
    assert (lease.is_unclear, driver.losses) == (True, [])
    lease.end_commit(committed=committed)

    assert (lease.is_unclear, lease.is_held) == (False, not committed and event == "nothing")
    assert (done, driver.losses) == ([lease] * committed, [1] * (not committed and event != "nothing"))
    if committed:
        assert (driver.send(), driver.ledger.is_idle) == (None, True)
        with pytest.raises(LeaseLost, match="acknowledged"):
            lease.begin_commit()


def test_a_failed_commit_needs_a_confirmation_only_if_a_long_command_holds_up_its_renewal(driver):
    lease, doubtful, ended = [driver.take(id) for id in range(3)]
    driver.sleep(10)
    assert not lease.needs_confirmation
    driver.ledger.was_delayed_since = lambda _: True
    doubtful.in_doubt = True
    end(ended)
    assert [each.needs_confirmation for each in (lease, doubtful, ended)] == [True, False, False]
    lease.confirm(driver.clock.now)
    assert not lease.needs_confirmation


@pytest.mark.parametrize("outcome", ["none", "job", "lost job", "error"])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_reserved_job_is_claimed_or_released(driver, outcome, is_cancelled):
    finishing, reserved = driver.take(ready=1), []
    finishing.on_reserved = reserved.append
    reservation, error = Reservation(finishing), PermissionDenied("")
    if outcome == "error":
        driver.ledger.on_error(driver.send(), error)
    elif outcome != "none":
        driver.reply(driver.send(), [2], level=ALONE)
    lease = driver.ledger.by_token.get((2, driver.fence))
    assert (reservation.has_job, reserved) == ("job" in outcome, [finishing] * (outcome != "none"))
    if outcome == "lost job":
        lease.lose("stopped")
    if is_cancelled:
        reservation.cancel()
    claimed = reservation.claim()

    assert not driver.ledger.has_receivers
    assert claimed is (None if is_cancelled else {"job": lease, "error": error}.get(outcome))
    assert driver.exchange() == ["release"] * (lease is not claimed and lease is not None)
    assert Driver(driver).offer() == (None if outcome == "job" and not is_cancelled else APART)


# ------------------------------------------------------------------- delays


def release_again(driver, id=1):
    driver.take(id).release()
    [ending] = driver.exchange()
    return 0 if ending == "release" else ending[1]


def test_repeated_releases_back_off_up_to_a_minute(driver):
    assert [release_again(driver) for _ in range(11)] == [0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60]
    end(driver.take(), "release", 5 * S)
    assert driver.exchange() == [("release", 5)], "a postponement keeps its delay"
    driver.take().lose("stopped")
    assert driver.exchange() == [("release", 60)]
    driver.ledger.version = FAIR_TRIES_SINCE - 1
    assert release_again(driver) == 0
    driver.ledger.version = FAIR_TRIES_SINCE
    last = driver.take()
    last.counts_release = False
    last.release()
    assert (driver.exchange(), release_again(driver)) == (["release"], 0)


def test_only_the_most_recently_released_jobs_are_counted(driver, monkeypatch):
    monkeypatch.setattr(job_ledger, "RELEASED_JOBS_MAX", 2)

    assert [release_again(driver, id) for id in (1, 1, 2, 1, 3, 1, 2, 3, 1)] == [0, 0, 0, 0, 0, 1, 0, 0, 0]


def test_a_postponement_grows_with_the_refusals_until_a_job_succeeds(driver):
    def postpone(**options):
        lease = driver.take(**options)
        lease.end(lease.postponement("refused"))
        return driver.exchange()[0]

    for _ in range(4):
        release_again(driver)
    end(driver.take(2), "retry", S)
    driver.exchange()
    delays = []
    for seconds in (100, 2, 38, 400):
        driver.sleep(seconds)
        delays.append(postpone()[1])
    assert delays == [1, 1, 10, 60]
    for action, delay in (("fail", 60), ("ack", 1)):
        end(driver.take(), action)
        driver.exchange()
        assert postpone() == ("release", delay)
    assert postpone(tries=1) == "retry"
    driver.ledger.version = FAIR_TRIES_SINCE - 1
    assert postpone() == "retry"


# ------------------------------------------------------------------- the end of a ledger


def test_after_a_rollback_no_settlement_is_sent_or_repeated(driver):
    leases = held, sent, unsent = [driver.take(id) for id in range(3)]
    end(sent)
    driver.sleep(9)
    batch = driver.send()
    end(unsent)
    driver.ledger.revoke_all("rolled back")
    assert not driver.has_work
    driver.ledger.on_error(batch, NoLeader(""))

    assert (driver.ledger.is_idle, driver.losses, held.is_held) == (True, [0], False)
    assert [type(each.error) for each in leases] == [LeaseLost] * 3
    assert driver.ledger.revoked == {each.delivery.fence for each in leases}


def test_an_abandoned_ledger_ends_its_leases_with_an_unknown_outcome(driver):
    held, ended = driver.take(1), driver.take(2)
    end(ended)
    driver.ledger.abandon("closed")

    assert (type(held.error), type(ended.error), driver.losses) == (OutcomeUnknown, OutcomeUnknown, [1])
    assert (driver.ledger.is_idle, driver.ledger.isolation.ledgers) == (True, {})


# ------------------------------------------------------------------- suspects


def test_slots_and_other_callers_take_turns(driver):
    driver.want(2)
    driver.want(3, is_slot=True)
    commands = []
    for id in range(4):
        commands.append((batch := driver.send()).command)
        driver.reply(batch, [id], ready=1)

    assert [(type(each), each.count) for each in commands] == [
        (TakeJobsApart, 3),
        (TakeJobs, 2),
        (TakeJobsApart, 2),
        (TakeJobs, 1),
    ]
    assert [lease.is_running for lease in driver.received] == [True, False] * 2
    driver.ledger.version = FAIR_TRIES_SINCE - 1
    assert driver.send().command == TakeJobs(b"q", 1)


@pytest.mark.parametrize(("level", "offer"), [(TOGETHER, APART), (APART, TOGETHER), (ALONE, None)])
@pytest.mark.parametrize("stops_first", [False, True])
def test_a_suspect_restricts_all_queues_until_it_has_stopped_and_is_settled(driver, level, offer, stops_first):
    other, lease = Driver(driver), driver.take(is_slot=True, level=level)
    other.want(is_slot=True)
    end(lease)
    steps = [lambda: driver.ledger.isolation.stop(lease), driver.exchange]
    assert (driver.offer(), other.offer()) == (offer, offer)
    steps.pop(0 if stops_first else 1)()
    assert (driver.offer(), other.offer()) == (APART if stops_first else offer, offer)
    assert other.has_work == (offer is not None)
    steps.pop()()

    assert (driver.offer(), other.send().command.offer, other.ledger.is_held_back) == (APART, APART, False)


def test_a_suspect_that_hangs_stops_restricting_the_others(driver):
    driver.take(is_slot=True, level=ALONE)
    driver.want(is_slot=True)
    driver.block(ISOLATION_NS / S - 1)
    assert driver.offer() is None
    driver.block(1)

    assert driver.offer() == APART


@pytest.mark.parametrize("outcome", ["reply", "error"])
def test_a_waiting_suspect_gets_an_idle_process(driver, outcome):
    other = Driver(driver)
    running = other.take(is_slot=True)
    other.want(is_slot=True)
    in_flight = other.send()
    [slot] = driver.want(is_slot=True)
    assert driver.offer() == TOGETHER, "the take in flight may bring a suspect"
    driver.exchange(ready=1, waiting=ALONE)
    assert (driver.send(), other.offer()) == (None, None)
    if outcome == "reply":
        other.reply(in_flight)
    else:
        other.ledger.on_error(in_flight, NoLeader(""))
    assert driver.send().command.offer == APART
    driver.ledger.on_error(Batch(TakeJobs(b"q"), [], driver.clock.now), NoLeader(""))
    end(running)
    other.ledger.isolation.stop(running)
    other.exchange()
    assert (driver.offer(), other.offer()) == (ALONE, None)
    driver.ledger.remove_receiver(slot)

    assert other.offer() == APART


@pytest.mark.parametrize("event", ["slot leaves", "error", "queue is empty"])
def test_the_other_queues_are_woken_when_a_suspect_stops_waiting(driver, event):
    other, [slot] = Driver(driver), driver.want(is_slot=True)
    driver.exchange(ready=1, waiting=ALONE)
    other.want(is_slot=True)
    driver.want()
    driver.exchange(ready=1)
    assert other.send() is None
    if event == "slot leaves":
        driver.ledger.remove_receiver(slot)
    elif event == "error":
        driver.ledger.fail_receivers(PermissionDenied(""))
    else:
        driver.reply(Batch(TakeJobs(b"q"), [], driver.clock.now))
        assert (driver.ledger.needs_turn, driver.ledger.is_idle) == (True, False)

    assert other.send().command.offer == APART


def test_no_suspect_runs_alone_while_another_queue_is_taking_jobs(driver):
    other = Driver(driver)
    driver.want(is_slot=True)
    driver.ledger.waiting, other.ledger.offered = ALONE, TOGETHER

    assert driver.offer() == APART


def test_the_queue_with_the_most_dangerous_suspect_goes_first(driver):
    drivers = [driver, Driver(driver), Driver(driver)]
    for each, waiting in zip(drivers, (APART, ALONE, ALONE), strict=True):
        each.want(is_slot=True)
        each.ledger.waiting = waiting

    assert [each.offer() for each in drivers] == [None, ALONE, None]


def test_a_take_that_found_only_suspects_is_repeated_after_a_pause(driver):
    driver.take(is_slot=True, level=APART)
    driver.want(is_slot=True)
    for has_other_timer in (False, True):
        driver.reply(driver.send(), ready=1, waiting=APART)
        driver.sleep(SUSPECT_POLL_NS / S - 0.1)
        if has_other_timer:
            driver.ledger.on_timer()
        assert (driver.send(), driver.ledger.is_held_back) == (None, True)
        driver.sleep(0.1)
    driver.reply(driver.send(), [2], ready=1, waiting=APART)
    driver.want(is_slot=True)
    assert driver.send() is not None, "a take that got a job is repeated at once"
