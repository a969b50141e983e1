"""An ``InvalidRequest`` that a workflow has caught from a call of its context is the same in every replay."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

import huton
from huton._runtime.runs.records import evolve
from huton.tasks import Fail, StepFailed, TaskFailed, Tasks
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from tests.tasks.random_workflows import resolved
from tests.tasks.simulated import (
    WORKERS,
    declare,
    every_style,
    in_memory,
    simulated,
    start_worker,
    start_worker_on,
    work,
)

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
        context.start("a", child, "ship") if method == "start" else child.enqueue("ship")
        context.sleep("pause", 5)

    start_worker(tasks)
    flow.enqueue().result()

    assert calls == ["ship"]


class OverQuota(huton.InvalidRequest):
    """A hook's own kind of refusal."""


@every_style
@pytest.mark.parametrize("kind", [PermissionError, OverQuota, "local"])
@pytest.mark.parametrize("method", ["start", "enqueue", "keyed"])
@in_memory
def test_a_caught_error_of_a_hook_is_the_same_in_every_replay(tasks, style, method, kind):
    class Local(Exception):
        pass

    kind, seen, refusals = Local if kind == "local" else kind, [], []
    child = tasks.task(lambda: None, name="child")
    child = child.using(key="k") if method == "keyed" else child
    enqueue = child.enqueue if style == "plain" else child.aenqueue

    @tasks.on_enqueue
    def refuse(name, _headers):
        if name == "child":
            refusals.append(name)
            raise kind("over quota")

    async def flow(context):
        try:
            await resolved(context.start("a", child) if method == "start" else enqueue())
        except kind as error:
            seen.append(str(error))
            await resolved(context.step("fall back", int))
        await resolved(context.event("go"))
        await resolved(context.step("finish", int))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    assert Replayer(tasks, ASYNCIO, 60).check(run.id).verdict == "same"
    run.send("go")
    work(tasks, style)

    assert (run.result(0), run.info().errors) == (None, [])
    assert (seen, refusals) == (["over quota"] * 3, ["child"])


@every_style
@in_memory
def test_a_dry_run_cannot_judge_a_run_of_version_0_8_that_has_caught_the_error_of_a_hook(tasks, style):
    child = tasks.task(lambda: None, name="child")

    @tasks.on_enqueue
    def refuse(name, _headers):
        if name == "child":
            raise PermissionError

    async def flow(context):
        with suppress(PermissionError):
            await resolved(context.start("a", child))
        await resolved(context.step("fall back", int))
        await resolved(context.event("go"))

    def store_as_version_0_8(transaction):
        store = tasks._connection.store(transaction)
        store.bucket.delete(*[each.key for each in store.bucket.scan(f"{run.id}/rejected/")])
        store.save(run.id, state := store.state(run.id), evolve(state, guarded=None))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    tasks.node.transact(store_as_version_0_8)
    finding = Replayer(tasks, ASYNCIO, 60).check(run.id)
    run.send("go")
    work(tasks, style)

    assert (finding.verdict, finding.names, run.result(0)) == ("unchecked", ("flow",), None)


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
    with pytest.raises(huton.InvalidRequest, match="has called 'export', but could not store the result"):
        run.retry()
    run.retry(force=True)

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
    with pytest.raises(huton.InvalidRequest, match="has called 'export', but could not store the result"):
        run.retry()
    run.retry(force=True)

    assert run.result() == "fits"
