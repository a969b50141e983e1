"""What tasks cost, and what happens when a speculative transaction is wrong, on virtual time."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from math import inf

import pytest
import trio

import huton
from huton._api.bridge.speculation import BYTES_MAX, Known, SpeculativeTransaction
from huton._api.queues.worker import Slot
from huton._runtime.backend.leases.job_ledger import Ledger
from huton._runtime.backend.transactions import groups
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.runs.records import Step
from huton.tasks import Tasks
from tests.tasks.simulated import simulated, start_worker


def entries_of(tasks, work):
    before = tasks.node.status().commit_index
    work()
    return tasks.node.status().commit_index - before


def prepare(tasks, change, known=None):
    speculative = SpeculativeTransaction(tasks.node, "b", known or Known("run/"))
    speculative.run(change)
    return speculative


def commit_together(transactions):
    async def commit():
        return await asyncio.gather(*[each.acommit() for each in transactions], return_exceptions=True)

    return asyncio.run(commit())


def knowing(**values):
    known = Known("run/")
    known.values, known.is_complete = {f"run/{key}".encode(): value for key, value in values.items()}, True
    return known


@pytest.mark.slow
@pytest.mark.parametrize("loop", [None, "asyncio", "trio"])
def test_a_backlog_needs_few_log_entries_and_no_ordinary_transaction(loop, monkeypatch):
    tasks = Tasks("unused")
    task = tasks.task(lambda: None, name="task")
    flow = tasks.workflow(lambda context: [context.step(name, int) for name in "abcd"], name="flow")
    work = partial(tasks.work if loop is None else tasks.awork, concurrency=8, burst=True)
    monkeypatch.setattr(TransactionBuffer, "begin", None)

    with huton.testing.open_cluster(nodes=1) as cluster:

        def run(function, **options):
            return cluster.start_main(function, **options).wait()["n1"]

        def entries_for(target, count):
            before = run(lambda: ([target.enqueue() for _ in range(count)], tasks.node.status().commit_index)[1])
            run(work, loop=loop)
            return run(lambda: tasks.node.status().commit_index) - before

        task_entries, step_entries = entries_for(task, 24), entries_for(flow, 8)
        assert run(lambda: len(tasks.node.bucket("tasks").scan("index/successful/"))) == 32

    assert task_entries <= 24 * 0.5
    assert step_entries <= 32 * 0.35


@simulated
def test_slots_with_short_jobs_fall_into_step_and_share_their_takes(tasks, monkeypatch):
    endings, merge = [], groups._merge
    task = tasks.task(lambda: None, name="task")
    flow = tasks.workflow(lambda context: context.step("a", int), name="flow")  # Its third commit shifts its slot.
    runs = [flow.enqueue(), *task.enqueue_many([()] * 39)]
    monkeypatch.setattr(groups, "_merge", lambda *args: (endings.append(len(args[1])), merge(*args))[1])

    tasks.work(concurrency=4, burst=True)

    assert [run.info().status for run in runs] == ["successful"] * 40
    assert endings.count(4) >= 7


@simulated
def test_a_lone_task_needs_one_entry_each_to_be_enqueued_taken_started_and_finished(tasks):
    task = tasks.task(lambda: None)
    start_worker(tasks)
    task.enqueue().result()
    time.sleep(0.1)

    assert entries_of(tasks, lambda: (task.enqueue().result(), time.sleep(0.1))) <= 4
    assert tasks.node.queue("tasks/default").counts().leased == 0


@pytest.mark.parametrize("ending", ["retry", "fail", "parent"])
@simulated
def test_a_failure_and_a_parent_end_their_job_in_their_last_commit(tasks, ending, monkeypatch):
    sent, send = [], Ledger.send
    monkeypatch.setattr(Ledger, "send", lambda *args: (sent.append(args[2]), send(*args)))
    child = tasks.task(lambda: None, name="child", queue="other")
    flow = tasks.workflow(
        lambda context: context.start("a", child).id if ending == "parent" else 1 / 0,
        tries=1 + (ending == "retry"),
        backoff=100,
    )
    run = flow.enqueue()

    tasks.work(queues=["default"], burst=True)

    counts = tasks.node.queue("tasks/default").counts()
    assert run.info().status == {"retry": "ready", "fail": "failed", "parent": "successful"}[ending]
    assert (sent, counts.delayed, counts.ready + counts.leased + counts.dead) == ([], ending == "retry", 0)
    assert not tasks.node.bucket("tasks").scan("pending/")


@pytest.mark.parametrize("value", [float("nan"), -inf, "\ud800", "\udc80", 2**70, 0.1 + 0.2, -0.0])
def test_a_record_restores_what_only_the_json_of_python_can_store(value):
    step = Step(kind="step", name="a", at=0, value=[value])

    assert repr(Step.decode(step.encode())) == repr(step)


@pytest.mark.parametrize(
    ("stored", "is_right"),
    [
        ({"a": b"1"}, True),
        ({"a": b"2"}, False),
        ({}, False),
        ({"b": b"1"}, False),
        ({"a": b"1", "b": b"1"}, False),
    ],
)
@simulated
def test_a_commit_checks_every_key_of_a_scan(tasks, stored, is_right):
    bucket = tasks.node.bucket("b")
    bucket.set_many({"other": b"", **{f"run/{key}": value for key, value in stored.items()}})

    speculative = prepare(tasks, lambda it: it.set("count", b"%d" % len(it.scan("run/"))), knowing(a=b"1"))

    assert (speculative.commit(), bucket.get("count")) == (is_right, b"1" if is_right else None)


@pytest.mark.parametrize("read", [lambda it: it.get_many(["run/a"]), lambda it: it.scan("run/")])
@simulated
def test_a_group_refuses_only_its_wrong_and_dependent_transactions(tasks, read):
    tasks.node.bucket("b").set("first", b"")
    transactions = [
        prepare(tasks, lambda it: it.set("run/a", b"")),
        prepare(tasks, lambda it: (read(it), it.set("dependent", b"")), knowing()),
        prepare(tasks, lambda it: (it.get_many(["run/b"]), it.set("wrong", b"")), knowing(b=b"")),
        prepare(tasks, lambda it: it.set("last", b"")),
    ]

    assert commit_together(transactions) == [True, False, False, True]
    assert list(tasks.node.bucket("b")) == [b"first", b"last", b"run/a"]


@simulated
def test_the_timeouts_of_two_groups_do_not_add_up(tasks, monkeypatch):
    async def time_out(*_):
        await trio.sleep(5)
        raise huton.NoLeader("no quorum")

    task = tasks.task(lambda: None)
    task.enqueue()
    monkeypatch.setattr(groups, "submit_transaction", time_out)
    began = time.monotonic()
    with ThreadPoolExecutor(3) as pool:
        futures = [(pool.submit(task.enqueue), time.sleep(0.1))[0] for _ in range(3)]

    assert [type(each.exception()) for each in futures] == [huton.NoLeader] * 3
    assert time.monotonic() - began < 6


@pytest.mark.parametrize("is_async", [False, True])
@simulated
def test_lost_replies_to_merged_commands_repeat_nothing(tasks, is_async, monkeypatch):
    submit, calls = groups.submit_transaction, []

    async def lose_the_reply(*args):
        await submit(*args)
        raise huton.OutcomeUnknown("no reply")

    flow = tasks.workflow(lambda context, number: context.step("a", calls.append, number), tries=1, lease=1)
    runs = [flow.enqueue(number) for number in range(5)]
    monkeypatch.setattr(groups, "submit_transaction", lose_the_reply)
    if is_async:
        asyncio.run(tasks.awork(concurrency=3, burst=True))
    else:
        tasks.work(concurrency=3, burst=True)

    assert ([run.result(0) for run in runs], sorted(calls)) == ([None] * 5, list(range(5)))
    counts = tasks.node.queue("tasks/default").counts()
    assert counts.ready + counts.leased + counts.dead == 0


@simulated
def test_a_run_with_an_unexpected_or_large_record_expires_entirely(tasks):
    @tasks.workflow(retention=100)
    def flow(context, size):
        context.step("a", lambda: time.sleep(1) or "x" * size)

    runs = [flow.enqueue(size) for size in (1, BYTES_MAX)]
    start_worker(tasks, concurrency=2)
    time.sleep(0.5)
    assert [run.send("unread") for run in runs] + [run.result() for run in runs] == [True, True, None, None]

    assert inf not in [entry.ttl for entry in tasks.node.bucket("tasks").scan()]


@simulated
def test_enqueue_inside_transact_is_still_refused(tasks):
    task = tasks.task(lambda: None)
    task.enqueue()

    with pytest.raises(huton.InvalidRequest, match="nested"):
        tasks.node.transact(lambda _: task.enqueue())


@simulated
def test_a_stopping_worker_releases_the_job_that_it_took_while_finishing(tasks):
    stop = threading.Event()
    task = tasks.task(lambda: stop.set(), tries=1)
    runs = [task.enqueue() for _ in range(3)]

    tasks.work(stop=stop, concurrency=1)

    counts = tasks.node.queue("tasks/default").counts()
    assert (counts.ready, counts.leased) == (2, 0)
    tasks.work(burst=True)
    assert [run.info().status for run in runs] == ["successful"] * 3


@simulated
def test_a_thread_continues_with_its_reserved_job_without_the_event_loop(tasks, monkeypatch):
    visits, advance = [], Slot.advance
    monkeypatch.setattr(Slot, "advance", lambda slot: (visits.append(None), advance(slot)))
    runs = tasks.task(lambda: None).enqueue_many([()] * 10)

    tasks.work(burst=True)

    assert [run.info().status for run in runs] == ["successful"] * 10
    assert len(visits) <= 3


@simulated
def test_a_refused_finish_keeps_no_further_job(tasks, monkeypatch):
    submit, has_run = groups.submit_transaction, threading.Event()

    async def refuse(backend, command):
        if not has_run.is_set():
            return await submit(backend, command)
        await trio.sleep(0.1)
        raise huton.Overloaded("try again")

    task = tasks.task(lambda: has_run.set())
    for _ in range(3):
        task.enqueue()
    monkeypatch.setattr(groups, "submit_transaction", refuse)
    start_worker(tasks, concurrency=1)
    time.sleep(2)

    assert has_run.is_set()
    assert tasks.node.queue("tasks/default").counts().leased == 1
