"""An ``InvalidRequest`` that a workflow has caught from a call of its context is the same in every replay."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

import huton
from huton.tasks import Fail, StepFailed, TaskFailed, Tasks
from tests.tasks.simulated import WORKERS, simulated, start_worker, start_worker_on

LIMIT = 4000


@pytest.fixture
def small(tmp_path):
    """Tasks on a node with a low ``max_value_bytes``."""
    tasks = Tasks("unused")
    with huton.sync.open(tmp_path, max_value_bytes=LIMIT, shared=False) as node, tasks.use(node):
        yield tasks


def resume(tasks, run):
    tasks.work(burst=True)
    run.send("go")
    tasks.work(burst=True)
    assert run.info().status == "successful"
    return run.result()


@pytest.mark.real_time
@pytest.mark.parametrize("method", ["step", "transact", "start"])
@pytest.mark.parametrize("value", ["x" * LIMIT, object()], ids=["oversized", "unencodable"])
def test_a_value_that_cannot_be_stored(small, method, value):
    values, seen = ["fits", value], []
    child = small.task(name="child")(lambda it: None)
    expected = StepFailed if method == "transact" else huton.InvalidRequest

    @small.workflow
    def flow(context):
        try:
            arguments = (child, values.pop()) if method == "start" else (lambda *_: values.pop(),)
            getattr(context, method)("export", *arguments)
        except expected as error:
            seen.append((type(error), str(error).splitlines()[-1], getattr(error, "code", None)))
            context.step("refund", int)
        context.event("go")

    resume(small, flow.enqueue())

    assert seen == [seen[0]] * 2


@pytest.mark.real_time
@pytest.mark.parametrize("source", ["step", "child"])
def test_an_oversized_error_is_shortened(small, source):
    calls = []

    def fail():
        calls.append(None)
        raise ValueError("é" * LIMIT)

    child = small.task(tries=1)(fail)

    @small.workflow(tries=1)
    def flow(context):
        try:
            return context.step("a", fail) if source == "step" else context.result(context.start("a", child))
        except (StepFailed, TaskFailed) as error:
            context.step("refund", int)
            context.event("go")
            return error.error_type

    assert resume(small, flow.enqueue()) == "builtins.ValueError"
    assert len(calls) == 1


@pytest.mark.parametrize("method", ["start", "enqueue"])
@simulated
def test_the_error_of_a_hook_gets_another_try(tasks, method):
    errors, calls = [ConnectionError("no tracer")], []
    child = tasks.task(name="child")(lambda it: calls.append(it))

    @tasks.on_enqueue
    def trace(name, headers):
        if name == "child" and errors:
            raise errors.pop()

    @tasks.workflow(backoff=0)
    def flow(context):
        try:
            context.start("a", child, "ship") if method == "start" else child.enqueue("ship")
        finally:
            context.step("clean up", int)
        context.sleep("pause", 5)

    start_worker(tasks)
    flow.enqueue().result()

    assert calls == ["ship"]


@pytest.mark.parametrize("worker", WORKERS)
@simulated
def test_an_async_workflow_within_a_timeout(tasks, worker):
    values = ["fits", object()]

    @tasks.workflow
    async def flow(context):
        with suppress(TimeoutError), context.timeout("limit", 5):
            with suppress(huton.InvalidRequest):
                return await context.step("export", values.pop)
            await context.sleep("short", 1)
            await context.event("never")
        await context.sleep("pause", 1)
        return "refunded"

    start_worker_on(tasks, worker)

    assert flow.enqueue().result() == "refunded"


@simulated
def test_branches_see_the_error_in_the_same_order(tasks):
    orders = []

    @tasks.workflow
    async def flow(context):
        async def branch(name, delay, value):
            with suppress(huton.InvalidRequest):
                await context.step(name, asyncio.sleep, delay, value)
            orders.append(name)

        await asyncio.gather(branch("c", 3, 0), branch("b", 2, object()), branch("a", 1, 0))
        await context.sleep("pause", 1)

    start_worker(tasks)
    flow.enqueue().result()

    assert "".join(orders) == "abcabc"


@pytest.mark.parametrize("is_saved", [True, False])
@simulated
def test_retry_repeats_the_step_that_has_failed_the_run(tasks, is_saved):
    values = ["fits", object()]

    @tasks.workflow
    def flow(context):
        try:
            return context.step("export", values.pop)
        except huton.InvalidRequest:
            if is_saved:
                context.sleep("pause", 1)
            raise

    start_worker(tasks)
    run = flow.enqueue()
    with pytest.raises(TaskFailed, match="cannot store"):
        run.result()
    run.retry()

    assert run.result() == "fits"


@simulated
def test_retry_repeats_the_step_after_an_enqueued_alert(tasks):
    values = ["fits", object()]
    alert = tasks.task(name="alert")(lambda: None)

    @tasks.workflow
    def flow(context):
        with suppress(huton.InvalidRequest):
            return context.step("export", values.pop)
        alert.enqueue()
        raise Fail("no export")

    start_worker(tasks)
    run = flow.enqueue()
    with pytest.raises(TaskFailed, match="no export"):
        run.result()
    run.retry()

    assert run.result() == "fits"
