"""The task backend, with workers in this process."""

from __future__ import annotations

import asyncio
import math
import os
import sys
import time
from datetime import datetime, timedelta

import pytest
from django.conf import settings
from django.core import checks
from django.core.management import CommandError, call_command
from django.tasks import signals, task, task_backends
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django.utils import timezone

import huton
from huton._runtime.backend.transactions import groups
from huton._runtime.runs.records import keys_of
from huton.contrib.django import HutonTaskBackend, get_node
from huton.contrib.django.task_backend.options import parse_task_options
from huton.tasks import TaskCancelled, TaskTimeout
from tests.contrib.django_tasks.harness import SHOP, burst, jobs, operator, run, until, with_options
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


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


# ------------------------------------------------------------------- other cases


def test_the_process_pool_is_refused_in_a_test(shop):
    setup_test_environment()
    try:
        with pytest.raises(CommandError, match="real data"):
            burst("--pool", "processes")
    finally:
        teardown_test_environment()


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
