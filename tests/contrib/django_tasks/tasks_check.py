"""The task backend, with worker processes, a database and long waits. ``nox -s django -- tasks`` runs it."""

from __future__ import annotations

import os
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from datetime import timedelta
from functools import partial
from importlib import import_module
from types import SimpleNamespace

import pytest
from django.conf import settings
from django.core.cache import cache
from django.db import transaction
from django.tasks import task_backends
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test import override_settings
from django.utils import timezone

import huton
from huton._runtime.runs.records import State, busy_key, keys_of
from huton.contrib.django import get_node
from huton.contrib.django.task_backend.worker import WorkerLost
from huton.tasks import Tasks, TaskTimeout
from tests.contrib.django.servers import ROOT, User, node_pid, wait_until_serving
from tests.contrib.django_tasks.harness import SHOP, burst, jobs, run, until
from tests.support.agents import free_addresses
from tests.support.pages import blocks_of, open_shell, run_block
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.tasks.pool_suite import Command, PoolSuite

pytestmark = pytest.mark.real_time


@pytest.fixture
def start(shop, tmp_path):
    """Start a Python module, by default the worker. ``log()`` returns the output of the process."""
    processes = []

    def start(*arguments, program=("django", "huton_worker")):
        path = tmp_path / f"{len(processes)}.log"
        with path.open("wb") as log:
            command = [sys.executable, "-m", *program, *arguments]
            process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        process.log = path.read_text
        processes.append(process)
        return process

    yield start
    for process in processes:
        process.kill()
        process.wait()
        print(process.log()[-3000:])


def test_the_ttl_begins_when_the_task_finishes(shop):
    result = shop.echo.using(backend="forgetful", queue_name="any").enqueue()
    sleep_at_least(1.2)

    burst("--backend", "forgetful", "--queue", "any")

    assert shop.seen == [()]
    wait_until(lambda: get_node().bucket("forgetful").count() == 0)
    with pytest.raises(TaskResultDoesNotExist):
        result.refresh()


def test_a_deferred_task_waits(shop, start):
    later = shop.echo.using(run_after=timezone.now() + timedelta(days=400)).enqueue()
    soon = shop.echo.using(run_after=timezone.now() + timedelta(seconds=3)).enqueue()
    start()

    assert until(soon, "SUCCESSFUL").started_at >= soon.task.run_after
    assert run(later).status == "READY"


def test_an_unknown_task_waits_for_a_newer_worker_and_uses_no_try(shop, monkeypatch):
    result = shop.echo.enqueue()
    monkeypatch.delattr(shop, "echo")

    assert (run(result).status, result.attempts, jobs()) == ("READY", 0, 1)
    monkeypatch.undo()
    wait_until(lambda: run(result).is_finished)
    assert (result.status, result.attempts, result.errors) == ("SUCCESSFUL", 1, [])


def test_a_database_connection_is_closed_after_its_task(shop):
    run(shop.query.enqueue())

    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        shop.seen[0].execute("select 1")


def test_on_commit_enqueues_only_after_a_commit(shop):
    with transaction.atomic():
        transaction.on_commit(partial(shop.echo.enqueue, "committed"))
        assert jobs() == 0
    with suppress(KeyError), transaction.atomic():
        transaction.on_commit(partial(shop.echo.enqueue, "rolled back"))
        raise KeyError
    burst()

    assert shop.seen == [("committed",)]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_lets_running_tasks_finish(shop, start, number):
    """Two tasks run at once, and the third is left for another worker."""
    results = [shop.wait_for_file.enqueue(number.name) for _ in range(3)]
    worker = start("--concurrency", "2", "--grace", str(DEADLINE_S))
    for result in results[:2]:
        until(result, "RUNNING")

    worker.send_signal(number)
    wait_until(lambda: f"received {number.name}" in worker.log())
    sleep_at_least(0.3)
    (settings.BASE_DIR / number.name).touch()

    assert worker.wait(DEADLINE_S) == 0
    assert [shop.wait_for_file.get_result(it.id).status for it in results] == ["SUCCESSFUL", "SUCCESSFUL", "READY"]
    assert f"INFO {SHOP}.tasks.wait_for_file[{results[0].id}] succeeded in " in worker.log()
    assert "Traceback" not in worker.log()


def test_the_process_pool_survives_tasks_that_crash_or_hang(shop, start):
    results = [shop.kill_worker.enqueue(), shop.overrun.enqueue(), shop.describe.enqueue(1)]

    assert start("--pool", "processes", "--burst").wait(DEADLINE_S) == 0

    assert jobs() == 0
    assert [(run(it).status, [error.exception_class for error in it.errors]) for it in results] == [
        ("FAILED", [WorkerLost] * 3),
        ("FAILED", [TaskTimeout]),
        ("SUCCESSFUL", []),
    ]


@pytest.mark.parametrize("pool", ["threads", "async"])
def test_tasks_that_outlast_the_grace_period_are_ready_again(shop, start, pool):
    results = [it.enqueue(pool) for it in (shop.wait_for_file, shop.wait_in_coroutine)]
    worker = start("--concurrency", "2", "--grace", "0.2", "--pool", pool)
    for result in results:
        until(result, "RUNNING")

    worker.terminate()

    assert worker.wait(DEADLINE_S) == 0
    assert [until(result, "READY").errors for result in results] == [[], []]
    (settings.BASE_DIR / pool).touch()
    assert [(run(it).return_value, it.attempts, it.errors) for it in results] == [(os.getpid(), 2, [])] * 2


def test_a_signal_that_does_not_interrupt_the_main_thread_stops_the_worker(shop, start):
    shop.signal_own_thread.enqueue()

    assert start().wait(DEADLINE_S) == 0


def test_a_second_signal_ends_the_worker(shop, start):
    result, worker = shop.wait_for_file.enqueue("never"), start()
    until(result, "RUNNING")

    worker.terminate()
    wait_until(lambda: "received SIGTERM" in worker.log())
    worker.send_signal(signal.SIGINT)

    assert worker.wait(DEADLINE_S) == -signal.SIGINT


def test_another_worker_runs_the_task_of_a_killed_worker(shop, start):
    result, first = shop.wait_for_file.using(backend="brief").enqueue("killed"), start("--backend", "brief")
    until(result, "RUNNING")
    second = start("--backend", "brief")
    wait_until(lambda: " started on " in second.log())
    sleep_at_least(settings.BRIEF_LEASE_S + 1)  # The first worker renews its lease.
    until(result, "RUNNING")

    first.kill()
    first.wait()
    (settings.BASE_DIR / "killed").touch()

    assert until(result, "SUCCESSFUL", attempts=2).return_value == second.pid
    assert [error.exception_class for error in result.errors] == [WorkerLost]
    assert result.worker_ids[0] in result.errors[0].traceback


def test_a_task_that_kills_its_workers_fails_after_its_tries(shop, start):
    result = shop.kill_worker.using(backend="brief").enqueue()
    for _ in range(2):
        assert start("--backend", "brief").wait(DEADLINE_S) == -signal.SIGKILL
    survivor = start("--backend", "brief")

    assert [error.exception_class for error in until(result, "FAILED", attempts=2).errors] == [WorkerLost] * 2
    wait_until(lambda: jobs() == 0)
    assert survivor.poll() is None


def test_the_neighbors_of_a_task_that_kills_its_workers_succeed(shop, start):
    nap, kill = (it.using(backend="brief") for it in (shop.nap, shop.kill_worker))
    results = [it.enqueue(1 if it is nap else 0.5) for it in (nap, kill, nap, nap, kill, nap)]
    workers = []

    def supervise():
        if not workers or workers[-1].poll() is not None:
            workers.append(start("--backend", "brief", "--concurrency", "4"))
        return jobs()

    for left in reversed(range(len(results))):  # Each step can take several leases.
        wait_until(lambda left=left: supervise() <= left)
    for result in results:
        result.refresh()
    assert [(it.task.name, it.attempts) for it in results if it.status != "SUCCESSFUL"] == [("kill_worker", 2)] * 2


def test_a_refusal_by_huton_is_not_an_error_of_the_task(shop):
    result = shop.refused.using(backend="brief").enqueue(2)

    wait_until(lambda: run(result).is_finished)
    assert (result.status, result.errors, shop.seen) == ("SUCCESSFUL", [], [1, 1, 1])


def test_a_backlog_that_filled_the_store_drains(shop, tmp_path):
    small = {**settings.HUTON, "LOCATION": tmp_path / "small", "OPTIONS": {"map_size_bytes": 4 << 20}}
    with override_settings(TASKS={"default": small}):
        first, count = shop.follow_up.enqueue(), 0
        for _ in range(8):
            with suppress(huton.StorageFull):
                while True:
                    shop.echo.enqueue(count)
                    count += 1
            sleep_at_least(0.1)
        burst("--concurrency", "8")

        assert (shop.follow_up.get_result(first.id).status, len(shop.seen)) == ("SUCCESSFUL", count + 2)
        assert count > 500
        task_backends["default"].get_node().close()


def test_a_task_can_terminate_its_child(shop, start):
    result, worker = shop.terminate_child.enqueue(), start()

    assert (until(result, "SUCCESSFUL").return_value, worker.poll()) == (-signal.SIGTERM, None)


def test_a_paused_worker_cannot_overwrite_the_result(shop, start):
    result, paused = shop.wait_for_file.using(backend="brief").enqueue("paused"), start("--backend", "brief")
    until(result, "RUNNING")
    paused.send_signal(signal.SIGSTOP)
    os.waitpid(paused.pid, os.WUNTRACED)  # The task's thread runs on until the main thread receives the signal.
    (settings.BASE_DIR / "paused").touch()
    wait_until(lambda: run(result).is_finished)

    paused.send_signal(signal.SIGCONT)

    wait_until(lambda: "lost its lease" in paused.log())
    assert until(result, "SUCCESSFUL", attempts=2).return_value == os.getpid()
    assert until(shop.echo.using(backend="brief").enqueue(), "SUCCESSFUL")


def test_every_task_finishes_while_a_worker_and_the_node_are_killed(shop, start):
    cache.set("count", 0, timeout=None)
    results = [shop.count.using(backend="brief").enqueue(number) for number in range(400)]
    workers = [start("--backend", "brief", "--concurrency", "4") for _ in range(2)]

    wait_until(lambda: "succeeded" in workers[0].log())
    workers[0].kill()
    os.kill(node_pid(settings.BASE_DIR / "huton"), signal.SIGKILL)
    wait_until(lambda: jobs() == 0)

    for result in results:
        result.refresh()
    assert [result.return_value for result in results] == list(range(400))
    assert 400 <= cache.get("count") <= sum(result.attempts for result in results) <= 408


def test_an_outage_while_a_task_finishes_does_not_repeat_it(shop, start, monkeypatch):
    """The node is paused for longer than ``request_timeout``, but not for as long as the lease."""
    monkeypatch.setenv("DEFAULT_REQUEST_TIMEOUT_S", "5")
    result, worker = shop.wait_for_file.enqueue("outage"), start()
    until(result, "RUNNING")

    node = node_pid(settings.BASE_DIR / "huton")
    os.kill(node, signal.SIGSTOP)
    try:
        (settings.BASE_DIR / "outage").touch()
        wait_until(lambda: "is waiting for huton" in worker.log())
    finally:
        os.kill(node, signal.SIGCONT)

    wait_until(lambda: "succeeded" in worker.log() and jobs() == 0)
    assert until(result, "SUCCESSFUL").errors == []


def test_a_try_that_is_refunded_after_the_next_take_is_no_error(shop, monkeypatch):
    """After an outage, another worker can take the job before its first worker has released it."""
    result, options = shop.echo.enqueue(), task_backends["default"].huton_options
    running = State(status="READY").started("first", 1, time.time())
    get_node().bucket(options.bucket).set(keys_of(result.id)[1], running.encode())
    get_node().queue(options.queue_name("default")).take().retry(0)
    monkeypatch.setattr(huton.sync.Queue, "get", lambda *_: SimpleNamespace(attempts=1))

    assert run(result).errors == []
    get_node().bucket(options.bucket).delete(busy_key(result.id))  # The first worker's function has ended.

    wait_until(lambda: run(result).status == "SUCCESSFUL")
    assert result.errors == []


def test_forked_web_workers_enqueue_through_an_inherited_node(shop, start):
    [address] = free_addresses(1)
    options = ("--preload", "--max-requests", "2", "--bind", str(address), f"{SHOP}.wsgi")
    server = start(*options, program=("gunicorn",))
    wait_until_serving(server, address)
    ids = [User().get(address, "/enqueue")["id"] for _ in range(5)]
    server.terminate()
    server.wait(DEADLINE_S)
    burst()

    assert len({shop.echo.get_result(each).return_value[0][0] for each in ids}) == 3


def test_the_examples_of_the_page_work(tmp_path, monkeypatch):
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    blocks = [block for block in blocks_of("docs/guide/django.md") if block.is_skipped]  # These need a new project.
    assert blocks

    with open_shell(tmp_path) as shell:
        for block in blocks:
            run_block(shell, block, None)


class TestPools(PoolSuite):
    """See the base class."""

    @pytest.fixture(scope="class", params=["threads", "async", "processes"])
    @staticmethod
    def command(request, project):
        with closing(Command("django", "huton_worker", "--backend", "pools", "--pool", request.param)) as command:
            yield command

    @pytest.fixture
    def enqueue(self, shop, tmp_path):
        jobs, runs = import_module("tests.tasks.pool_jobs"), Tasks(get_node(), bucket="pools")
        return lambda name: runs.run(getattr(jobs, name).enqueue(str(tmp_path)).id)
