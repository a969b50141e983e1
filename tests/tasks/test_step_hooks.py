"""``around`` hooks surround each step of a workflow, so a saved step has been committed by its hooks."""

from __future__ import annotations

import threading
import time
from collections import Counter
from contextlib import suppress
from contextvars import ContextVar
from random import Random

import pytest

from huton.tasks import StepFailed
from huton.tasks._calls.runtimes import current_runtime
from tests.tasks.random_workflows import resolved
from tests.tasks.simulated import declare, every_style, in_memory, simulated, work


class Database:
    """Each hook opens a transaction, which commits unless its block raises an error, or *refuses* says so."""

    def __init__(self, refuses=lambda: False):
        self.rows, self.refuses, self.pending = Counter(), refuses, ContextVar("pending")

    def hook(self, _run):
        assert self.pending.get(None) is None, "the hooks are nested"
        self.pending.set(pending := [])
        yield
        if pending and self.refuses():
            raise ConnectionError("the commit has failed")
        self.rows.update(pending)

    async def async_hook(self, run):
        await current_runtime().sleep(0.01)
        next(hook := self.hook(run))
        yield
        await current_runtime().sleep(0.01)
        next(hook, None)

    def insert(self, row):
        self.pending.get().append(row)


def check_random_failures(tasks, style, seed, *, is_async_hook=False):
    random = Random(seed)
    database = Database(lambda: random.random() < 0.2)
    tasks.around(database.async_hook if is_async_hook else database.hook)
    kinds = [random.choice(("plain", "plain") if style == "plain" else ("plain", "async", "lambda")) for _ in range(6)]

    def plain(row):
        database.insert(row)
        if random.random() < 0.2:
            raise ConnectionError(row)

    async def awaited(row):
        await current_runtime().sleep(0.1)
        plain(row)

    async def flow(context):
        async def step(row):
            function = {"plain": plain, "async": awaited, "lambda": lambda _: awaited(row)}[kinds[row]]
            await resolved(context.using(tries=20 if row % 2 else None, backoff=0).step(str(row), function, row))

        for row in range(4):
            await step(row)
            await resolved(context.sleep(f"pause {row}", 0))
        await (step(4) if style == "plain" else context.gather(step(4), step(5)))

    run = declare(tasks, style, flow, tries=20, backoff=0).enqueue()
    work(tasks, style)

    assert run.result(0) is None
    assert database.rows == {int(step.name): 1 for step in run.info().steps if step.kind == "step"}
    assert len(database.rows) == (5 if style == "plain" else 6)


@every_style
@pytest.mark.parametrize("seed", range(4))
@in_memory
def test_exactly_the_saved_steps_are_committed(tasks, style, seed):
    check_random_failures(tasks, style, seed)


@pytest.mark.slow
@pytest.mark.parametrize("style", ["asyncio", "trio"])
@pytest.mark.parametrize("seed", range(2))
@simulated
def test_exactly_the_saved_steps_are_committed_by_an_async_hook(tasks, style, seed):
    check_random_failures(tasks, style, seed, is_async_hook=True)


@every_style
@in_memory
def test_the_body_gets_the_variables_of_the_hooks_and_a_step_gets_those_of_the_body(tasks, style):
    tenant, phase, depths = ContextVar("tenant", default=""), ContextVar("phase"), []

    @tasks.around
    def select(_run):
        depths.append(1)
        tokens = tenant.set("acme"), phase.set("hook")
        yield
        for token in tokens:
            token.var.reset(token)
        depths.append(-1)

    async def flow(context):
        await resolved(context.sleep("replay", 0))
        seen = [tenant.get(), phase.get(), sum(depths)]
        phase.set("body")
        return [seen, await resolved(context.step("read", lambda: [tenant.get(), phase.get(), sum(depths)]))]

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert run.result(0) == [["acme", "hook", 0], ["acme", "body", 1]]
    assert depths == [1, -1] * 3


@pytest.mark.slow
@every_style
@simulated
def test_the_writes_of_transact_commit_with_its_result_after_the_hooks(tasks, style):
    refusals, local = [False, True], threading.local()
    key = ContextVar("key", default="count" if style == "plain" else "")
    database = Database(refusals.pop)
    tasks.around(database.hook)
    tasks.around(lambda _run: (yield setattr(local, "bucket", "acme")))

    @tasks.around
    async def select(_run):
        key.set("count")
        yield

    def count(transaction):
        database.insert("counted")
        return transaction.bucket(local.bucket).increment(key.get())

    async def flow(context):
        return await resolved(context.transact("count", count))

    run = declare(tasks, style, flow, backoff=0).enqueue()
    work(tasks, style)

    assert (run.result(0), tasks.node.bucket("acme").get("count"), database.rows) == (1, b"1", {"counted": 1})
    assert len(run.info().errors) == 1


@pytest.mark.slow
@every_style
@simulated
def test_a_step_that_was_given_up_commits_nothing(tasks, style):
    tasks.around((database := Database()).hook)

    async def flow(context):
        with suppress(StepFailed):
            await resolved(context.using(timeout=1).step("slow", lambda: database.insert("slow") or time.sleep(2)))
        await resolved(context.step("fallback", lambda: database.insert("fallback") or time.sleep(2)))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), database.rows) == (None, {"fallback": 1})


@every_style
@in_memory
def test_what_a_hook_enqueues_is_no_step(tasks, style):
    audit = tasks.task(lambda: None, name="audit")
    tasks.around(lambda run: (yield run.task == "flow" and audit.enqueue()))

    async def flow(context):
        await resolved(context.step("a", int))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), [step.name for step in run.info().steps]) == (None, ["a"])
