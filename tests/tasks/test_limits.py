"""Limits for each key, across workers, on virtual time."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from contextlib import nullcontext, suppress
from itertools import pairwise
from unittest import mock
from uuid import UUID

import pytest

import huton
from huton._runtime.runs.store import RunStore
from huton._runtime.worker_channels import Announcement
from huton.tasks import TaskFailed, Tasks, UnknownRun
from tests.tasks.leftovers import leftovers
from tests.tasks.simulated import WORKERS, simulated, start_worker, start_worker_on

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("limit", "worker"), [(1, "asyncio"), pytest.param(2, "trio", marks=pytest.mark.long)])
@simulated
def test_runs_with_one_key_share_its_slots_and_start_in_order(tasks, limit, worker):
    running, most, order = Counter(), Counter(), []

    @tasks.task(limit=limit, limit_by="account")
    def sync(number: int, account: str = "a/b"):
        running[account] += 1
        most[account] = max(most[account], running[account])
        order.append((account, number))
        time.sleep(0.5)
        running[account] -= 1

    runs = [sync.enqueue(0), sync.enqueue(1, "a/b"), *[sync.enqueue(n, account="a/b") for n in range(2, 6)]]
    runs.append(sync.enqueue(0, "a"))
    with pytest.raises(TimeoutError, match="still waiting for a slot"):
        runs[4].result(timeout=0)
    assert (runs[4].info().status, runs[4].info().waiting_for) == ("waiting", "a slot of sync for 'a/b'")
    assert tasks.node.queue("tasks/default").counts().ready == limit + 1
    start_worker(tasks)
    start_worker_on(tasks, worker, concurrency=3)
    for run in runs:
        run.result()

    assert most == {"a/b": limit, "a": 1}
    assert order.index(("a", 0)) <= limit
    assert limit > 1 or [number for account, number in order if account == "a/b"] == list(range(6))
    assert not leftovers(tasks)


@simulated
def test_the_key_is_that_of_the_arguments_that_the_task_receives(tasks):
    @tasks.task(limit=1, limit_by="account")
    def by_name(account: UUID): ...

    @tasks.task(limit=1, limit_by=lambda account, region: (account[0], region))
    def by_function(account: tuple[UUID, int], region: str = "eu"): ...

    account = UUID(int=0xABC)
    named = [by_name.enqueue(each) for each in (account, account.hex, str(account).upper())]
    computed = [by_function.enqueue((account, 1)), by_function.enqueue([account.hex, 2], "eu")]

    assert [run.info().status for run in named + computed] == ["ready", "waiting", "waiting", "ready", "waiting"]


@pytest.mark.parametrize("new_rate", [None, (100, 1)])
@simulated
def test_a_changed_rate_reaches_the_backlog(tasks, new_rate):
    @tasks.task(rate=(1, 200))
    def send(): ...

    runs = [send.enqueue() for _ in range(3)]
    tasks.work(burst=True)
    assert [run.info().status for run in runs] == ["successful", "ready", "waiting"]
    deployed = Tasks(tasks.node)
    deployed.task(rate=new_rate)(send.function)

    start_worker(deployed)

    runs[2].result(timeout=30)


@simulated
def test_a_whole_wait_queue_follows_its_task_to_another_queue(tasks):
    order = []
    before = tasks.task(lambda number: None, name="sync", limit=1)
    runs = before.enqueue_many([(number,) for number in range(8)])
    deployed = Tasks(tasks.node)
    deployed.task(lambda number: order.append(number), name="sync", limit=1, queue="other")
    time.sleep(1)

    start_worker(deployed)

    runs[-1].result(timeout=4)
    assert (order, leftovers(tasks)) == (list(range(8)), [])


@pytest.mark.parametrize("ending", ["timeout", "step timeout", "cancel", "delete"])
@simulated
def test_a_thread_that_outlives_its_run_keeps_the_slot(tasks, ending):
    times = []

    @tasks.workflow(limit=1, tries=1, lease=2, timeout=1 if ending == "timeout" else None)
    def slow(context, seconds: float):
        times.append(time.monotonic())
        context.using(timeout=1 if ending == "step timeout" else None).step("sleep", time.sleep, seconds)

    first, second = slow.enqueue(12), slow.enqueue(0)
    start_worker(tasks)
    start_worker(tasks)
    time.sleep(0.5)
    if ending in ("cancel", "delete"):
        first.cancel()
    if ending == "delete":
        assert first.delete()
    second.result()

    assert 12 <= times[1] - times[0] < 13


def test_a_slot_is_free_again_after_the_worker_of_such_a_thread_has_died():
    tasks = Tasks("unused")
    slow = tasks.task(lambda seconds: time.sleep(seconds), name="slow", limit=1, tries=1, lease=2, timeout=1)

    with huton.testing.open_cluster(nodes=1) as cluster:
        run = cluster.start_main(lambda: [slow.enqueue(1_000), slow.enqueue(0)]).wait()["n1"][1]
        cluster.start_main(tasks.work)
        cluster.sleep(3)
        cluster.kill("n1", back_after=0.1)

        assert cluster.start_main(run.result).wait(within=20) == {"n1": None}


@simulated
def test_workers_free_the_slots_and_places_that_an_older_version_has_left(tasks):
    tasks.node.subscribe(Announcement("old", 1, 1, "default").channel("tasks")).__enter__()
    work = tasks.task(lambda: None, limit=1)
    runs = [work.enqueue() for _ in range(8)]
    with mock.patch.object(RunStore, "release_slot"):
        for run in runs[:-1]:
            run.cancel()
    runs[1].delete()
    start_worker(tasks)

    with mock.patch("huton._runtime.runs.store.GRANTS_MAX", 3):
        runs[-1].result(timeout=30)
    assert not leftovers(tasks)


@simulated
def test_a_purge_fails_only_the_run_that_has_a_job(tasks):
    work = tasks.task(lambda: None, limit=1)
    runs = [work.enqueue() for _ in range(2)]

    tasks.node.queue("tasks/default").purge()

    assert [run.info().status for run in runs] == ["failed", "ready"]


@simulated
def test_a_purge_keeps_cool_downs_and_the_slots_of_waiting_workflows(tasks):
    flow = tasks.workflow(lambda context: context.event("go"), name="flow", limit=1)
    call, other = tasks.task(lambda: None, name="call", rate=(1, 60)), tasks.task(lambda: None, name="other")
    flow.enqueue(), call.enqueue()
    tasks.work(burst=True)
    purged = other.enqueue_many([()] * 5)

    with mock.patch("huton._runtime.runs.admin.changes.PURGE_JOBS_MAX", 2):
        assert tasks.node.queue("tasks/default").purge() == 5

    runs = [flow.enqueue(), call.enqueue()]
    tasks.work(burst=True)
    assert [run.info().started_at for run in runs] == [None, None]
    assert {run.info().status for run in purged} == {"failed"}


@pytest.mark.parametrize("is_old_client", [False, True])
@simulated
def test_a_large_purge_keeps_the_runs_that_it_admits(tasks, is_old_client):
    """A client of huton 0.5 sends one command, however many jobs there are."""
    work = tasks.task(lambda key: None, limit=1, limit_by="key")
    runs = [work.enqueue(key) for key in "abcde" * 3]

    with (
        mock.patch("huton._runtime.runs.admin.changes.PURGE_JOBS_MAX", 2),
        mock.patch("huton.core.kv.queues.limit_reads.PAGE_JOBS", 3),
        mock.patch("huton._runtime.runs.admin.changes._needs_batches", return_value=False)
        if is_old_client
        else nullcontext(),
    ):
        assert tasks.node.queue("tasks/default").purge() == 5

    tasks.work(burst=True)
    assert [run.info().status for run in runs] == ["failed"] * 5 + ["successful"] * 10


@simulated
def test_a_workflow_whose_timer_was_deleted_frees_its_slot(tasks):
    flow = tasks.workflow(lambda context, seconds: context.sleep("nap", seconds), limit=1)
    first, second = flow.enqueue(1_000), flow.enqueue(0)
    tasks.work(burst=True)

    assert tasks.node.queue("tasks/default").delete(3)

    start_worker(tasks)
    second.result(timeout=30)
    assert first.info().status == "failed"


@simulated
def test_a_producer_does_not_change_the_number_of_slots(tasks):
    def work():
        pass

    before, after = [Tasks(tasks.node).task(work, limit=limit) for limit in (1, 3)]

    runs = [before.enqueue() for _ in range(4)] + [after.enqueue()]

    assert [run.info().status for run in runs] == ["ready"] + ["waiting"] * 4


@pytest.mark.parametrize("how", ["child", "grandchild", "result"])
@simulated
def test_a_run_cannot_wait_for_one_that_needs_its_slot(tasks, how):
    @tasks.workflow
    def middle(context):
        context.result(context.start("inner", flow, False))

    @tasks.workflow(limit=1)
    def flow(context, is_outer: bool):
        if is_outer and how == "result":
            flow.enqueue(False).result()
        elif is_outer:
            context.result(context.start("inner", flow, False) if how == "child" else context.start("middle", middle))

    start_worker(tasks, concurrency=3)

    with pytest.raises(TaskFailed, match="same limit"):
        flow.enqueue(True).result(timeout=20)


@simulated
def test_a_transaction_enqueues_in_order_or_not_at_all(tasks):
    order = []
    work = tasks.task(lambda number: order.append(number), name="work", limit=1)

    def enqueue(transaction, numbers):
        for number in numbers:
            work.using(transaction=transaction).enqueue(1 // (number < 5) * number)

    with suppress(ZeroDivisionError):
        tasks.node.transact(enqueue, [4, 5])
    tasks.node.transact(enqueue, [3, 1, 2])
    tasks.work(burst=True, concurrency=3)

    assert order == [3, 1, 2]


@pytest.mark.parametrize(("worker", "limit"), [("asyncio", None), pytest.param("trio", 3, marks=pytest.mark.long)])
@simulated
def test_a_rate_spaces_the_tries_of_all_workers(tasks, worker, limit):
    times = []

    @tasks.task(rate=(4, 2), limit=limit, tries=2, backoff=0)
    def call(number: int):
        times.append(time.monotonic())
        if not number and not tasks.current().is_last:
            raise ValueError
        time.sleep(0 if limit else 2)

    runs = [call.enqueue(number) for number in range(7)]
    assert len(tasks.runs("ready")) == (limit or 1)
    start_worker(tasks, concurrency=3)
    start_worker_on(tasks, worker, concurrency=3)
    for run in runs:
        run.result()

    assert min(later - earlier for earlier, later in pairwise(times)) > 0.48
    assert (len(times), times[-1] - times[0] < 5.5, leftovers(tasks)) == (8, True, [])


@simulated
def test_each_key_has_its_own_rate(tasks):
    call = tasks.task(lambda host: None, rate=(1, 60), limit_by="host", tries=1)
    runs = [call.enqueue(host) for host in "aaab"]

    tasks.work(burst=True)

    assert [run.info().status for run in runs] == ["successful", "ready", "waiting", "successful"]
    assert runs[2].info().waiting_for == "the rate of <lambda> for 'a'"


@pytest.mark.parametrize("rate", [10, "10/s", (0, 1), (1.5, 1), (1, 0), (1, 1e9)])
def test_an_invalid_rate_is_refused(rate):
    with pytest.raises(huton.InvalidRequest, match="rate"):
        Tasks("unused").task(print, rate=rate)


@pytest.mark.parametrize(
    "options",
    [{"limit": 0}, {"limit": True}, {"limit_by": "a"}, {"limit": 1, "limit_by": "b"}, {"limit": 1, "limit_by": 3}],
)
def test_invalid_limits_are_refused(options):
    with pytest.raises(huton.InvalidRequest, match="limit"):
        Tasks("unused").task(lambda a: a, **options)


@pytest.mark.parametrize("option", ["per_key", "total"])
def test_a_shared_limit_allows_1_to_10_000_runs(option):
    for count in (1, 10_000):
        assert getattr(Tasks("unused").limit("api", **{option: count}), option) == count
    for count in (0, 10_001):
        with pytest.raises(huton.InvalidRequest, match=option):
            Tasks("unused").limit("api", **{option: count})


@pytest.mark.parametrize("key", [1.5, [1], {"a"}])
def test_a_key_must_have_one_form_in_every_process(key):
    with pytest.raises(huton.InvalidRequest, match="limit_by"):
        Tasks("unused").task(lambda a: a, limit=1, limit_by="a").enqueue(key)


@pytest.mark.parametrize("limit", [pytest.param(None, marks=pytest.mark.long), 1])
@simulated
def test_debouncing_runs_the_last_call_and_loses_none_that_comes_during_a_run(tasks, limit):
    calls, began = [], time.monotonic()

    @tasks.task(limit=limit)
    def index(version: int):
        calls.append((version, round(time.monotonic() - began)))
        time.sleep(3)

    start_worker(tasks, concurrency=2)
    runs = []
    for version, pause in enumerate([1, 1, 2.2, 1, 0]):
        runs.append(index.using(debounce=2, key="page").enqueue(version))
        time.sleep(pause)
    runs[-1].result()

    assert calls == [(2, 4), (4, 7)]
    assert [run.id for run in runs] == [runs[0].id] * 3 + [runs[3].id] * 2
    assert runs[0].id != runs[3].id


@simulated
def test_a_key_finds_its_own_run_or_else_the_latest_debounced_one(tasks):
    echo = tasks.task(lambda value: value, name="echo")
    early = echo.run(key="k")
    with pytest.raises(UnknownRun):
        early.info()
    echo.using(debounce=0, key="k").enqueue("first")
    tasks.work(burst=True)
    assert early.result() == "first"

    latest = echo.using(debounce=9, key="k").enqueue("second")
    assert (echo.run(key="k").cancel(), latest.info().status, early.result()) == (True, "cancelled", "first")
    own = echo.using(key="k").enqueue("own")
    assert echo.run(key="k").info().id == own.id


@simulated
def test_a_debounced_run_gives_up_its_place_in_a_wait_queue(tasks):
    order = []
    work = tasks.task(lambda name: order.append(name), name="work", limit=1)
    debounced = work.using(debounce=0, key="k")

    debounced.enqueue("old"), work.enqueue("a"), debounced.enqueue("newer"), work.enqueue("b"), debounced.enqueue("new")
    tasks.work(burst=True)

    assert (order, leftovers(tasks)) == (["a", "b", "new"], [])


@simulated
def test_a_replay_does_not_repeat_a_debounced_call(tasks):
    calls = []
    work = tasks.task(lambda: calls.append(None), name="work").using(debounce=1, key="k")

    @tasks.workflow
    def flow(context):
        run = work.enqueue()
        context.sleep("nap", 2)
        return run.id

    first = work.enqueue()
    start_worker(tasks)

    assert flow.enqueue().result() == first.id
    time.sleep(2)
    assert len(calls) == 1


@pytest.mark.parametrize("options", [{"debounce": 1}, {"debounce": 1, "key": "k", "delay": 1}])
def test_debounce_needs_a_key_and_no_delay(options):
    with pytest.raises(huton.InvalidRequest, match="debounce"):
        Tasks("unused").task(print).using(**options)


@pytest.mark.parametrize("worker", WORKERS)
@simulated
def test_a_paused_queue_starts_no_run_holds_no_job_and_uses_no_try(tasks, worker):
    slow = tasks.task(lambda: time.sleep(2), name="slow", tries=1)
    other = tasks.task(lambda: None, name="other", queue="other")
    start_worker_on(tasks, worker, concurrency=2, grace=0)
    running = slow.enqueue()
    time.sleep(1)

    tasks.pause()
    runs = [slow.enqueue() for _ in range(3)]
    other.enqueue().result(), running.result()
    time.sleep(5)

    assert [run.info().attempt for run in runs] == [0] * 3
    assert tasks.node.queue("tasks/default").counts().leased == 0
    tasks.resume()
    assert [run.result(timeout=4) for run in runs] == [None] * 3


@simulated
def test_a_pause_is_no_deadlock(tasks):
    inner = tasks.task(lambda: 1, name="inner")
    run = tasks.task(lambda: tasks.pause() or inner.enqueue().result(), name="outer").enqueue()
    start_worker(tasks, concurrency=2)
    time.sleep(16)

    tasks.resume()

    assert run.result() == 1


@simulated
def test_a_pause_delays_neither_a_burst_nor_a_stop(tasks):
    run, stop = tasks.task(lambda: None).enqueue(), threading.Event()
    tasks.pause()
    threading.Timer(2, stop.set).start()
    began = time.monotonic()

    tasks.work(burst=True)
    tasks.work(stop=stop)

    assert (run.info().status, time.monotonic() - began < 3) == ("ready", True)


@simulated
def test_enqueue_many_keeps_the_order_across_its_transactions(tasks):
    order = []
    work = tasks.task(lambda number: order.append(number), name="work", limit=1)

    with mock.patch("huton._runtime.runs.trees.BATCH_RUNS", 3):
        runs = work.enqueue_many({"number": n} if n % 2 else (n,) for n in range(7))
    tasks.node.transact(lambda each: work.using(transaction=each).enqueue_many([(7,), (8,)]))
    tasks.work(burst=True, concurrency=2)

    assert (order, runs[4].info().args, work.enqueue_many([])) == (list(range(9)), [4], [])


@pytest.mark.parametrize("calls", [[(1,), ("a",)], [(1,), 2], [(1,), {"other": 1}], 3])
@simulated
def test_enqueue_many_checks_all_calls_first(tasks, calls):
    @tasks.task
    def work(number: int):
        pass

    with pytest.raises(huton.InvalidRequest):
        work.enqueue_many(calls)
    assert tasks.runs() == []


@simulated
def test_a_replay_does_not_repeat_enqueue_many(tasks):
    work = tasks.task(lambda: None, name="work")

    @tasks.workflow
    async def flow(context):
        await work.aenqueue_many([(), ()])
        await context.sleep("nap", 0)

    flow.enqueue()
    tasks.work(burst=True)

    assert [info.status for info in tasks.runs()] == ["successful"] * 3


@pytest.mark.parametrize("in_thread", [False, True])
@simulated
def test_a_task_may_wait_for_a_slot_that_a_timeout_will_free(tasks, caplog, in_thread):
    api = tasks.limit("api", total=2)
    inner = tasks.task(lambda: "done", name="inner", limit=api)
    waits = tasks.task(lambda: inner.enqueue().result(), name="waits", limit=api)

    @tasks.task(limit=api)
    async def gives_up():
        run = await inner.aenqueue()
        waiter = asyncio.create_task(asyncio.to_thread(run.result) if in_thread else run.aresult())
        await asyncio.wait([waiter], timeout=17)
        return waiter.cancel()

    bounded, run = gives_up.enqueue(), waits.enqueue()
    start_worker(tasks, concurrency=4)

    assert run.result(40) == "done"
    assert "is waiting too" in caplog.text
    assert bounded.result(5)


@simulated
def test_a_task_may_wait_for_a_slot_that_a_working_run_will_free(tasks):
    api = tasks.limit("api", total=2)
    pause = tasks.task(lambda seconds: time.sleep(seconds), name="pause", limit=api)
    waits = tasks.task(lambda: pause.enqueue(0).result(), name="waits", limit=api)
    pause.enqueue(17)
    run = waits.enqueue()
    start_worker(tasks, concurrency=4)

    assert run.result(20) is None
