"""The task backend, in a real project with real workers. It needs Django 6, so ``nox -s django -- tasks`` runs it."""

from __future__ import annotations

import asyncio
import io
import math
import os
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from datetime import datetime, timedelta
from functools import partial
from importlib import import_module
from types import SimpleNamespace

import django
import pytest
from django.conf import settings
from django.core import checks
from django.core.cache import cache
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.tasks import signals, task, task_backends
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils import timezone

import huton
from huton._runtime.backend.transactions import groups
from huton._runtime.runs.records import State, busy_key, keys_of
from huton.contrib.django import HutonTaskBackend, get_node
from huton.contrib.django.task_backend.options import parse_task_options
from huton.contrib.django.task_backend.worker import WorkerLost
from huton.tasks import TaskCancelled, Tasks, TaskTimeout
from tests.contrib.django.servers import ROOT, User, node_pid, wait_until_serving
from tests.support.agents import free_addresses
from tests.support.long_timeouts import long_timeout_variables
from tests.support.pages import blocks_of, open_shell, run_block
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.tasks.pool_suite import Command, PoolSuite

pytestmark = pytest.mark.real_time

SHOP = "tests.contrib.django_tasks.shop"


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    os.environ.update(SHOP=str(tmp_path_factory.mktemp("shop")), DJANGO_SETTINGS_MODULE=f"{SHOP}.settings")
    os.environ.update(long_timeout_variables())
    django.setup()
    yield import_module(f"{SHOP}.tasks")
    connections.close_all()
    get_node().close()


@pytest.fixture
def shop(project):
    """The project's tasks. Each test begins with empty queues."""
    project.seen.clear()
    yield project
    for name in get_node().queues():
        get_node().queue(name).purge()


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


def burst(*arguments):
    call_command("huton_worker", "--burst", *arguments, stderr=io.StringIO())


def run(result):
    burst("--backend", result.backend, "--queue", result.task.queue_name)
    result.refresh()
    return result


def until(result, status, attempts=1):
    def reached():
        result.refresh()
        return (result.status, result.attempts) == (status, attempts)

    wait_until(reached, lambda: result)
    return result


def with_options(**options):
    return override_settings(TASKS={"default": {**settings.TASKS["default"], "OPTIONS": options}})


def operator():
    return Tasks(get_node(), bucket="django.tasks")


def jobs():
    return sum(it.ready + it.delayed + it.leased + it.dead for it in get_node().queues().values())


# ------------------------------------------------------------------- results


def test_a_result_follows_its_task(shop):
    before = timezone.now()
    result = shop.echo.using(priority=7, queue_name="mail").enqueue(1, (2, b"three"), by={4: "\ud800é"})

    assert (result.status, result.attempts, result.started_at, result.backend) == ("READY", 0, None, "default")
    assert result == shop.echo.get_result(result.id)
    assert result.task == shop.echo.using(priority=7, queue_name="mail")

    assert run(result).return_value == [[1, [2, "three"]], {"by": {"4": "\ud800é"}}] == [result.args, result.kwargs]
    assert before <= result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert (result.errors, result.attempts, jobs()) == ([], 1, 0)
    assert f"-{os.getpid()}-" in result.worker_ids[0]
    with pytest.raises(TaskResultMismatch):
        shop.divide.get_result(result.id)


def test_numbers_outside_standard_json_survive(shop):
    [[nan, *others], _] = run(shop.echo.enqueue(math.nan, math.inf, 1 << 200)).return_value

    assert math.isnan(nan)
    assert others == [math.inf, 1 << 200]


@pytest.mark.parametrize("result_id", ["", "0" * 32, "x" * 5000, "\ud800", None, 7])
def test_an_unknown_id_does_not_exist(shop, result_id):
    with pytest.raises(TaskResultDoesNotExist):
        shop.echo.get_result(result_id)
    with pytest.raises(TaskResultDoesNotExist):
        asyncio.run(shop.echo.aget_result(result_id))


def test_an_async_task_gets_its_context_through_the_async_methods(shop):
    result = asyncio.run(shop.describe.aenqueue(5))
    burst()
    asyncio.run(result.arefresh())

    assert result.return_value == [1, result.id, "RUNNING", 5]


def test_the_ttl_begins_when_the_task_finishes(shop):
    result = shop.echo.using(backend="forgetful", queue_name="any").enqueue()
    sleep_at_least(1.2)

    burst("--backend", "forgetful", "--queue", "any")

    assert shop.seen == [()]
    wait_until(lambda: get_node().bucket("forgetful").count() == 0)
    with pytest.raises(TaskResultDoesNotExist):
        result.refresh()


def test_times_are_naive_without_time_zones(shop):
    with override_settings(USE_TZ=False):
        past = datetime.now() - timedelta(days=1)
        result = run(shop.echo.using(run_after=past).enqueue())

        assert result.task.run_after == past
        assert abs(result.finished_at - datetime.now()) < timedelta(minutes=5)


# ------------------------------------------------------------------- order


def test_higher_priorities_run_first(shop):
    for number, priority in enumerate([0, -100, 100, 0, 1]):
        shop.echo.using(priority=priority).enqueue(number)
    burst()

    assert shop.seen == [(2,), (4,), (0,), (3,), (1,)]


def test_a_worker_serves_only_its_queues_and_backend(shop):
    shop.echo.enqueue("default")
    shop.echo.using(backend="brief").enqueue("brief")
    shop.echo.using(queue_name="mail").enqueue("mail")
    call_command("huton_worker", burst=True, queue="mail", verbosity=0)

    assert shop.seen == [("mail",)]


def test_a_burst_includes_the_tasks_that_it_enqueues(shop):
    shop.chain.enqueue(3)
    burst()

    assert shop.seen == [3, 2, 1, 0]


def test_a_deferred_task_waits(shop, start):
    later = shop.echo.using(run_after=timezone.now() + timedelta(days=400)).enqueue()
    soon = shop.echo.using(run_after=timezone.now() + timedelta(seconds=3)).enqueue()
    start()

    assert until(soon, "SUCCESSFUL").started_at >= soon.task.run_after
    assert run(later).status == "READY"


def test_a_task_does_not_run_early_if_the_enqueuing_clock_is_ahead(shop, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda now=time.time: now() + 3600)
        result = shop.echo.using(run_after=timezone.now() + timedelta(minutes=30)).enqueue()

    assert (run(result).status, result.attempts, jobs()) == ("READY", 0, 1)


# ------------------------------------------------------------------- errors


def test_an_exception_fails_the_task_without_a_retry(shop):
    result = run(shop.divide.enqueue(0))

    [error] = result.errors
    assert (result.status, result.attempts, error.exception_class, jobs()) == ("FAILED", 1, ZeroDivisionError, 0)
    assert "return 1 / number" in error.traceback
    assert run(shop.leave.enqueue()).errors[0].exception_class is SystemExit


def test_a_huge_traceback_is_shortened(shop):
    [error] = run(shop.divide.enqueue(0, message="x" * 900_000 + "end")).errors

    assert len(error.traceback) < 9000
    assert error.traceback.startswith("Traceback")
    assert error.traceback.endswith("end\n")


@pytest.mark.parametrize(("failures", "status", "errors"), [(2, "SUCCESSFUL", 2), (9, "FAILED", 3)])
def test_listed_exceptions_are_retried(shop, failures, status, errors):
    result = run(shop.flaky.enqueue(failures))

    assert (result.status, result.attempts, jobs()) == (status, 3, 0)
    assert [error.traceback[-2] for error in result.errors] == list("123"[:errors])
    assert result.started_at < result.last_attempted_at


@pytest.mark.parametrize("kind", ["object", "bytes", "large", "deep", "digits"])
def test_a_return_value_that_cannot_be_stored_fails_the_task(shop, kind):
    result = run(shop.unstorable.enqueue(kind))

    assert (result.status, result.attempts, jobs()) == ("FAILED", 1, 0)
    assert "return value cannot be stored" in result.errors[0].traceback


def test_a_rejected_call_stores_nothing(shop):
    before = get_node().bucket("django.tasks").count()

    with pytest.raises(TypeError):
        shop.echo.enqueue(object())
    with pytest.raises(huton.InvalidRequest):
        shop.echo.enqueue("x" * (9 << 20))
    with pytest.raises(InvalidTask, match="to be a Task, got function"):
        task(shop.plain).enqueue()
    with pytest.raises(InvalidTask, match="queue name"):
        shop.echo.using(backend="forgetful", queue_name="q" * 300).enqueue()
    with pytest.raises(InvalidTask, match="run_after"):
        shop.echo.using(run_after=timezone.now() + timedelta(days=365 * 500)).enqueue()

    assert (get_node().bucket("django.tasks").count(), jobs()) == (before, 0)


@pytest.mark.parametrize(("change", "message"), [("deleted", "cannot import"), ("replaced", "to be a Task")])
def test_a_task_that_no_longer_exists_fails_and_keeps_its_result(shop, monkeypatch, change, message):
    result = shop.echo.enqueue()
    if change == "deleted":
        monkeypatch.delattr(shop, "echo")
    else:
        monkeypatch.setattr(shop, "echo", shop.plain)

    with with_options(unknown_task_wait=0):
        [error] = run(result).errors

    assert (result.status, error.exception_class, shop.seen, jobs()) == ("FAILED", InvalidTask, [], 0)
    assert message in error.traceback
    assert task_backends["default"].get_result(result.id).task.module_path == f"{SHOP}.tasks.echo"


def test_an_unknown_task_waits_for_a_newer_worker_and_uses_no_try(shop, monkeypatch):
    result = shop.echo.enqueue()
    monkeypatch.delattr(shop, "echo")

    assert (run(result).status, result.attempts, jobs()) == ("READY", 0, 1)
    monkeypatch.undo()
    wait_until(lambda: run(result).is_finished)
    assert (result.status, result.attempts, result.errors) == ("SUCCESSFUL", 1, [])


def test_a_failed_task_counts_as_failed_and_gets_all_its_tries_again(shop):
    result = run(shop.flaky.enqueue(5))
    assert result.id in [each.id for each in operator().runs("failed")]

    assert operator().run(result.id).retry()

    assert run(result).return_value == 6


def test_a_cancelled_task_has_failed_and_runs_once_after_a_retry(shop):
    result = shop.nap.enqueue(0.2)
    operator().run(result.id).cancel()
    assert [error.exception_class for error in until(result, "FAILED", attempts=0).errors] == [TaskCancelled]

    operator().run(result.id).retry()
    burst("--concurrency", "2")

    assert (until(result, "SUCCESSFUL").errors, jobs()) == ([], 0)


def test_the_records_of_version_0_3_run(shop):
    call = (
        f'{{"module":"{SHOP}.tasks","name":"divide","args":[4],"kwargs":{{}},"queue_name":"default","priority":0,'
        '"run_after":null,"enqueued_at":1700000000.5}'
    )
    state = (
        '{"status":"READY","delivery":0,"started_at":null,"last_attempted_at":null,"finished_at":null,'
        '"worker_ids":[],"errors":[],"return_value":null}'
    )
    result_id, bucket = "3" * 32, get_node().bucket("django.tasks")
    bucket.set_many({f"{result_id}/call": call.encode(), f"{result_id}/state": state.encode()})
    get_node().queue("django.tasks/default", tries=1_000_000).put(result_id.encode())

    assert run(shop.divide.get_result(result_id)).return_value == 0.25
    assert all(map(bucket.ttl, keys_of(result_id)))


def test_a_task_that_version_0_3_has_finished_leaves_the_index(shop):
    result, bucket = shop.echo.enqueue(), get_node().bucket("django.tasks")
    bucket.set(keys_of(result.id)[1], b'{"status":"SUCCESSFUL"}')
    burst()

    assert not [entry for entry in bucket.scan("index/") if result.id in entry.key.decode()]


@pytest.mark.parametrize("pool", ["threads", "async"])
def test_a_task_fails_at_its_time_limit(shop, pool):
    with with_options(timeout=0.1, time_limits={f"{SHOP}.tasks.nap": None}):
        results = [shop.overrun.enqueue(), shop.wait_in_coroutine.enqueue("never"), shop.nap.enqueue(0.2)]
        burst("--pool", pool)

    assert [[error.exception_class for error in run(it).errors] for it in results] == [[TaskTimeout], [TaskTimeout], []]


def test_the_async_pool_has_one_event_loop(shop):
    results = [shop.meet.enqueue(3) for _ in range(3)]
    burst("--pool", "async", "--concurrency", "3")

    assert [run(result).return_value for result in results] == [3] * 3


def test_a_periodic_task_is_enqueued_with_its_arguments(shop):
    with with_options(periodic={"tick": {"task": f"{SHOP}.tasks.echo", "args": ["tick"], "every": 1}}):
        wait_until(lambda: burst() or shop.seen)

    assert shop.seen[0] == ("tick",)


def test_a_result_outlives_its_queue_name(shop):
    result = run(shop.echo.using(queue_name="mail").enqueue())

    with override_settings(TASKS={"default": {**settings.TASKS["default"], "QUEUES": ["default"]}}):
        assert shop.echo.get_result(result.id).task.queue_name == "mail"


@pytest.mark.parametrize("allowed", [["default", "new"], []])
def test_a_run_follows_its_task_to_another_queue(shop, monkeypatch, allowed):
    shop.echo.using(queue_name="mail").enqueue("chosen")
    monkeypatch.setattr(shop, "echo", shop.echo.using(queue_name="mail"))
    shop.echo.enqueue("declared")

    with override_settings(TASKS={"default": {**settings.TASKS["default"], "QUEUES": allowed}}):
        monkeypatch.setattr(shop, "echo", shop.echo.using(queue_name="new"))
        call_command("huton_worker", burst=True, queue="new", verbosity=0)

    assert sorted(shop.seen) == [("chosen",)] * bool(allowed) + [("declared",)]


def test_a_job_without_valid_records_becomes_a_dead_letter(shop):
    queue = get_node().queue("django.tasks/default")
    queue.put(b"\x1b[2Jnot an id")
    get_node().bucket("django.tasks").set(f"{shop.echo.enqueue().id}/call", b"[]")

    assert run(shop.echo.enqueue()).status == "SUCCESSFUL"
    assert queue.counts().dead == 2


# ------------------------------------------------------------------- Django


def test_signals_are_sent_and_a_failing_receiver_does_not_affect_the_task(shop):
    received = []

    def receive(signal, sender, task_result, **_):
        assert sender is HutonTaskBackend
        stored = task_backends["default"].get_result(task_result.id)
        received.append((signal, task_result.status, stored.status, sys.exc_info()[0]))
        if signal is not signals.task_enqueued:
            raise RuntimeError("a broken receiver")

    enqueued, started, finished = signals.task_enqueued, signals.task_started, signals.task_finished
    for each in (enqueued, started, finished):
        each.connect(receive)
    try:
        run(shop.divide.enqueue(1))
        run(asyncio.run(shop.divide.aenqueue(0)))
    finally:
        for each in (enqueued, started, finished):
            each.disconnect(receive)

    beginning = [(enqueued, "READY", "READY", None), (started, "RUNNING", "RUNNING", None)]
    assert received[:3] == [*beginning, (finished, "SUCCESSFUL", "SUCCESSFUL", None)]
    assert received[3:] == [*beginning, (finished, "FAILED", "FAILED", ZeroDivisionError)]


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


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ({}, ""),
        ({"LOCATION": "h1:7420", "OPTIONS": {"token": "t", "retry_if": ["socket.gaierror"], "retention": None}}, ""),
        ({"LOCATION": ""}, "E001 LOCATION"),
        (
            {"OPTIONS": {"leese": 5}},
            "E001 OPTIONS: 'leese' is not an option for a data directory; did you mean 'lease'",
        ),
        ({"OPTIONS": {"lease": math.nan}}, "E001 OPTIONS: lease"),
        ({"OPTIONS": {"tries": 0}}, "E001 OPTIONS: tries"),
        ({"OPTIONS": {"retention": "1d"}}, "E001 OPTIONS: retention"),
        ({"OPTIONS": {"backoff": (9, 1)}}, "E001 OPTIONS: backoff"),
        ({"OPTIONS": {"retry_if": int}}, "E001 OPTIONS: retry_if"),
        ({"OPTIONS": {"retry_if": [callable]}}, "E001 OPTIONS: retry_if"),
        ({"OPTIONS": {"retry_if": asyncio.sleep}}, "E001 OPTIONS: retry_if"),
        ({"OPTIONS": {"retry_if": lambda: True}}, "E001 OPTIONS: retry_if: the predicate must take one argument"),
        ({"OPTIONS": {"retry_if": isinstance}}, "E001 OPTIONS: retry_if: the predicate must take one argument"),
        ({"OPTIONS": {"retry_if": max}}, ""),  # It has no signature.
        ({"OPTIONS": {"timeouts": {}}}, "E001 OPTIONS: 'timeouts' is not an option; did you mean 'time_limits'"),
        ({"OPTIONS": {"result_ttl": 2}}, "E001 OPTIONS: 'result_ttl' is not an option"),
        ({"OPTIONS": {"retry_if": ["os.Missing"]}}, "E001 OPTIONS: retry_if: cannot import"),
        ({"OPTIONS": {"timeout": 0}}, "E001 OPTIONS: timeout"),
        ({"OPTIONS": {"time_limits": {"os.missing": 1}}}, "E001 OPTIONS: time_limits: cannot import"),
        ({"OPTIONS": {"periodic": ["a"]}}, "E001 OPTIONS: periodic: expected a dict"),
        (
            {"OPTIONS": {"periodic": {"a": {"task": "os.nice", "evry": 1}}}},
            "E001 OPTIONS: periodic: a: expected either",
        ),
        ({"OPTIONS": {"periodic": {"a": {"task": "os.nice", "every": 1}}}}, "E001 OPTIONS: periodic: a: expected os"),
        ({"QUEUES": "mail"}, "E001 QUEUES"),
        ({"QUEUES": [""]}, "E001 QUEUES"),
        ({"LOCATION": "relative"}, "W001"),
        ({"OPTIONS": {"max_value_bytes": 4 << 20}}, "E004"),
        ({"OPTIONS": {"bucket": "django"}}, "E005"),
    ],
)
def test_the_checks_explain_wrong_settings(shop, entry, expected):
    with override_settings(TASKS={"default": {**settings.HUTON, **entry}}):
        found = [f"{message.id} {message.msg}" for message in checks.run_checks()]

    assert [text[: len(expected) + 6] for text in found] == [f"huton.{expected}"] * bool(expected)


def test_durations_may_be_timedeltas():
    minute = timedelta(minutes=1)
    given = {"lease": minute, "retention": 2 * minute, "backoff": (minute, 3 * minute)}

    options = parse_task_options({"LOCATION": "unused", "OPTIONS": given})

    assert (options.lease, options.retention, options.backoff) == (60, 120, (60, 180))


def test_options_have_the_names_of_huton_tasks():
    options = parse_task_options({"LOCATION": "unused", "OPTIONS": {"timeout": 5, "retention": None}})

    assert (options.timeout, options.retention) == (5, None)


@pytest.mark.parametrize(
    ("retry_if", "attempts"),
    [
        (OSError, 3),
        (["builtins.KeyError"], 1),
        (lambda error: str(error) == "attempt 1", 2),
        ("operator.not_", 1),
        (lambda error: error.missing, 3),
    ],
)
def test_retry_if_takes_classes_or_a_predicate(shop, retry_if, attempts):
    with override_settings(TASKS={"default": {**settings.HUTON, "OPTIONS": {"retry_if": retry_if, "backoff": (0, 0)}}}):
        assert run(shop.flaky.enqueue(5)).attempts == attempts


def test_a_check_warns_if_the_application_is_not_installed(shop):
    with override_settings(INSTALLED_APPS=[]):
        assert [message.id for message in task_backends["default"].check()] == ["huton.W005"]


@pytest.mark.parametrize(
    "arguments",
    [
        "--queue male",
        "--backend other",
        "--concurrency 0",
        "--concurrency 99999999",
        "--grace nan",
        "--max-jobs 1",
        "--reload",
        "--backend forgetful",
    ],
)
def test_the_command_rejects_wrong_arguments(shop, arguments):
    with pytest.raises(CommandError, match=r"expected|--queue|must be"):
        burst(*arguments.split())


# ------------------------------------------------------------------- processes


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


def test_the_process_pool_is_refused_in_a_test(shop):
    setup_test_environment()
    try:
        with pytest.raises(CommandError, match="real data"):
            burst("--pool", "processes")
    finally:
        teardown_test_environment()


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


def test_a_commit_without_a_reply_counts_as_finished(shop, monkeypatch, caplog):
    submit, calls, result = groups.submit_transaction, [], shop.echo.enqueue()

    async def lose_the_reply(*args):
        calls.append(await submit(*args))
        raise huton.OutcomeUnknown("no reply")

    monkeypatch.setattr(groups, "submit_transaction", lose_the_reply)
    result = run(result)

    assert (result.status, result.attempts, len(calls)) == ("SUCCESSFUL", 1, 2)
    assert "succeeded" in caplog.text


def test_a_remote_client_needs_only_a_credential_for_the_bucket(shop, tmp_path):
    [address], file = free_addresses(1), tmp_path / "credentials.toml"
    file.write_text('[site]\nsecret = "a secret for tests"\nrole = "write"\nbuckets = ["django.tasks"]\n')
    file.chmod(0o600)
    config = huton.Config(name="a", data_dir=tmp_path / "a", bind=str(address), expect=1, credentials_file=file)
    remote = {**settings.HUTON, "LOCATION": str(address), "OPTIONS": {"token": "a secret for tests"}}

    with huton.sync.open_node(config) as node, override_settings(TASKS={"default": remote}):
        node.wait_ready(timeout=DEADLINE_S)
        assert run(shop.divide.enqueue(4)).return_value == 0.25
        assert node.bucket("django.tasks").count() == 3
        task_backends["default"].get_node().close()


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
    blocks = [block for block in blocks_of("docs/guide/django.md") if block.is_skipped]  # These need Django 6.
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


def test_a_purge_finishes_the_results_of_its_tasks(shop):
    results = [shop.echo.enqueue(), shop.echo.using(run_after=timezone.now() + timedelta(days=1)).enqueue()]
    other = shop.echo.using(queue_name="mail").enqueue()

    assert get_node().queue("django.tasks/default").purge() == 2

    for result in results:
        result.refresh()
        assert (result.status, result.is_finished, result.finished_at is None) == ("FAILED", True, False)
        assert "purge" in result.errors[-1].traceback
        assert issubclass(result.errors[-1].exception_class, Exception)
        ttls = [entry.ttl for entry in get_node().bucket("django.tasks").scan() if result.id.encode() in entry.key]
        assert 0 < max(ttls) <= timedelta(days=7).total_seconds()
    assert run(other).status == "SUCCESSFUL"
