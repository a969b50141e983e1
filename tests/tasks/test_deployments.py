"""Each wait of a workflow ends as it did before, or the run stops and says why."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import field, make_dataclass
from functools import partial, wraps
from itertools import count, product

import pytest
import trio

from huton.tasks import Retry, TaskFailed, Tasks
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from tests.tasks import random_deployments
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import in_memory_and_simulated, simulated, start_worker, work
from tests.tasks.timeout_styles import with_fail_after, with_timeout, with_wait, with_wait_for

slow = pytest.mark.slow


def shop(limit, effects, *, audits=False):
    tasks = Tasks("unused")

    @tasks.workflow(tries=1)
    async def order(context):
        if audits:
            await context.step("audit", effects.append, "audit")
        action = "ship" if await limit(1, lambda: context.event("paid")) else "release"
        await context.step(action, effects.append, action)
        await context.event("archived")

    return tasks


def expired_order(tasks):
    run = tasks.registered["order"].enqueue()
    work(tasks, "asyncio", 1.2)
    run.send("paid", True)
    run.send("archived")
    return run


async def without_timeout(_seconds, wait):
    return await wait()


async def without_cancelling(seconds, wait):
    return (await asyncio.wait([asyncio.ensure_future(wait())], timeout=seconds))[0]


@in_memory_and_simulated
def test_an_expiry_survives_another_function_and_an_added_step(_tasks):
    run = expired_order(shop(with_timeout, effects := []))
    work(shop(with_wait_for, effects, audits=True), "asyncio")

    assert (run.result(0), effects) == (None, ["release", "audit"])


@pytest.mark.parametrize(
    ("limit", "reason"),
    [
        (with_wait, "the wait 'paid' was interrupted by <timeout 1 in _wait at 0>"),
        (without_cancelling, "<timeout 1 in _wait at 0> has expired"),
    ],
)
@in_memory_and_simulated
def test_a_run_stops_without_its_expired_timeout_and_a_rollback_resumes_it(_tasks, limit, reason):
    run = expired_order(old := shop(limit, effects := []))
    work(shop(without_timeout, effects), "asyncio", 1.2)

    [error] = run.info().errors
    assert f"ReplayMismatch: {reason}" in error
    work(old, "asyncio", 1.2)
    assert (run.result(0), effects) == (None, ["release"])


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_a_timeout_in_a_generator_is_refused_once_it_is_due(tasks, style, caplog):
    @tasks.workflow
    async def flow(context):
        async def answers():
            yield await (with_fail_after if style == "trio" else with_wait_for)(1, lambda: context.event("answer"))

        return [each async for each in answers()]

    answered, unanswered = flow.enqueue(), flow.enqueue()
    work(tasks, style)
    assert "cannot follow at the wait 'answer'" in caplog.text
    answered.send("answer", 1)
    work(tasks, style, 1.2)

    assert answered.result(0) == [1]
    with pytest.raises(TaskFailed, match=r"InvalidRequest: .*'answer'.*context\.timeout"):
        unanswered.result(0)


@in_memory_and_simulated
def test_a_timer_is_refused_only_if_it_moves_the_workflow(tasks):
    @tasks.workflow
    async def flow(context, cancels):
        asyncio.get_running_loop().call_later(1, asyncio.current_task().cancel if cancels else int)
        await context.sleep("pause", 2)

    start_worker(tasks)
    harmless, cancelling = flow.enqueue(False), flow.enqueue(True)

    assert harmless.result(5) is None
    with pytest.raises(TaskFailed, match=r"context\.timeout"):
        cancelling.result(0)


@pytest.mark.parametrize("style", ["awork", "trio"])
@in_memory_and_simulated
def test_a_native_timeout_around_a_polling_step_is_refused_once_it_is_due(tasks, style):
    def poll():
        raise Retry(0.5, use_try=False)

    @tasks.workflow
    async def flow(context):
        await (with_fail_after if style == "trio" else with_timeout)(1.5, lambda: context.step("poll", poll))

    run = flow.enqueue()
    work(tasks, style, 0.6)
    assert run.info().status == "ready"
    work(tasks, style, 1)

    with pytest.raises(TaskFailed, match=r"InvalidRequest: .*'poll'.*context\.timeout"):
        run.result(0)


def nested_gather(depth=15):
    async def inner():
        await (nested_gather(depth - 1) if depth else asyncio.sleep(0))

    return asyncio.gather(inner())


BUSY = {
    "executor": lambda: asyncio.get_running_loop().run_in_executor(None, time.sleep, 0.3),
    "future": lambda: asyncio.wrap_future(ThreadPoolExecutor().submit(time.sleep, 0.3)),
    "gather": nested_gather,
}


@slow
@pytest.mark.parametrize("style", ["asyncio", "awork"])
@simulated
def test_a_busy_branch_reaches_its_step(tasks, style):
    sent = []

    @tasks.workflow(tries=1)
    async def flow(context, kind, is_main):
        async def send():
            await BUSY[kind]()
            await context.step("send", sent.append, (kind, is_main))

        withdrawn = asyncio.ensure_future(context.event("withdrawn"))
        await (send() if is_main else asyncio.gather(send(), withdrawn))

    flow.enqueue_many(cases := [(kind, is_main) for kind in BUSY for is_main in (False, True)])
    work(tasks, style)

    assert sorted(sent) == cases


@in_memory_and_simulated
def test_a_wait_that_a_bug_has_cancelled_continues_after_the_fix(tasks):
    fixes = []

    @tasks.workflow(tries=1)
    async def flow(context):
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(context.event, "answer")
                await context.step("ask", int)
                fixes.index(None)
        finally:
            await context.step("clean up", int)

    run = flow.enqueue()
    work(tasks, "trio")
    fixes.append(None)
    assert run.retry()
    run.send("answer")
    work(tasks, "trio")

    assert run.result(0) is None


@simulated
def test_an_enqueued_value_may_gain_fields_after_its_run_was_deleted(_tasks):
    mails = []

    def version(*fields):
        tasks, kind = Tasks("unused"), make_dataclass("Order", [("id", int), *fields])

        def confirm(order):
            mails.append(order.id)

        def fulfil(context, order):
            tasks.registered["confirm"].enqueue(order)
            context.event("shipped")

        confirm.__annotations__["order"] = fulfil.__annotations__["order"] = kind
        tasks.task(confirm)
        return tasks, tasks.workflow(fulfil)

    tasks, fulfil = version()
    run = fulfil.enqueue({"id": 7})
    tasks.work(burst=True)
    assert tasks.run(run.info().steps[0].value).delete()
    run.send("shipped")
    version(("note", str, ""), ("serial", int, field(default_factory=count().__next__)))[0].work(burst=True)

    assert (run.result(0), mails) == (None, [7])


@pytest.mark.parametrize("limit", [0.5, 60])
@in_memory_and_simulated
def test_a_removed_enqueue_does_not_fail_the_next_one(tasks, limit):
    mails, greetings = [], ["welcome"]
    mail = tasks.task(lambda subject: mails.append(subject), name="mail")

    @tasks.workflow
    def flow(context):
        for subject in greetings:
            mail.enqueue(subject)
        with suppress(TimeoutError), context.timeout("limit", limit):
            context.sleep("trial", 1)
        mail.enqueue("invoice")
        context.sleep("rest", 0)

    run = flow.enqueue()
    work(tasks, "plain")
    greetings.clear()
    work(tasks, "plain", 1.2)

    assert (run.result(0), mails) == (None, ["welcome", "invoice"])


@pytest.mark.parametrize(
    ("style", "limit"),
    [*product(["asyncio", "awork"], [with_wait_for, with_wait]), ("awork", with_timeout), ("trio", with_fail_after)],
)
@in_memory_and_simulated
def test_reordered_branches_keep_their_deadlines(tasks, style, limit):
    limits, expired = [("payment", 1), ("review", 100)], []

    @tasks.workflow
    async def flow(context):
        async def branch(name, seconds):
            await limit(seconds, partial(context.event, name))
            await context.step(f"expire {name}", expired.append, name)

        await concurrently(*[partial(branch, *each) for each in limits])

    flow.enqueue()
    work(tasks, style)
    limits.reverse()
    work(tasks, style, 1.2)

    assert expired == ["payment"]


@slow
@pytest.mark.parametrize("seed", [*range(8, 20), 5590342])
def test_random_edits_keep_the_promise(seed):
    assert random_deployments.check_seed(seed).total() == random_deployments.ROUNDS


@slow
@pytest.mark.parametrize("seed", range(4))
def test_random_edits_within_a_block_forget_no_wait(seed):
    assert random_deployments.check_seed(seed, random_deployments.play_in_block).total() == 1


@pytest.mark.parametrize(("kind", "verdict"), [(int, "same"), (list, "unchecked")])
@in_memory_and_simulated
def test_a_dry_run_does_not_vouch_for_an_unread_result_that_does_not_fit(tasks, kind, verdict):
    def deploy(tasks, kind):
        def price():
            return 5

        price.__annotations__["return"] = kind
        child = tasks.task(price)

        @tasks.workflow
        def flow(context):
            started = context.start("price", child)
            context.event("go")
            return context.result(started)

        return flow

    run = deploy(tasks, int).enqueue()
    tasks.work(burst=True)
    deploy(new := Tasks("unused"), kind)

    assert Replayer(new, ASYNCIO, 60).check(run.id).verdict == verdict


@in_memory_and_simulated
def test_a_dry_run_leaves_an_unread_event_unchecked(tasks):
    @tasks.workflow
    def flow(context):
        for name in ("go", "amount", "end"):
            context.event(name)

    run, findings = flow.enqueue(), []
    for name in ("amount", "go"):
        run.send(name, 5)
        findings.append(Replayer(tasks, ASYNCIO, 60).check(run.id))

    assert [(each.verdict, each.names) for each in findings] == [("unchecked", ()), ("same", ())]
    assert "the event 'amount'" in findings[0].reason


@pytest.mark.parametrize(("has_hook", "verdict"), [(True, "unchecked"), (False, "broken")])
@in_memory_and_simulated
def test_a_dry_run_does_not_blame_the_code_for_the_hooks_that_it_skips(tasks, has_hook, verdict):
    clients = {"mail": int}
    if has_hook:
        tasks.on_start(lambda: clients.update(mail=int))

    @tasks.workflow
    def flow(context):
        context.step("welcome", clients["mail"])
        context.event("confirmed")

    run = flow.enqueue()
    tasks.work(burst=True)
    clients.clear()

    assert Replayer(tasks, ASYNCIO, 60).check(run.id).verdict == verdict


def traced(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def declare_order(parameters, style, *, strict=True):
    """Return a new ``Tasks`` object, and its workflow with these *parameters*."""
    tasks, names = Tasks("unused"), {}
    exec(f"{'async ' * ('async' in style)}def order(context, {parameters}): return 'done'", names)
    function = traced(names["order"]) if "decorated" in style else names["order"]
    return tasks, tasks.workflow(function, name="order", strict=strict, tries=1)


@slow
@pytest.mark.parametrize("style", ["plain", "async", "decorated", "decorated async"])
@pytest.mark.parametrize(
    ("args", "kwargs"), [([1], {"gift": True}), ([1, True], {}), ([1, True], {"note": ""})], ids=str
)
@simulated
def test_a_strict_run_waits_for_a_worker_that_has_its_parameter(tasks, style, args, kwargs):
    old, _ = declare_order("number, *, note=''" if "decorated" in style or not kwargs else "number, note=''", style)
    new, order = declare_order("number, gift=False, note=''", style)
    run = order.enqueue(*args, **kwargs)
    work(old, "plain", 2)
    info = run.info()

    assert (info.status, ["ReplayMismatch" in each for each in info.errors]) == ("ready", [True])
    work(new, "plain", 5)
    assert (run.result(0), run.info().attempt) == ("done", 1)


@slow
@pytest.mark.parametrize(
    ("parameters", "style", "strict"),
    [
        ("number", "plain", False),
        ("number, gift, note", "plain", True),
        ("number, gift, note", "decorated", True),
        ("number: list, gift", "plain", True),
        ("gift, number", "plain", True),
    ],
)
@simulated
def test_other_arguments_that_do_not_fit_fail_the_run(tasks, parameters, style, strict):
    run = declare_order("number, gift=False", style)[1].enqueue(1, gift=True)
    work(declare_order(parameters, style, strict=strict)[0], "plain")

    assert run.info().status == "failed"


@slow
@pytest.mark.parametrize(("args", "kwargs"), [([], {"session": 1}), ([1], {})], ids=str)
@simulated
def test_an_argument_that_a_decorator_adds_by_mistake_fails_the_run(tasks, args, kwargs):
    def order(context):
        return "done"

    wrapper = wraps(order)(lambda *given: order(*given, *args, **kwargs))
    run = tasks.workflow(wrapper, name="order", strict=True, tries=1).enqueue()
    work(tasks, "plain")

    assert run.info().status == "failed"
