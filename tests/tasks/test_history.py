"""What a replay of a long workflow reads, computes and returns."""

from __future__ import annotations

import gc
import sys
import time
from contextlib import suppress
from datetime import date
from functools import partial
from itertools import pairwise
from random import Random
from types import SimpleNamespace

import pytest

import huton
from huton._runtime.runs.records import State, Step, timeout_name
from huton.tasks import TaskFailed
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.connection import Connection
from huton.tasks._calls.runtimes import BLOCKING, complete
from huton.tasks._workflows import history
from tests.tasks.in_memory import Watch
from tests.tasks.random_workflows import WORKERS, concurrently, resolved
from tests.tasks.simulated import (
    declare,
    every_style,
    in_memory,
    in_memory_and_simulated,
    simulated,
    start_worker,
    start_worker_on,
    work,
)
from tests.tasks.stored_run import StoredRun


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


@pytest.mark.parametrize("worker", ["plain", *WORKERS])
@in_memory_and_simulated
def test_a_replay_spends_few_calls_on_each_earlier_child(tasks, worker, monkeypatch):
    """Awaiting children one by one is close to linear only while this is tiny beside that of a new child."""
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    counts = []
    echo = tasks.task(lambda value: value, name="echo")

    async def flow(context):
        for number in range(6):
            calls, profile = [], sys.getprofile()
            gc.disable()  # A collection would add the calls of finalizers.
            sys.setprofile(lambda _frame, event, _argument, calls=calls: calls.append(event))
            try:
                started = context.start(str(number), echo, number)
                child = started if worker == "plain" else await started
                assert (context.result(child) if worker == "plain" else await context.result(child)) == number
            finally:
                sys.setprofile(profile)
                gc.enable()
            counts.append(calls.count("call"))

    start_worker_on(tasks, "threads" if worker == "plain" else worker)
    declare(tasks, worker, flow).enqueue().result()

    assert max(counts[-6:-1]) <= 5


@in_memory_and_simulated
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
@in_memory_and_simulated
def test_a_late_replay_detects_a_mistake_with_a_saved_step(tasks, monkeypatch, mistake, message):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    replays = []

    @tasks.workflow(tries=1, strict=False)
    def flow(context):
        replays.append(None)
        mistake(context) if len(replays) == 3 else context.step("a", int)
        for name in "bc":
            context.sleep(name, 0)

    start_worker(tasks)
    with pytest.raises(TaskFailed, match=message):
        flow.enqueue().result()


NATIVE = "<timeout 1 in flow at 0>"
KEYS = [
    ("event", "paid"),
    ("event", NATIVE),
    ("event", timeout_name("limit")),
    ("result", "a/child"),
    ("step", NATIVE),
    ("step", f"enqueue mail {0:016} 1"),
    ("transact", "count"),
    *[("transact", f"enqueue {task} {0:016} {number}") for task in ("mail", "a report") for number in (1, 2)],
]


@pytest.mark.parametrize("seed", range(3))
def test_a_history_follows_changes_and_deletions(seed):
    random, followed, model = Random(seed), history.History(), {}

    for revision in range(1, 100):
        kind, name = key = random.choice(KEYS)
        step = Step(kind=kind, name=name, at=-revision, value=random.choice(["x" * revision, [revision]]))
        followed.shortcuts[key] = int
        if key in model and random.random() < 0.6:
            followed.update(f"run/{kind}/{name}".encode(), None, revision)
            del model[key]
        else:
            followed.update(f"run/{kind}/{name}".encode(), step.encode(), revision)
            model[key] = model.get(key, [revision])[0], step

        assert key not in followed.shortcuts
        assert followed.size == sum(len(step.encode()) for _, step in model.values())
        assert followed.deliveries == len(model.keys() & KEYS[:4])
        assert followed.expiries == len(model.keys() & KEYS[1:3])
        assert list(followed.timeouts) == [NATIVE] * (KEYS[1] in model)
        for task, keys in (("mail", KEYS[7:9]), ("a report", KEYS[9:])):
            assert followed.enqueued.get(task, {}) == {key[1]: model[key][0] for key in keys if key in model}
        found = {key: ((created, history.WAIT, step.at), step) for key, (created, step) in model.items()}
        assert [followed.find(*key) for key in KEYS] == [found.get(key) for key in KEYS]
        assert followed.first(KEYS) == min(found.values(), default=(None, None))
        for key in model:  # As a workflow may.
            with suppress(AttributeError):
                followed.find(*key)[1].value.clear()


def test_a_step_comes_after_the_waits_that_its_replay_had_read():
    run = StoredRun()
    run.save("event", "read", at=9)
    revision = run.history.revision
    run.save("event", "unread", at=1)
    for name, position in (("second", 1), ("first", 0)):
        run.save("step", name, order=history.Order(revision, history.STEP, position).stored())
    keys = [("event", "read"), ("step", "first"), ("step", "second"), ("event", "unread")]

    assert all(run.history.find(*a)[0] < run.history.find(*b)[0] for a, b in pairwise(keys))
    assert run.history.find("event", "read")[0].revision == revision


class Reader:
    """Reads histories as a worker does."""

    def __init__(self, tasks):
        self._tasks, self._histories, self._fence = tasks, history.Histories(), 0

    def write(self, change):
        self._tasks.node.transact(lambda it: change(self._tasks._connection.store(it)))

    def read(self, run_id, *steps):
        """Save *steps*, start a try, and return whether its history was read anew."""
        self._fence += 1
        for name in steps:
            self.write(lambda store, name=name: store.save_step(run_id, Step(kind="step", name=name, at=0)))
        for fence in (0, self._fence):
            self.write(lambda store, fence=fence: store.save(run_id, None, State(status="RUNNING", fence=fence)))
        attempt = Attempt(self._tasks._connection, run_id, huton.JobToken(b"queue", self._fence, 0))
        with pytest.MonkeyPatch.context() as patch:
            scans = []
            patch.setattr(Connection, "records", lambda *args, read=Connection.records: scans.append(1) or read(*args))
            found = complete(self._histories.read(BLOCKING, attempt))
        expected = history.History(self._tasks.node.bucket("tasks").scan(f"{run_id}/"))
        assert (found.records, found.revision) == (expected.records, expected.revision)
        return bool(scans)


@in_memory
def test_a_worker_keeps_the_latest_long_histories_that_are_not_too_large(tasks, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 3)
    monkeypatch.setattr(history, "KEPT_HISTORIES_MAX", 2)
    monkeypatch.setattr(history, "KEPT_BYTES_MAX", 2_000)
    read = Reader(tasks).read

    assert [read("a", "1"), read("a", "2"), read("a", "3")] == [True, True, False]
    assert [read("b", "1", "2"), read("a"), read("c", "1", "2"), read("a"), read("b")] == [
        True,
        False,
        True,
        False,
        True,
    ]
    assert [read("b", "x" * 2_000), read("b")] == [False, True]


@pytest.mark.parametrize("fault", ["reset", "cleared", "refused", "silent", "endless"])
@in_memory
def test_a_kept_history_is_read_again_if_its_changes_are_not_available(tasks, fault, monkeypatch):
    def next_batch(watch, timeout, original=Watch.next):
        if fault == "refused":
            raise huton.Overloaded("too many watches")
        if fault == "silent":
            time.sleep(timeout)
            raise TimeoutError
        if fault == "endless":
            time.sleep(0.5)
            return SimpleNamespace(reset=False, revision=0, changes=[])
        if hasattr(watch, "has_begun"):
            return original(watch, timeout)
        watch.has_begun = original(watch, timeout)  # This change is lost.
        cleared = SimpleNamespace(kind="cleared", key=b"", value=None, mod_revision=0)
        return SimpleNamespace(reset=fault == "reset", revision=0, changes=[cleared] * (fault == "cleared"))

    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    (reader := Reader(tasks)).read("a", "1")
    monkeypatch.setattr(Watch, "next", next_batch)
    began = time.monotonic()

    assert reader.read("a", "2")
    assert time.monotonic() - began < history.CATCH_UP_S + 0.6


@in_memory
def test_the_history_of_a_deleted_run_is_refused(tasks):
    attempt = Attempt(tasks._connection, "deleted", huton.JobToken(b"queue", 1, 0))

    with pytest.raises(huton.LeaseLost):
        complete(history.Histories().read(BLOCKING, attempt))


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory
def test_a_kept_history_replays_the_branches_in_their_order(tasks, style, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    seen = []

    async def flow(context):
        async def branch(name, seconds):
            await context.step(name, time.sleep, seconds)
            seen.append(name)

        await context.step("alone", int)
        await concurrently(partial(branch, "a", 2), partial(branch, "b", 3), partial(branch, "c", 1))
        for name in "xyz":
            await context.sleep(name, 0)

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style)

    assert (run.result(0), seen) == (None, ["c", "a", "b"] * 4)


@every_style
@in_memory
def test_a_kept_history_shows_each_step_to_its_block(tasks, style, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    seen = []

    async def flow(context):
        with suppress(TimeoutError), context.timeout("limit", 1):
            seen.append(await resolved(context.step("slow", lambda: time.sleep(2) or "slow")))
            await resolved(context.step("late", seen.append, "late"))
        for name in "xyz":
            await resolved(context.sleep(name, 0))

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style)

    assert (run.result(0), seen) == (None, ["slow"] * 4)
