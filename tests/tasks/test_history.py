"""What a replay of a long workflow reads, computes and returns."""

from __future__ import annotations

import gc
import sys
from datetime import date

import pytest

import huton
from huton.tasks import TaskFailed, Tasks
from huton.tasks._calls.connection import Connection
from huton.tasks._calls.runtimes import complete
from huton.tasks._workflows import history
from tests.tasks.random_workflows import WORKERS
from tests.tasks.simulated import simulated, start_worker


@simulated
def test_a_worker_reads_only_the_changes_to_a_long_history(tasks, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 6)
    reads, records = [], Connection.records
    monkeypatch.setattr(Connection, "records", lambda *args: reads.append(None) or records(*args))
    echo = tasks.task(lambda value: value, name="echo")

    @tasks.workflow
    def flow(context):
        results = context.step("list", list)  # A replay must not see what the previous one has added.
        for number in range(12):
            results.append(context.result(context.start(str(number), echo, number)))
        return results

    start_worker(tasks)
    start_worker(tasks)

    assert flow.enqueue().result() == list(range(12))
    assert len(reads) <= 4


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", *WORKERS])
def test_a_replay_spends_few_calls_on_each_earlier_child(kind, monkeypatch):
    """Awaiting children one by one is close to linear only while this is tiny beside that of a new child."""
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    tasks, counts = Tasks("unused"), []
    echo = tasks.task(lambda value: value, name="echo")

    async def flow(context):
        for number in range(6):
            calls, profile = [], sys.getprofile()
            gc.disable()  # A collection would add the calls of finalizers.
            sys.setprofile(lambda _frame, event, _argument, calls=calls: calls.append(event))
            try:
                started = context.start(str(number), echo, number)
                child = started if kind == "plain" else await started
                assert (context.result(child) if kind == "plain" else await context.result(child)) == number
            finally:
                sys.setprofile(profile)
                gc.enable()
            counts.append(calls.count("call"))

    task = tasks.workflow((lambda context: complete(flow(context))) if kind == "plain" else flow)
    with huton.testing.open_cluster(nodes=1) as cluster:
        cluster.start_main(tasks.awork, loop=kind) if kind in ("asyncio", "trio") else cluster.start_main(tasks.work)
        cluster.start_main(lambda: task.enqueue().result()).wait()

    assert max(counts[-6:-1]) <= 5


@simulated
def test_every_replay_gets_its_own_copy_of_a_result(tasks, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    seen = []

    def typed() -> dict[str, list]:
        return {"items": [[]]}

    functions = [typed, lambda: {"items": [[]]}, lambda: {"items": [[]], "day": date(2026, 1, 1)}]
    child = tasks.task(functions[1], name="child", codec="pickle")

    @tasks.workflow
    def flow(context):
        values = [context.step(str(number), function) for number, function in enumerate(functions)]
        values.append(context.result(context.start("child", child)))
        seen.append(repr(values))
        for value in values:
            value["items"][0].append(None)
        for name in "abc":
            context.sleep(name, 0)

    start_worker(tasks)
    flow.enqueue().result()

    assert seen == [repr([function() for function in (*functions, functions[1])])] * 4


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda context: [context.step("a", int), context.step("a", int)], "used twice"),
        (lambda context: context.step("outer", context.step, "a", int), "cannot be nested"),
    ],
)
@simulated
def test_a_late_replay_detects_a_mistake_with_a_saved_step(tasks, monkeypatch, mistake, message):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    replays = []

    @tasks.workflow(tries=1)
    def flow(context):
        replays.append(None)
        mistake(context) if len(replays) == 3 else context.step("a", int)
        for name in "bc":
            context.sleep(name, 0)

    start_worker(tasks)
    with pytest.raises(TaskFailed, match=message):
        flow.enqueue().result()
