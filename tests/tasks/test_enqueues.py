"""Each replay recognizes its calls of ``enqueue``, and one that was interrupted ends the same way again."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from dataclasses import field, make_dataclass
from functools import partial
from itertools import count

import pytest

import huton
from huton.tasks import StepFailed, Task, Tasks
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.runtimes import ASYNCIO, TRIO, complete
from huton.tasks._replay import Replayer
from huton.tasks._workflows import enqueues
from tests.tasks import random_deployments
from tests.tasks.random_workflows import concurrently, resolved
from tests.tasks.simulated import declare, every_style, in_memory, in_memory_and_simulated, work


async def named(context, body):
    with suppress(TimeoutError), context.timeout("limit", 1):
        await body()


async def sibling(context, body):
    async with asyncio.TaskGroup() as group:
        task = group.create_task(body())
        await context.sleep("limit", 1)
        task.cancel()


async def unlimited(_context, body):
    await body()


NAMED = [("plain", named), ("asyncio", named), ("trio", named)]
SIBLINGS = [("asyncio", sibling), ("trio", sibling)]


def shop(style, limit, mails, *, fields=(), last="closed", waits=True):
    tasks, kind = Tasks("unused"), make_dataclass("Mail", [("subject", str), *fields])

    def send(mail):
        mails.append(mail.subject)

    send.__annotations__["mail"] = kind
    task = tasks.task(send)
    enqueue = task.enqueue if style == "plain" else task.aenqueue

    async def order(context):
        async def ship():
            if waits:
                await resolved(context.event("paid"))
            for subject in ("packed", "shipped"):
                await resolved(enqueue(kind(subject)))

        await limit(context, ship)
        if last:
            await resolved(enqueue(kind(last)))
        await resolved(context.event("archived"))

    tasks.workflow((lambda context: complete(order(context))) if style == "plain" else order, name="order", tries=1)
    return tasks


def skip_shipping(tasks, style):
    """Return a run that was paid in time, but has reached its limit before a worker could react."""
    run = tasks.registered["order"].enqueue()
    work(tasks, style)
    run.send("paid")
    time.sleep(1.2)
    tasks.node.transact(lambda it: random_deployments.wake(tasks._connection.store(it), run.id))
    work(tasks, style)
    return run


def verdict(tasks, style, run):
    return Replayer(tasks, TRIO if style == "trio" else ASYNCIO, 60).check(run.id).verdict


def has_stopped(run):
    (error,) = (info := run.info()).errors
    return not info.finished_at and "with other arguments" in error.rpartition("ReplayMismatch: ")[2]


def finish(tasks, style, run):
    assert verdict(tasks, style, run) == "same"
    run.send("archived")
    work(tasks, style)
    assert run.result(0) is None


@pytest.mark.parametrize(("style", "limit"), [*NAMED, *SIBLINGS])
@in_memory_and_simulated
def test_a_skipped_call_is_skipped_again(_tasks, style, limit):
    tasks = shop(style, limit, mails := [])
    finish(tasks, style, skip_shipping(tasks, style))

    assert mails == ["closed"]


@pytest.mark.parametrize("last", ["closed", "packed", None])
@pytest.mark.parametrize(("style", "limit"), NAMED)
@in_memory_and_simulated
def test_a_skipped_call_may_gain_fields(_tasks, style, limit, last):
    run = skip_shipping(shop(style, limit, mails := [], last=last), style)
    finish(shop(style, limit, mails, last=last, fields=[("note", str, "")]), style, run)

    assert mails == ([last] if last else [])


@pytest.mark.parametrize(("style", "limit"), SIBLINGS)
@in_memory_and_simulated
def test_a_run_without_a_replay_log_skips_the_call_again(_tasks, style, limit):
    tasks = shop(style, limit, mails := [])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ReplayLog, "save", lambda _self, _store, state: state)  # As in version 0.5.
        run = skip_shipping(tasks, style)
    finish(tasks, style, run)

    assert mails == ["closed"]


@pytest.mark.parametrize(("style", "limit"), NAMED)
@in_memory_and_simulated
def test_removing_the_timeout_of_a_skipped_call_stops_the_run(_tasks, style, limit):
    run = skip_shipping(tasks := shop(style, limit, mails := []), style)
    edited = shop(style, unlimited, mails)
    assert verdict(edited, style, run) == "broken"
    run.send("archived")
    work(edited, style)
    assert "ReplayMismatch" in run.info().errors[-1]
    work(tasks, style, 10)

    assert (run.result(0), mails) == (None, ["closed"])


@pytest.mark.parametrize(("style", "limit"), [*NAMED[1:], *SIBLINGS])
@in_memory_and_simulated
def test_a_slow_call_is_interrupted_again(_tasks, style, limit, monkeypatch):
    tasks, add, delays = shop(style, limit, mails := [], waits=False), Task._add, [2]

    async def add_slowly(task, runtime, *args, **kwargs):
        await runtime.sleep(delays.pop() if delays else 0)
        return await add(task, runtime, *args, **kwargs)

    run = tasks.registered["order"].enqueue()
    monkeypatch.setattr(Task, "_add", add_slowly)
    work(tasks, style)
    finish(tasks, style, run)

    assert sorted(mails) == ["closed", "packed"]


@pytest.mark.parametrize(("style", "limit"), [("trio", named), ("asyncio", sibling)])
@in_memory_and_simulated
def test_a_later_cancellation_does_not_hide_changing_arguments(tasks, style, limit):
    send = tasks.task(lambda _at: None, name="send")

    @tasks.workflow
    async def order(context):
        async def remind():
            await send.aenqueue(time.time())
            await context.event("paid")

        await limit(context, remind)

    run = order.enqueue()
    work(tasks, style)
    work(tasks, style, 1.2)

    assert has_stopped(run)


@in_memory_and_simulated
def test_the_next_try_makes_a_call_that_a_failure_has_cancelled(tasks):
    mails, divisors = [], [1, 0]
    send = tasks.task(lambda subject: mails.append(subject), name="send")

    @tasks.workflow(backoff=0)
    async def order(_context):
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(send.aenqueue("packed"))
                await asyncio.sleep(0)
                return 1 / divisors.pop()
        finally:
            await send.aenqueue("closed")

    run = order.enqueue()
    work(tasks, "asyncio", 1)

    assert (run.result(0), sorted(mails)) == (1, ["closed", "packed"])


@pytest.mark.slow
def test_a_timeout_that_expires_together_with_a_sleep():
    assert random_deployments.check_seed(14391837).total() == random_deployments.ROUNDS


@pytest.mark.slow
def test_a_removed_call_that_lets_an_enqueue_overtake_a_saved_one():
    assert random_deployments.check_seed(10536).total() == random_deployments.ROUNDS


@every_style
@pytest.mark.parametrize("recovery", ["next try", "other error", "retry", "retry after refund"])
@in_memory
def test_a_call_that_has_reacted_to_a_forgotten_failure_holds_up_no_other(tasks, style, recovery):
    mails, errors = [], ["ValueError", "KeyError"] if recovery == "other error" else ["KeyError"]
    task = tasks.task(lambda subject: mails.append(subject), name="mail")
    enqueue, alerts = task.enqueue if style == "plain" else task.aenqueue, errors[::-1]

    def charge():
        if errors:
            raise KeyError if errors.pop() == "KeyError" else ValueError

    async def flow(context):
        try:
            await resolved(context.step("charge", charge))
        except StepFailed as error:
            if recovery == "retry after refund":
                await resolved(context.step("refund", int))
            await resolved(enqueue(error.error_type.removeprefix("builtins.")))
            raise
        await resolved(enqueue("paid"))
        await resolved(context.sleep("replay", 0))

    run = declare(tasks, style, flow, tries=1 if recovery.startswith("retry") else 3).enqueue()
    work(tasks, style, 5, 5)
    if recovery.startswith("retry"):
        run.retry(force=True)
        work(tasks, style)

    assert (run.info().status, mails) == ("successful", [*alerts, "paid"]), run.info().errors
    assert len(run.info().errors) == len(alerts)


@every_style
@in_memory
def test_a_call_that_has_reacted_to_a_saved_failure_must_keep_its_arguments(tasks, style):
    mails, numbers = [], count()
    task = tasks.task(lambda number: mails.append(number), name="mail")

    async def flow(context):
        with suppress(StepFailed):
            await resolved(context.step("charge", int, "x"))
        await resolved((task.enqueue if style == "plain" else task.aenqueue)(next(numbers)))
        await resolved(context.sleep("replay", 1))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.2)

    assert (has_stopped(run), mails) == (True, [0])


def mailer(script, mails, *, fields=(), style="plain"):
    """Return tasks whose workflow enqueues a mail for each letter of *script*, and waits at each digit."""
    tasks, line = Tasks("unused"), make_dataclass("Line", [("text", str), *fields])
    kind = make_dataclass("Mail", [("lines", list[line])])

    def send(mail):
        mails.append(mail.lines[0].text)

    send.__annotations__["mail"] = kind
    task = tasks.task(send)

    async def order(context):
        async def call(letter):
            ids.append((await resolved((task.enqueue if style == "plain" else task.aenqueue)(kind([line(letter)])))).id)

        ids = []
        for word in script.split():
            if word.isdigit():
                await resolved(context.event(word))
            elif style == "plain":
                for letter in word:
                    await call(letter)
            else:
                await concurrently(*[partial(call, letter) for letter in word])
        return len(set(ids))

    function = (lambda context: complete(order(context))) if style == "plain" else order
    tasks.workflow(function, name="order", strict=False)
    return tasks


SERIAL = [("serial", int, field(default_factory=count().__next__))]


@pytest.mark.parametrize("style", ["plain", "asyncio"])
@pytest.mark.parametrize("fields", [[], SERIAL], ids=["same class", "new field"])
@pytest.mark.parametrize(
    ("before", "after", "added"),
    [
        ("a a b", "a a b", ""),
        ("a a b", "b a a", ""),
        ("a a", "a a a", "a"),
        ("ab", "ba c", "c"),
        ("a 1 b", "1 b", ""),
        ("a 1 b", "1 b a", ""),
        ("a 1 b", "1 b c", "c"),
        ("a 1 b", "1 c b", None),
        ("a", "b a", None),
        ("a", "b", None),
    ],
)
@in_memory
def test_a_replay_recognizes_its_saved_calls_and_stops_at_a_new_one_before_them(
    _tasks, style, fields, *, before, after, added
):
    run = (tasks := mailer(f"{before} 2", mails := [], style=style)).registered["order"].enqueue()
    for event in "12":
        work(tasks, style)
        run.send(event)
    mails.clear()
    work(mailer(f"{after} 2", mails, fields=fields, style=style), style)

    assert "".join(mails) == (added or "")
    if added is None:
        assert has_stopped(run)
        work(tasks, style, 2)
        assert (run.result(0), mails) == (sum(map(str.isalpha, before)), [])
    else:
        assert run.result(0) == sum(map(str.isalpha, after))


@pytest.mark.parametrize(("style", "limit"), NAMED[1:])
@in_memory
def test_an_expired_timeout_does_not_hide_a_new_call_before_a_saved_one(tasks, style, limit):
    """If the timeout interrupted the new call, the run would succeed without the result of its saved step."""
    send, added = tasks.task(lambda _subject: None, name="send"), []

    async def order(context):
        async def reserve():
            await context.event("paid")
            for subject in added:
                await send.aenqueue(subject)
            await context.step("reserve", int)
            await context.event("collected")

        await limit(context, reserve)
        await send.aenqueue("closed")
        await context.event("archived")

    run = declare(tasks, style, order).enqueue()
    work(tasks, style)
    run.send("paid")
    work(tasks, style, 1.2)
    added.append("thanks")
    run.send("archived")
    work(tasks, style)

    assert has_stopped(run)


@pytest.mark.parametrize("is_expired", [False, True])
@pytest.mark.parametrize("is_large", [False, True])
@in_memory
def test_large_arguments_can_be_compared_only_while_their_run_exists(_tasks, is_large, is_expired):
    padding = [("padding", str, "x" * enqueues.KEPT_CHARACTERS_MAX * is_large)]
    run = (tasks := mailer("a 1", mails := [], fields=padding)).registered["order"].enqueue()
    work(tasks, "plain")
    if is_expired:
        tasks.node.bucket("tasks").delete(f"{run.info().steps[0].value}/call")
    run.send("1")
    work(mailer("a 1", mails, fields=padding + SERIAL), "plain")

    assert (mails, run.info().status) == (["a"], "ready" if is_large and is_expired else "successful")


@in_memory
def test_a_saved_call_that_no_longer_loads_is_not_taken_for_a_new_one(_tasks):
    run = (tasks := mailer("a 1", mails := [], fields=[("note", str, "")])).registered["order"].enqueue()
    work(tasks, "plain")
    run.send("1")
    work(mailer("a 1", mails, fields=[("note", int, 0)]), "plain")

    assert (mails, run.info().status) == (["a"], "ready")


@in_memory
def test_a_rejected_call_is_rejected_again_and_counts_as_repeated(tasks):
    mail, hooks = tasks.task(lambda: None, name="mail"), []

    @tasks.on_enqueue
    def refuse(_task, _headers):
        if hooks:
            raise huton.InvalidRequest(hooks.pop())

    @tasks.workflow
    def flow(context):
        try:
            mail.enqueue()
        except huton.InvalidRequest as error:
            context.event("go")
            return str(error)

    run = flow.enqueue()
    hooks.append("refused")
    work(tasks, "plain")
    assert verdict(tasks, "plain", run) == "same"
    run.send("go")
    work(tasks, "plain")

    assert run.result(0) == "refused"
