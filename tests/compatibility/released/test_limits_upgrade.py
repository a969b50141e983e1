"""Runs keep their limits and their order beside workers and producers of the last release, and after an upgrade."""

from __future__ import annotations

import runpy
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from itertools import accumulate

import pytest

from huton.core.raft.types import DATA_VERSION
from tests.support.agents import make_agents, stop_on_exit
from tests.support.releases import AGENT, LAST_DATA_VERSION, create_released_directory, released_python
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.upgrades import at_newest_version, data_version, replace, start

pytestmark = [pytest.mark.long, pytest.mark.real_time]

BATCH_RUNS = 20
LIMITS = {"serial-a": 1, "serial-b": 1, "pair-a": 2, "held": 1, "paced": 1_000}

JOBS = f"""
import os, pathlib, time
from huton.tasks import Tasks

here = pathlib.Path(__file__).parent
tasks = Tasks(os.environ["MEMBERS"], timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
options = dict(tries=1, lease={DEADLINE_S})

def record(*words):
    with (here / "events").open("a") as file:
        file.write(" ".join(map(str, (*words, time.time()))) + "\\n")

def act(line: str, number: int):
    record(line, number, 1)
    time.sleep(0.05 if (here / "hurry").exists() else 3)
    record(line, number, -1)

serial = tasks.task(act, name="serial", limit=1, limit_by="line", **options)
pair = tasks.task(act, name="pair", limit=2, limit_by="line", **options)
paced = tasks.task(act, name="paced", rate=(2, 1), **options)

@tasks.workflow(name="held", limit=1, **options)
def held(context, line: str, number: int):
    context.step("begin", record, line, number, 1)
    if not number:
        context.event("go")
    context.step("end", record, line, number, -1)

@tasks.on_start
def announce():
    (here / str(os.getpid())).touch()

def enqueue(batch):
    for line in {list(LIMITS)}:
        calls = [(line, batch * {BATCH_RUNS} + number) for number in range({BATCH_RUNS})]
        tasks.registered[line.partition("-")[0]].enqueue_many(calls)
"""


@pytest.mark.parametrize("version", [10, LAST_DATA_VERSION])
def test_no_run_is_lost_and_no_limit_is_exceeded(tmp_path, monkeypatch, version):
    """Three members and their workers are upgraded. At data version 10, the first runs wait in slot records."""
    old, agents = released_python(tmp_path / "released"), make_agents(["a", "b", "c"], tmp_path)
    new_agent = agents[0].command
    for agent in agents:
        agent.command = at_newest_version((*old, *AGENT), version)
    (tmp_path / "jobs.py").write_text(JOBS)
    monkeypatch.setenv("MEMBERS", ",".join(str(agent.peer) for agent in agents))
    jobs = runpy.run_path(str(tmp_path / "jobs.py"), run_name="jobs")
    tasks, enqueued_at = jobs["tasks"], []

    def start_worker(python):
        options = ["--concurrency", "4", "--grace", str(DEADLINE_S), "--log-level", "warning"]
        worker = subprocess.Popen([*python, "-m", "huton", "worker", "jobs:tasks", *options], cwd=tmp_path)
        stack.enter_context(worker)
        stack.callback(worker.kill)
        wait_until((tmp_path / str(worker.pid)).exists)
        return worker

    def enqueue(python):
        code = f"import runpy; runpy.run_path('jobs.py', run_name='jobs')['enqueue']({len(enqueued_at)})"
        enqueued_at.append(time.time())
        subprocess.run([*python, "-c", code], cwd=tmp_path, check=True, timeout=DEADLINE_S)

    with stop_on_exit(agents), ExitStack() as stack:
        start(agents)
        workers = [start_worker(old) for _ in agents]
        enqueue(old)
        assert bool(stack.enter_context(tasks.node).bucket("tasks").scan("ticket/", limit=1)) == (version == 10)
        for agent in agents:
            replace(agent, at_newest_version(new_agent))
        wait_until(lambda: {data_version(agent) for agent in agents} == {DATA_VERSION})
        for worker, producer in zip(workers, (old, [sys.executable], old), strict=True):
            enqueue(producer)
            worker.terminate()
            assert worker.wait(DEADLINE_S) == 0
            start_worker([sys.executable])
        queue = tasks.node.queue("tasks/default")
        wait_until(lambda: queue.counts().blocked >= 4 * BATCH_RUNS - 1)  # The line "held" is in the queue now.
        enqueue([sys.executable])
        enqueue(old)
        (tmp_path / "hurry").touch()
        (first,) = [info for info in tasks.runs("waiting", limit=1_000) if info.waiting_for == "go"]
        tasks.run(first.id).send("go")
        for info in reversed(tasks.runs(limit=1_000)):
            tasks.run(info.id).result(DEADLINE_S)

    events = defaultdict(list)
    for line, number, edge, at in map(str.split, (tmp_path / "events").read_text().splitlines()):
        events[line].append((int(number), int(edge), float(at)))
    for line, limit in LIMITS.items():
        order = [number for number, edge, _ in events[line] if edge == 1]
        assert sorted(order) == list(range(len(enqueued_at) * BATCH_RUNS)), line
        assert max(accumulate(edge for _, edge, _ in events[line])) <= limit, line
        assert limit > 1 or order == sorted(order), line
    for batch, since in enumerate(enqueued_at):  # A stall can bunch the starts, but makes none of them early.
        times = sorted(at for number, edge, at in events["paced"] if edge == 1 and number >= batch * BATCH_RUNS)
        assert all(at - since >= count // 2 - 1 for count, at in enumerate(times))


SERIAL = f"""
import sys, time, huton, trio
from huton.tasks import Tasks

tasks = Tasks("data", request_timeout={DEADLINE_S})

@tasks.task(name="serial", limit=1, tries=1, lease={DEADLINE_S})
def serial(number: int):
    print(number, flush=True)
    time.sleep(0.02)
    print(number, flush=True)

def enqueue(numbers):
    serial.enqueue_many([(number,) for number in numbers])

def enqueue_in_trio_transaction(numbers):
    async def main():
        async with huton.open("data", request_timeout={DEADLINE_S}) as node:
            await node.transact(lambda it: [serial.using(transaction=it).enqueue(number) for number in numbers])
    trio.run(main)

def work():
    while tasks.runs("ready") or tasks.runs("waiting"):
        tasks.work(burst=True, concurrency=4)

def count_slot_records():
    print(sum(len(tasks.node.bucket("tasks").scan(prefix)) for prefix in ("slot/", "ticket/", "limit/")))
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return released_python(tmp_path_factory.mktemp("released"))


@pytest.fixture
def run(tmp_path):
    def run(python, code, program=SERIAL):
        command = [*python, "-c", f"{program}with tasks.node: {code}"]
        return list(map(int, subprocess.check_output(command, cwd=tmp_path).split()))

    return run


def one_by_one(count):
    return [number for number in range(count) for _ in ("start", "end")]


@pytest.mark.parametrize("cause", ["data version 10", "trio transaction"])
def test_runs_leave_the_slot_records_in_order(old, run, cause):
    """In a trio transaction, 0.8.0 uses those records if workers have served the bucket, but have declared no limit."""
    if cause == "data version 10":
        records = run(
            old, "enqueue(range(6)); count_slot_records()", SERIAL.replace('"data"', '"data", data_version=10')
        )
    else:
        run(old, "tasks.task(name='other')(lambda: 1).enqueue(); work()", SERIAL.replace("limit=1, ", ""))
        records = run(old, "enqueue_in_trio_transaction(range(6)); count_slot_records()")
    assert records == [12]

    assert run([sys.executable], "enqueue(range(6, 9)); work(); count_slot_records()") == [*one_by_one(9), 0]


def test_workers_run_the_limited_tasks_of_both_producers(old, run, tmp_path):
    create_released_directory(tmp_path / "data")
    new = [sys.executable]
    for worker, other in ((old, new), (new, old)):
        run(other, "enqueue(range(3))")
        run(worker, "enqueue(range(3, 6))")
        run(other, "enqueue(range(6, 9))")

        assert run(worker, "work(); count_slot_records()") == [*one_by_one(9), 0]
