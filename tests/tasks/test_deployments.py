"""Each wait of a workflow ends as it did before, or the run stops and says why."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import field, make_dataclass
from functools import partial, wraps
from itertools import count

import pytest

from huton.tasks import Tasks
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from tests.tasks import random_deployments
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import in_memory, in_memory_and_simulated, simulated, work

slow = pytest.mark.slow


@in_memory_and_simulated
def test_a_wait_that_a_bug_has_cancelled_continues_after_the_fix(tasks):
    fixes = []

    @tasks.workflow(tries=1)
    async def flow(context):
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(context.event("answer"))
                await context.step("ask", int)
                fixes.index(None)
        finally:
            await context.step("clean up", int)

    run = flow.enqueue()
    work(tasks, "trio")
    fixes.append(None)
    assert run.retry(force=True)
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

    @tasks.workflow(strict=False)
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


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_reordered_branches_keep_their_deadlines(tasks, style):
    limits, expired = [("payment", 1), ("review", 100)], []

    @tasks.workflow
    async def flow(context):
        async def branch(name, seconds):
            with suppress(TimeoutError), context.timeout(name, seconds):
                await context.event(name)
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


@pytest.mark.parametrize(("name", "names"), [("welcome", ()), ("renamed", ("flow",))])
@in_memory
def test_a_dry_run_does_without_a_hook_that_fails_outside_a_worker(tasks, name, names):
    session = {"step": "welcome", "open": True}

    @tasks.around
    def connect(_run):
        yield session["open"]

    @tasks.workflow(name="flow")
    def flow(context):
        context.step(session["step"], int)
        context.event("confirmed")

    run = flow.enqueue()
    tasks.work(burst=True)
    session = {"step": name}
    finding = Replayer(tasks, ASYNCIO, 60).check(run.id)

    assert (finding.verdict, finding.names) == ("unchecked", names)
    assert "a hook raises KeyError" in finding.reason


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
