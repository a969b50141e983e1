"""Declaring, enqueueing and running task functions."""

from __future__ import annotations

import asyncio
import pickle
import sys
import time
from dataclasses import dataclass
from datetime import date
from fractions import Fraction

import pytest
import trio

import huton
from huton.tasks import Progress, TaskCancelled, TaskFailed, Tasks, UnknownRun
from tests.tasks.simulated import simulated, start_worker


@dataclass
class Order:
    """An argument that is not JSON."""

    day: date
    items: dict[int, bytes]


def add(a: int, b: int = 0) -> int:
    return a + b


def test_declaring_opens_no_node(tmp_path):
    Tasks(tmp_path / "data").task(add).using(key="a").run(key="a")

    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "options",
    [
        {"tries": 0},
        {"retries": 1},
        {"timeout": float("nan")},
        {"backoff": (2, 1)},
        {"queue": ""},
        {"codec": "xml"},
        {"timezone": "UTC"},
        {"every": 0},
    ],
)
def test_an_invalid_option_is_refused_at_the_declaration(options):
    with pytest.raises(huton.InvalidRequest, match=next(iter(options))):
        Tasks("unused").task(**options)(add)


def test_two_functions_cannot_share_a_name():
    tasks = Tasks("unused")
    tasks.task(add)

    with pytest.raises(huton.InvalidRequest, match="belongs to"):
        tasks.task(name="add")(lambda: None)


@pytest.mark.slow
@simulated
def test_invalid_arguments_are_refused_before_anything_is_stored(tasks):
    typed, untyped = tasks.task(add), tasks.task(lambda value: value)

    for task, args in [(typed, ()), (typed, ("1",)), (untyped, (object(),)), (untyped, ("x" * (17 << 20),))]:
        with pytest.raises(huton.InvalidRequest):
            task.enqueue(*args)
    assert tasks.runs() == []


@simulated
def test_values_keep_their_declared_types(tasks):
    @tasks.task
    def collect(first: Order, *days: date, **named: date) -> tuple[Order, set[date]]:
        return first, {first.day, *days, *named.values()}

    order, day = Order(date(2026, 1, 1), {1: b"\xff"}), date(2026, 2, 2)
    start_worker(tasks)

    for run in (collect.enqueue(order, day), collect.enqueue(first=order, self=day)):
        assert run.result() == tasks.run(run.id).result() == (order, {order.day, day})


@simulated
def test_only_a_task_that_asks_for_it_unpickles(tasks):
    half, plain = tasks.task(lambda value: value / 2, codec="pickle"), tasks.task(add)
    start_worker(tasks)

    assert half.enqueue(Fraction(1, 3)).result() == Fraction(1, 6)
    with pytest.raises(huton.InvalidRequest, match="got one of add"):
        half.run(plain.enqueue(1).id).result()


@simulated
def test_priority_and_delay_order_the_runs(tasks):
    seen = []
    note = tasks.task(lambda name: seen.append(name))
    last = note.using(delay=2, priority=9).enqueue("delayed")
    note.enqueue("plain")
    note.using(priority=1).enqueue("urgent")
    start_worker(tasks)
    last.result()

    assert seen == ["urgent", "plain", "delayed"]
    assert [run.args for run in tasks.runs("successful", limit=2)] == [["urgent"], ["plain"]]


@simulated
def test_a_key_is_taken_until_the_retention_ends(tasks):
    task = tasks.task(add, retention=2).using(key="k")
    start_worker(tasks)

    assert [task.enqueue(number).result() for number in (1, 2)] == [1, 1]
    time.sleep(3)
    with pytest.raises(UnknownRun):
        task.run(key="k").result()
    assert task.enqueue(3).result() == 3


@simulated
def test_a_run_exists_only_if_its_transaction_commits(tasks):
    task = tasks.task(add)
    with tasks.node.transaction() as transaction:
        task.using(transaction=transaction).enqueue(1)
        transaction.close()
    kept = tasks.node.transact(lambda transaction: task.using(transaction=transaction).enqueue(2))

    assert [run.id for run in tasks.runs()] == [kept.id]


@pytest.mark.parametrize(
    ("function", "kind", "tries"),
    [
        (lambda: {}["a"], "KeyError", 2),
        (lambda: sys.exit(1), "SystemExit", 2),
        (lambda: time.sleep(1.5), "TaskTimeout", 2),
        (lambda: object(), "InvalidRequest", 1),
    ],
)
@simulated
def test_a_failure_reaches_the_caller_and_frees_the_worker(tasks, function, kind, tries):
    run, other = tasks.task(function, tries=2, backoff=0, timeout=1).enqueue(), tasks.task(add)
    start_worker(tasks)

    with pytest.raises(TaskFailed, match=kind) as caught:
        run.result(timeout=4)
    assert pickle.loads(pickle.dumps(caught.value)).error_type.endswith(kind)
    assert other.enqueue(1).result(timeout=1) == 1
    assert [len(info.errors) for info in tasks.runs("failed")] == [tries]
    counts = tasks.node.queue("tasks/default").counts()
    assert (counts.failed, counts.dead) == (tries, 0)


@simulated
def test_a_refusal_by_huton_uses_no_try(tasks):
    refusals = [huton.NoLeader("no leader")] * 3

    @tasks.task(tries=2)
    def write():
        if refusals:
            raise refusals.pop()

    start_worker(tasks)
    assert write.enqueue().result() is None


@simulated
def test_an_unknown_outcome_uses_any_try_but_the_last(tasks):
    errors = [huton.OutcomeUnknown("no reply")] * 3

    @tasks.task(tries=2)
    def write():
        if errors:
            raise errors.pop()

    start_worker(tasks)
    run = write.enqueue()

    assert (run.result(), len(run.info().errors)) == (None, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("full_s", "tries", "errors"), [(3, 2, 0), (8, 2, 0), (8, 1, 1)])
def test_a_full_disk_does_not_use_a_try_through_the_time_limit(full_s, tries, errors):
    tasks, calls = Tasks("unused"), []

    @tasks.task(tries=tries, timeout=7)
    def report():
        calls.append(None)
        time.sleep(3)
        tasks.progress(1)  # This write makes the node notice the full disk.
        tasks.progress(2)
        time.sleep(3.5)

    def call():
        run = report.enqueue()
        time.sleep(25)
        assert (run.info().status, len(run.info().errors)) == ("failed" if errors else "successful", errors)

    with huton.testing.open_cluster(nodes=1) as cluster:
        cluster.start_main(tasks.work)
        caller = cluster.start_main(call)
        cluster.sleep(1)
        cluster.fill_disk("n1", full_s)
        caller.wait()

    assert len(calls) == tries


@simulated
def test_progress_is_no_part_of_a_transaction(tasks):
    @tasks.task
    def count():
        with tasks.node.transaction():
            tasks.progress(1, 2)
        return tasks.run(tasks.current().id).info().progress.done

    run = count.enqueue()
    tasks.work(burst=True)

    assert run.result(timeout=0) == 1


@simulated
def test_a_cancelled_task_ends_at_its_next_report(tasks):
    reached = []

    @tasks.task
    def count():
        for number in range(9):
            tasks.progress(number, 9, "counting")
            reached.append(number)
            time.sleep(1)

    run = count.enqueue()
    start_worker(tasks)
    with pytest.raises(TimeoutError, match="still running"):
        run.result(timeout=1.5)

    assert [run.cancel(), run.cancel()] == [True, False]
    time.sleep(3)
    assert (reached, run.info().progress) == ([0, 1], Progress(1, 9, "counting"))
    with pytest.raises(TaskCancelled):
        run.result()


@simulated
def test_a_worker_that_lacks_the_task_uses_no_try(tasks):
    run, old = tasks.task(add, tries=1).enqueue(1), Tasks("unused")
    old.task(lambda: None)
    for _ in range(3):
        old.work(burst=True)
        time.sleep(1.5)
    tasks.work(burst=True)

    assert (run.result(0), run.info().errors) == (1, [])


@simulated
def test_two_workers_run_each_slot_of_a_schedule_once(tasks):
    seconds = []
    tasks.task(lambda: seconds.append(int(time.time())), every=1)
    start_worker(tasks)
    start_worker(tasks)
    time.sleep(3.5)

    assert len(seconds) == len(set(seconds)) >= 3


@simulated
def test_a_simulation_stores_no_real_process_id(tasks):
    run = tasks.task(add).enqueue(1)
    tasks.work(burst=True)

    assert run.info().worker == "simulated"


@simulated
def test_every_timeout_ends_on_virtual_time(tasks):
    run = tasks.task(add).enqueue(1)

    for divisor in range(11, 20):
        with pytest.raises(TimeoutError, match="is a worker running"):
            run.result(timeout=1 / divisor)


@simulated
def test_a_caller_learns_that_the_queue_was_purged(tasks):
    run = tasks.task(add).enqueue(1)
    tasks.node.queue("tasks/default").purge()

    with pytest.raises(TaskFailed, match="deleted"):
        run.result(timeout=15)


@pytest.mark.parametrize("library", [asyncio, trio], ids=["asyncio", "trio"])
def test_an_async_task_is_cancelled_at_its_time_limit(library):
    tasks = Tasks("unused")

    @tasks.task(timeout=1, tries=1)
    async def hang():
        await tasks.aprogress(1)
        await library.sleep(100)

    async def call():
        run = await hang.aenqueue()
        with pytest.raises(TaskFailed, match="time limit of 1 s"):
            await run.aresult(timeout=3)
        assert await tasks.aruns() == [await run.ainfo()]
        assert await run.aretry()
        assert await run.acancel()

    with huton.testing.open_cluster(nodes=1) as cluster:
        cluster.start_main(tasks.awork, loop=library.__name__)
        cluster.start_main(call, loop=library.__name__).wait()


@pytest.mark.slow
@pytest.mark.parametrize("waiter", ["caller", "workflow"])
def test_waiting_for_a_dead_job_raises(waiter):
    tasks = Tasks("unused")
    hang = tasks.task(lambda: time.sleep(100), tries=1, lease=1)
    parent = tasks.workflow(lambda context: context.result(context.start("child", hang)), name="parent")

    def call():
        with pytest.raises(TaskFailed, match="WorkerLost"):
            (hang if waiter == "caller" else parent).enqueue().result(timeout=30)

    with huton.testing.open_cluster() as cluster:
        cluster.start_main(tasks.work, on="n1")
        caller = cluster.start_main(call, on="n2")
        cluster.sleep(1)
        if waiter == "workflow":
            cluster.start_main(tasks.work, on="n3")
            cluster.sleep(1)
        cluster.kill("n1")
        caller.wait()


class Abort(BaseException):
    """Bypasses ``except Exception``, as the timeouts of some libraries do."""


@pytest.mark.slow
@pytest.mark.parametrize("error", [asyncio.CancelledError, Abort])
def test_a_base_exception_fails_only_its_run(error):
    tasks = Tasks("unused")
    working = tasks.task(add)

    @tasks.task(tries=1)
    async def broken():
        raise error

    def call():
        with pytest.raises(TaskFailed, match="in broken"):
            broken.enqueue().result(timeout=30)
        assert working.enqueue(1, 2).result(timeout=30) == 3

    with huton.testing.open_cluster() as cluster:
        cluster.start_main(tasks.awork, loop="asyncio")
        cluster.start_main(call).wait()
