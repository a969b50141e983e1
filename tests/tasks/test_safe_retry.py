"""``Run.retry`` lets no run succeed on top of a compensation, unless it is forced."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

import huton
from huton.tasks import EventTimeout, Fail, StepFailed, TaskFailed
from tests.tasks.random_workflows import resolved
from tests.tasks.simulated import declare, every_style, in_memory, in_memory_and_simulated, work

FAILURES = ("step", "transact", "child", "event", "block", "body")
REACTIONS = (None, "step", "transact", "start", "enqueue", "keyed")
ENDINGS = ("raise", "replace", "later")


class Trip:
    """Books a flight. Its hotel fails as *failure* until ``is_fixed``, and the *reaction* then refunds the flight."""

    def __init__(self, tasks, style, failure, reaction, ending):
        self.booked, self.is_fixed = set(), False
        self.style, self.failure, self.reaction, self.ending = style, failure, reaction, ending
        self.hotel = tasks.task(self.book_hotel, name="hotel", tries=1)
        self.refund = tasks.task(self.refund_flight, name="refund")
        self.flow = declare(tasks, style, self.run, tries=1)

    def book_hotel(self, *_):
        if not self.is_fixed:
            raise LookupError("no rooms")

    def refund_flight(self, *_):
        self.booked.discard("flight")

    async def run(self, context):
        await resolved(context.step("flight", self.booked.add, "flight"))
        try:
            await self.try_hotel(context)
        except StepFailed, TaskFailed, EventTimeout, TimeoutError, LookupError:
            if self.ending != "later":
                await self.react(context)
                if self.ending == "raise":
                    raise
                raise Fail("no hotel") from None
        else:
            return "booked"
        await self.react(context)
        raise Fail("no hotel")

    async def try_hotel(self, context):
        if self.failure == "body":
            self.book_hotel()
        elif self.failure == "child":
            await resolved(context.result(await resolved(context.start("hotel", self.hotel))))
        elif self.failure == "event":
            await resolved(context.event("hotel", timeout=1))
        elif self.failure == "block":
            with context.timeout("limit", 1):
                await resolved(context.event("hotel"))
        else:
            await resolved(getattr(context, self.failure)("hotel", self.book_hotel))

    async def react(self, context):
        if self.reaction in ("enqueue", "keyed"):
            task = self.refund.using(key="k") if self.reaction == "keyed" else self.refund
            await resolved(task.enqueue() if self.style == "plain" else task.aenqueue())
        elif self.reaction is not None:
            target = self.refund if self.reaction == "start" else self.refund_flight
            await resolved(getattr(context, self.reaction)("refund", target))


def cases():
    """Every combination, each in one of the styles."""
    random = Random(0)
    for failure in FAILURES:
        for reaction in REACTIONS:
            for ending in ENDINGS:
                yield random.choice(["plain", "asyncio", "trio"]), failure, reaction, ending


@pytest.mark.parametrize(("style", "failure", "reaction", "ending"), list(cases()))
@in_memory
def test_a_retry_never_books_a_trip_whose_flight_was_refunded(tasks, style, failure, reaction, ending):
    trip = Trip(tasks, style, failure, reaction, ending)
    run = trip.flow.enqueue()
    work(tasks, style, 2)
    assert run.info().status == "failed"
    trip.is_fixed, refusal = True, None

    try:
        run.retry()
    except huton.InvalidRequest as error:
        refusal = str(error)
        assert run.info().status == "failed"
        assert run.retry(force=True)
    run.send("hotel")
    work(tasks, style, 2)

    if refusal is None:
        assert run.info().status != "successful" or trip.booked == {"flight"}
    else:
        assert reaction is not None
        assert "refund" in refusal
        assert "'flight'" not in refusal
        assert "a new run would repeat every step" in refusal
    if ending != "later":
        assert (refusal is None, run.result(0)) == (reaction is None, "booked")


@every_style
@in_memory_and_simulated
def test_a_retry_does_not_resume_a_compensated_grandchild(tasks, style):
    trip = Trip(tasks, style, "step", "step", "raise")
    middle = tasks.workflow(lambda context: context.result(context.start("trip", trip.flow)), name="middle")
    run = tasks.workflow(lambda context: context.result(context.start("middle", middle)), name="root").enqueue()
    work(tasks, style)
    trip.is_fixed = True

    with pytest.raises(huton.InvalidRequest, match=r"would resume a child, but flow\[\w+\] has saved 'refund'"):
        run.retry()
    assert run.info().status == "failed"
    assert run.retry(force=True)
    work(tasks, style)
    assert run.result(0) == "booked"


@in_memory
def test_a_child_whose_failure_was_handled_is_no_obstacle(tasks):
    trip, divisors = Trip(tasks, "plain", "step", "step", "raise"), [1, 0]

    @tasks.workflow(tries=1)
    def root(context):
        with suppress(TaskFailed):
            context.result(context.start("trip", trip.flow))
        context.step("apologize", int)
        return context.step("divide", lambda: 1 // divisors.pop())

    run = root.enqueue()
    work(tasks, "plain")
    assert run.retry()
    work(tasks, "plain")

    assert run.result(0) == 1


@in_memory
def test_a_retry_continues_a_compensation_that_has_failed(tasks):
    divisors = [1, 0]

    @tasks.workflow(tries=1)
    def flow(context):
        try:
            context.step("hotel", lambda: 1 / 0)
        except StepFailed:
            context.step("refund", int)
            return context.step("notify", lambda: 1 // divisors.pop())

    run = flow.enqueue()
    work(tasks, "plain")
    assert run.retry()
    work(tasks, "plain")

    assert run.result(0) == 1


@pytest.mark.slow
@in_memory_and_simulated
def test_force_is_a_flag(tasks):
    with pytest.raises(huton.InvalidRequest, match="True or False"):
        tasks.run("0" * 32).retry(force="no")
