"""Named limits and changed declarations, on virtual time."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from unittest import mock

import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton.tasks import TaskFailed, Tasks, UnknownRun
from huton.tasks._worker import migration
from tests.support.waiting import DEADLINE_S
from tests.tasks.leftovers import leftovers
from tests.tasks.simulated import simulated, start_worker

pytestmark = pytest.mark.slow


class Probe:
    """Records the order of its calls, and the most that overlap for each tenant and for "all"."""

    def __init__(self):
        self.order, self.most, self._running = [], Counter(), Counter()

    def work(self, tenant: str, number: int, seconds: float = 0.3):
        self.order.append(number)
        self._running.update([tenant, "all"])
        self.most |= self._running
        time.sleep(seconds)
        self._running.subtract([tenant, "all"])

    def deploy(self, tasks, **options):
        """Return a new version of the application, and its task."""
        version = Tasks(tasks.node)
        return version, version.task(self.work, name="work", **options)


def wait_for(runs):
    for run in runs:
        run.result(timeout=100)


@simulated
def test_tasks_share_a_named_limit(tasks):
    probe, api = Probe(), tasks.limit("api", per_key=2, total=3)
    both = [tasks.task(probe.work, name=name, limit=api, limit_by="tenant") for name in ("read", "write")]
    runs = [both[number % 2].enqueue(tenant, number) for number, tenant in enumerate("aaaabbbb")]
    assert [len(tasks.runs(status)) for status in ("ready", "waiting")] == [3, 5]
    assert (runs[2].info().waiting_for, tasks.node.queues()["tasks/default"].blocked) == ("a slot of api for 'a'", 5)

    tasks.work(burst=True, concurrency=8)

    assert (probe.most, len(probe.order), leftovers(tasks)) == ({"a": 2, "b": 2, "all": 3}, 8, [])


@pytest.mark.parametrize(
    ("ending", "options"),
    [
        ("cancel", {"retention": 1}),
        ("timeout", {"retention": 1}),
        ("timeout", {"retention": 4, "limit": 5}),
        ("delete", {}),
    ],
    ids=str,
)
@simulated
def test_a_new_limit_counts_a_function_whose_run_is_gone(tasks, ending, options):
    probe, stop = Probe(), threading.Event()
    old, work = probe.deploy(tasks, timeout=1, tries=1, lease=3, **options)
    run = work.enqueue("a", 0, 12)
    threading.Thread(target=lambda: old.work(stop=stop)).start()
    time.sleep(0.5)
    assert ending == "timeout" or run.cancel()
    assert ending != "delete" or run.delete()
    time.sleep(6)
    stop.set()
    time.sleep(2)
    for read in (run.info, run.result):
        with pytest.raises(UnknownRun):
            read()

    new, work = probe.deploy(tasks, limit=1, limit_by="tenant")
    start_worker(new)
    time.sleep(0.5)
    wait_for([work.enqueue("a", 1), work.enqueue("b", 2)])

    assert (probe.order, probe.most["a"], leftovers(tasks)) == ([0, 2, 1], 1, [])
    assert not tasks.node.bucket("tasks").scan(run.id)


@simulated
def test_a_child_cannot_need_the_total_of_its_parent(tasks):
    api = tasks.limit("api", total=5)
    child = tasks.task(lambda: None, name="child", limit=api)
    run = tasks.workflow(lambda context: context.start("child", child), name="parent", limit=api).enqueue()

    tasks.work(burst=True)

    with pytest.raises(TaskFailed, match="same limit"):
        run.result()


@pytest.mark.parametrize(
    ("numbers", "options", "message"),
    [
        ({}, {}, "needs per_key, total or rate"),
        ({"total": 0}, {}, "total is 0"),
        ({"total": 2}, {}, "another limit"),
        ({"per_key": 1}, {}, "need limit_by"),
        ({"total": 1}, {"rate": (1, 1)}, "only one limit"),
        ({"total": 1}, {"queue": "other"}, "one queue"),
    ],
)
def test_contradictory_limits_are_refused(numbers, options, message):
    tasks = Tasks("unused")
    tasks.task(lambda: None, name="first", limit=tasks.limit("api", total=1))

    with pytest.raises(huton.InvalidRequest, match=message):
        tasks.task(lambda: None, name="second", limit=tasks.limit("api", **numbers), **options)


@pytest.mark.parametrize("before", [{}, {"limit": 4}, {"limit": 1, "limit_by": "number"}, {"limit": 1, "queue": "old"}])
@simulated
def test_a_new_declaration_governs_running_and_waiting_runs(tasks, before):
    probe, stop = Probe(), threading.Event()
    old, work = probe.deploy(tasks, **before)
    runs = [work.enqueue("a", 0, 3), work.using(delay=8).enqueue("a", 6), *[work.enqueue("a", n) for n in range(1, 6)]]
    start_worker(old, stop=stop)
    time.sleep(1)
    stop.set()

    start_worker(probe.deploy(tasks, limit=1)[0], concurrency=4)

    wait_for(runs)
    assert (probe.most["a"], probe.order, leftovers(tasks)) == (1, list(range(7)), [])
    assert runs[1].info().started_at - runs[1].info().enqueued_at > 7.9


@simulated
def test_a_worker_restores_its_numbers_once_no_other_defends_the_stored_ones(tasks):
    probe, stop = Probe(), threading.Event()
    stable, work = probe.deploy(tasks, limit=3)
    start_worker(stable, concurrency=4)
    time.sleep(1)
    start_worker(probe.deploy(tasks, limit=1)[0], stop=stop)
    peaks = []

    for _ in range(2):
        time.sleep(26)
        wait_for(work.enqueue_many([("a", 0)] * 4))
        peaks.append(probe.most["a"])
        stop.set()

    assert peaks == [1, 3]


@pytest.mark.parametrize("is_interrupted", [False, True])
@simulated
def test_a_new_limit_keeps_the_order_of_stored_runs(tasks, is_interrupted):
    probe, migrate_run, failures = Probe(), migration.Declarations._migrate_run, [False, False, False, is_interrupted]
    _, unlimited = probe.deploy(tasks)
    runs = [unlimited.enqueue("a", number, 3) for number in range(7)]
    version, work = probe.deploy(tasks, limit=1)

    def fail_once(*arguments):
        if failures and failures.pop(0):
            raise huton.NoLeader("an outage")
        migrate_run(*arguments)

    with (
        mock.patch.object(migration, "PAGE_RUNS", 2),
        mock.patch.object(migration.Declarations, "_migrate_run", fail_once),
    ):
        start_worker(version, concurrency=3)
        time.sleep(7)
        wait_for([*runs, work.enqueue("a", 7)])

    assert (probe.most["a"], probe.order, leftovers(tasks), failures) == (1, list(range(8)), [], [])


@simulated
def test_a_key_that_varies_does_not_keep_a_run_from_starting(tasks):
    run = tasks.task(lambda: 1, limit=1, limit_by=lambda: time.time_ns()).enqueue()  # a signature

    tasks.work(burst=True)

    assert run.result(timeout=0) == 1


@simulated
def test_a_purge_leaves_a_running_function_its_slot(tasks):
    probe = Probe()
    version, work = probe.deploy(tasks, limit=1)
    work.enqueue("a", 0, 3)
    start_worker(version, concurrency=2)
    time.sleep(1)

    tasks.node.queue("tasks/default").purge()

    work.enqueue("a", 1).result()
    assert probe.most["a"] == 1


@simulated
def test_a_stored_child_fails_if_a_deployment_makes_it_need_the_slot_of_its_parent(tasks):
    def deploy(limit):
        version = Tasks(tasks.node)
        child = version.task(lambda: None, name="child", limit=limit).using(delay=2)
        return version, version.workflow(lambda it: it.result(it.start("child", child)), name="parent", limit=limit)

    old, parent = deploy(None)
    run = parent.enqueue()
    old.work(burst=True)

    start_worker(deploy(tasks.limit("api", total=1))[0])

    with pytest.raises(TaskFailed, match="same limit"):
        run.result(timeout=20)


@pytest.mark.real_time
@pytest.mark.parametrize("shared", [False, True])
def test_a_transaction_of_each_api_enqueues_behind_a_limit(tmp_path, shared):
    settings, probe = {"shared": shared, "request_timeout": DEADLINE_S}, Probe()

    def enqueue(transaction, number):
        Tasks("unused").task(probe.work, name="work", limit=1).using(transaction=transaction).enqueue("a", number, 0)

    async def enqueue_with(api, number):
        async with api.open(tmp_path, **settings) as node:
            await node.transact(enqueue, number)
            async with node.transaction() as transaction:
                enqueue(transaction, number + 1)

    trio.run(enqueue_with, huton, 0)
    asyncio.run(enqueue_with(huton.aio, 2))
    with huton.sync.open(tmp_path, timeout=DEADLINE_S, **settings) as node:
        node.transact(enqueue, 4)
        version, work = probe.deploy(Tasks(node), limit=1)
        assert asyncio.run(work.aenqueue("a", 5, 0)).info().status == "waiting"
        assert node.queue("tasks/default").counts().blocked == 5
        version.work(burst=True, concurrency=3)

    assert probe.order == list(range(6))
