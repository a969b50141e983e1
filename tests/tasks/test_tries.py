"""Two promises, for every pool, runtime and kind of time limit.

1. A try is over when its function has ended. Neither its run, its limit nor its schedule starts another one before.
2. A function sees the worker's context and what the hooks have set, and the hooks see how the try has ended.
"""

from __future__ import annotations

import asyncio
import decimal
import runpy
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from contextvars import Context, ContextVar

import pytest
import trio

import huton
from huton.tasks import StepFailed, TaskFailed, Tasks
from huton.tasks._calls.runtimes import current_runtime
from huton.tasks._worker.registered import RegisteredTasks
from huton.tasks._worker.worker import Worker
from tests.support.waiting import DEADLINE_S, wait_until
from tests.tasks.pool_suite import Command
from tests.tasks.simulated import WORKERS, simulated, start_async, start_worker, start_worker_on

pytestmark = pytest.mark.slow

region = ContextVar("region", default=None)


def start_in_region(tasks, worker):
    """Start a worker without a grace period, and return a function that stops it."""
    stop = {"threads": threading, "asyncio": asyncio, "trio": trio}[worker].Event()
    portals = [lambda function: function()]

    def work():
        region.set("eu")
        tasks.work(stop=stop, grace=0)

    async def awork():
        region.set("eu")
        portals.append(current_runtime().portal())
        await tasks.awork(stop=stop, grace=0)
        await current_runtime().sleep(100)  # The end of a program also ends its threads.

    if worker == "threads":
        threading.Thread(target=work, daemon=True).start()
    else:
        start_async(awork, worker)
    return lambda: portals[-1](stop.set)


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("ending", ["timeout", "step timeout", "step timeout in a hook", "cancel", "stop"])
@pytest.mark.parametrize("successor", ["retry", "limit", "schedule"])
@simulated
def test_nothing_follows_a_try_until_its_function_has_ended(tasks, worker, ending, successor):
    starts, ids = [], []
    options = {"retry": {"tries": 2}, "limit": {"limit": 1}, "schedule": {"every": 1, "overlap": False}}[successor]

    def act():
        starts.append(time.monotonic())
        time.sleep(6 if len(starts) == 1 else 0)

    options = {"tries": 1, "strict": False, **options}  # The step has another name in each replay.

    @tasks.workflow(**options, backoff=0, lease=3, timeout=1 if ending == "timeout" else None)
    def flow(context):
        ids.append(context.id)
        context.using(timeout=1 if "step" in ending else None).step(f"act {len(ids)}", act)

    if "hook" in ending:
        tasks.around(lambda _run: (yield))
    for _ in range({"retry": 1, "limit": 2, "schedule": 0}[successor]):
        flow.enqueue()
    stop = start_in_region(tasks, worker)
    while not starts:
        time.sleep(0.1)
    start_worker(tasks)
    time.sleep(0.5)
    if ending == "stop":
        stop()
    elif ending == "cancel":
        tasks.run(ids[0]).cancel()
        if successor == "retry":
            tasks.run(ids[0]).retry()
    time.sleep(7.5)

    assert 6 <= starts[1] - starts[0] < 8


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize(("timeout", "step_timeout"), [(None, None), (9, None), (None, 9)])
@simulated
def test_a_step_sees_what_the_worker_the_hooks_and_the_workflow_have_set(tasks, worker, timeout, step_timeout):
    tenant, client, phase, tries = ContextVar("tenant"), ContextVar("client"), ContextVar("phase"), []
    local = threading.local()
    tasks.on_start(lambda: client.set("open"))

    @tasks.around
    def select_tenant(run):
        tries.append(run.attempt)
        tenant.set("acme")
        phase.set("hook")
        local.schema = "north"
        with suppress(ZeroDivisionError):
            yield

    @tasks.workflow(tries=1, timeout=timeout)
    def flow(context):
        phase.set("workflow")
        step = context.using(timeout=step_timeout).step
        with pytest.raises(StepFailed, match="ZeroDivisionError"):
            step("fail", lambda: 1 / 0)
        return step("read", lambda: [region.get(), client.get(), tenant.get(), phase.get(), local.schema])

    start_in_region(tasks, worker)

    assert flow.enqueue().result(5) == ["eu", "open", "acme", "workflow", "north"]
    assert tries == [1] * 3, "the hook is entered before the body, and for each step"


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize(("tries", "expected"), [(None, "fallback"), (2, "fallback"), (5, "late")])
@simulated
def test_a_workflow_continues_within_its_hooks_after_a_step_has_timed_out(tasks, worker, tries, expected):
    local, calls, ended = threading.local(), [], []

    @tasks.around
    def select_tenant(run):
        local.schema = "acme"
        yield
        ended.append(run.attempt)

    def act(name, seconds=0):
        calls.append((name, getattr(local, "schema", None)))
        time.sleep(seconds)
        return name

    @tasks.workflow(tries=1, strict=False)
    def flow(context):
        context.step("first", act, "first")
        with ThreadPoolExecutor() as executor:
            executor.submit(context.step, "beside", act, "beside", 1.5)
            try:
                return context.using(timeout=1, tries=tries, backoff=0).step("slow", act, "late", 4)
            except StepFailed:
                return context.step("fallback", act, "fallback")
            finally:
                context.step("last", act, "last")

    start_worker_on(tasks, worker)

    assert flow.enqueue().result(5 if expected == "late" else 3.5) == expected
    time.sleep(4)
    assert sorted(calls) == [(name, "acme") for name in sorted({"beside", "first", "late", expected, "last"})]
    assert ended == [1] * 5, "the hook of a call whose result is lost gets an error"


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("holder", ["hook", "workflow"])
@simulated
def test_a_workflow_handles_the_timeout_of_a_step_that_keeps_a_lock(tasks, worker, holder):
    lock, local, calls = threading.RLock(), threading.local(), []

    @tasks.around
    def serialize(_run):
        local.schema = "acme"
        with nullcontext() if holder == "workflow" else lock:
            yield

    @tasks.workflow(tries=1)
    def flow(context):
        with lock if holder == "workflow" else nullcontext():
            try:
                return context.using(timeout=1).step("slow", lambda: calls.append(local.schema) or time.sleep(13))
            except StepFailed:
                return context.step("fallback", lambda: local.schema)

    start_worker_on(tasks, worker)

    assert (flow.enqueue().result(15), calls) == ("acme", ["acme"])


@simulated
def test_steps_that_time_out_do_not_extend_the_time_limit_of_their_try(tasks):
    tasks.around(lambda _run: (yield))

    @tasks.workflow(tries=1, timeout=2.5)
    def flow(context):
        for name in "abcd":
            with suppress(StepFailed):
                context.using(timeout=1).step(name, time.sleep, 9)

    start_worker(tasks)

    with pytest.raises(TaskFailed, match=r"time limit of 2\.5 s"):
        flow.enqueue().result(3)


@pytest.mark.real_time  # A simulated event loop has its own executor.
@pytest.mark.parametrize("own_loop", [False, True])
def test_the_thread_of_an_async_step_keeps_the_slot(tmp_path, own_loop):
    with huton.sync.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as db:
        tasks, has_begun, may_end = Tasks(db), threading.Event(), threading.Event()

        async def hang():
            thread = asyncio.get_running_loop().run_in_executor(None, lambda: has_begun.set() or may_end.wait())
            has_begun.wait()
            await thread

        @tasks.workflow(limit=1, tries=1, lease=DEADLINE_S, own_loop=own_loop)
        async def flow(context):
            await context.using(timeout=0.01).step("hang", hang)

        runs = flow.enqueue_many([(), ()])
        tasks.work(burst=True)
        statuses = [run.info().status for run in runs]
        may_end.set()

        assert statuses == ["failed", "waiting"]
        wait_until(lambda: runs[1].info().status == "ready")


@simulated
def test_an_exiting_worker_keeps_its_slots_for_as_long_as_its_threads_run(tasks):
    runs = tasks.task(lambda seconds: time.sleep(seconds), limit=1, tries=1, timeout=1).enqueue_many([(6,), (0,)])
    application = RegisteredTasks(tasks._connection, tasks.registered)
    worker = Worker(application, queues=["default"], concurrency=1, grace=0, burst=True)
    worker.run(threading.Event())

    worker.supervisor.prepare_exit()
    time.sleep(3)
    tasks.work(burst=True)

    assert [run.info().status for run in runs] == ["failed", "waiting"]


@pytest.mark.real_time
def test_a_task_keeps_its_lease_and_its_own_decimal_context(tmp_path):
    with huton.sync.open(tmp_path, shared=False, map_size_bytes=16 << 20, request_timeout=DEADLINE_S) as db:
        tasks, queue, value = Tasks(db), db.queue("full"), bytes(5_000)

        def fill():
            with suppress(huton.StorageFull):
                while True:
                    queue.put_many([value] * 10)

        @tasks.task(tries=1)
        def forward():
            decimal.getcontext().prec = 2
            Context().run(fill)  # without the lease
            with suppress(huton.StorageFull):
                return len([queue.put(value) for _ in range(20)])

        run = forward.enqueue()
        with decimal.localcontext(prec=9) as arithmetic:
            tasks.work(burst=True)

        assert (run.result(DEADLINE_S), arithmetic.prec) == (20, 9)


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("kind", ["returns", "unwinds", "async"])
@simulated
def test_a_hook_sees_that_a_try_has_timed_out(tasks, worker, kind):
    errors = []

    @tasks.around
    def record(_run):
        try:
            yield
        except Exception as error:
            errors.append(type(error).__name__)

    def plain():
        time.sleep(2)
        if kind == "unwinds":
            tasks.progress(1)

    async def hang():
        await current_runtime().sleep(100)

    run = tasks.task(hang if kind == "async" else plain, timeout=1, tries=1).enqueue()
    start_worker_on(tasks, worker)
    time.sleep(3)

    assert (errors, run.info().status) == (["TaskTimeout"], "failed")


JOBS = """
import pathlib, time
from huton.tasks import Tasks
from huton.tasks._worker.processes import EXIT_S
from tests.support.waiting import DEADLINE_S

here = pathlib.Path(__file__).parent
tasks = Tasks(here / "data", request_timeout=DEADLINE_S)

def hang_once():
    if not (here / "began").exists():
        (here / "began").touch()
        time.sleep(10 * DEADLINE_S)

@tasks.workflow(backoff=0, lease=2 * DEADLINE_S)
def flow(context, timeout):
    context.using(timeout=timeout).step("hang", hang_once)

@tasks.on_stop
def flush():
    if not (here / "flushed").exists():
        time.sleep(EXIT_S + 1)
        (here / "flushed").touch()
"""


@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.parametrize("pool", ["threads", "async", "async --loop trio", "processes"])
def test_the_end_of_a_process_frees_its_run_and_awaits_the_hooks(pool, tmp_path, monkeypatch):
    (tmp_path / "jobs.py").write_text(JOBS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    jobs = runpy.run_path(str(tmp_path / "jobs.py"), run_name="jobs")
    grace = DEADLINE_S if pool == "processes" else 0
    command = Command("huton", "worker", "jobs:tasks", "--grace", str(grace), "--pool", *pool.split())

    with jobs["tasks"].node, closing(command):
        run, worker = jobs["flow"].enqueue(1 if pool == "processes" else None), command.start()
        wait_until((tmp_path / "began").exists)
        if pool == "processes":  # It kills the child of the hung step.
            run.result(DEADLINE_S)
        worker.terminate()

        assert (worker.wait(DEADLINE_S), (tmp_path / "flushed").exists()) == (0, True)
        jobs["tasks"].work(burst=True)
        assert run.info().status == "successful"


TRACED_JOBS = """
import os, pathlib, time
from opentelemetry.sdk.trace import TracerProvider, export
from huton.contrib.opentelemetry import instrument
from huton.tasks import Tasks
from tests.support.waiting import DEADLINE_S

here = pathlib.Path(__file__).parent
tasks = Tasks(here / "data", request_timeout=DEADLINE_S)

class Exporter(export.SpanExporter):
    def export(self, spans):
        with (here / "spans").open("a") as file:
            file.writelines(f"{it.name}: {it.status.description!s:.20}\\n" for it in spans if it.parent)

provider = TracerProvider()
provider.add_span_processor(export.BatchSpanProcessor(Exporter(), schedule_delay_millis=10**7))
instrument(tasks, provider)
tasks.around(lambda run: (yield))

def hang_once():
    time.sleep(10 * DEADLINE_S if tasks.current().attempt == 1 else 0)
    return tasks.current().attempt

hang = tasks.task(hang_once, name="hang", tries=1, timeout=0.1)
crash = tasks.task(lambda: os._exit(1), name="crash", tries=1)

@tasks.workflow(backoff=0)
def flow(context):
    return context.using(tries=3, timeout=0.5, backoff=0).step("hang", hang_once)
"""


@pytest.mark.long
@pytest.mark.real_time
def test_a_killed_child_leaves_a_span_and_its_hung_step_is_called_again(tmp_path, monkeypatch):
    pytest.importorskip("opentelemetry.sdk.trace")
    (tmp_path / "jobs.py").write_text(TRACED_JOBS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    jobs = runpy.run_path(str(tmp_path / "jobs.py"), run_name="jobs")

    with jobs["tasks"].node, closing(Command("huton", "worker", "jobs:tasks", "--pool", "processes")) as command:
        runs, worker = [jobs[name].enqueue() for name in ("hang", "crash", "flow")], command.start()
        jobs["provider"].shutdown()
        assert runs[-1].result(DEADLINE_S) == 2
        worker.terminate()
        worker.wait(DEADLINE_S)

    spans = {
        tuple(line.removeprefix("process ").split(": ")[:2]) for line in (tmp_path / "spans").read_text().splitlines()
    }
    assert spans == {("hang", "TaskTimeout"), ("crash", "WorkerLost"), ("flow", "StepFailed"), ("flow", "None")}
