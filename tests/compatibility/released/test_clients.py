"""Workers of the last release and of this version share a data directory, as they do during a rolling deployment."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from huton.core.raft.types import DATA_VERSION
from tests.support.releases import LAST_DATA_VERSION, create_released_directory, released_python
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

CURRENT = ("/usr/bin/env", "-u", "PYTHONPATH", sys.executable)

FIRST_WORKER = f"""
import subprocess, sys, huton.sync

with huton.sync.open(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S}) as node:
    node.bucket("b").set("k", b"first", ttl=600)
    node.queue("jobs", lease={DEADLINE_S}).put(b"job")
    subprocess.run(sys.argv[2:], check=True)
    assert node.bucket("b").get("k") == b"second"
    assert list(node.bucket("b").as_deque("done")) == [b"job"]
"""

SECOND_WORKER = f"""
import sys, huton.sync
from huton.core.raft.types import DATA_VERSION

with huton.sync.open(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S}) as node:
    bucket = node.bucket("b")
    assert all(bucket.get("k") == b"first" for _ in range(100))
    bucket.set_size_limit(10_000)
    lock, permit = node.lock("lock", ttl={DEADLINE_S}), node.semaphore("permits", 2, ttl={DEADLINE_S})
    with lock, permit, bucket.watch("k") as changes:
        node.transact(lambda t: t.bucket("b").set("k", b"second"))
        change = next(change for batch in changes if not batch.reset for change in batch.changes)
        assert change.value == bucket.get("k") == b"second"
    with node.subscribe("news") as messages:
        node.publish("news", b"hello")
        assert next(iter(messages)).data == b"hello"
    node.queue("jobs").work(lambda job: bucket.as_deque("done").append(job.data), burst=True)
    assert node.queues()["jobs"].ready == 0
    assert bucket.usage().keys == 2
    assert node.rate_limit("limit", 1, per=60).allowed
    if hasattr(huton, "Page"):
        orders = node.bucket("orders", key_type=tuple[str, int])
        orders.set_many(dict.fromkeys([("a", number) for number in range(200)] + [("b", 1)], b""))
        assert orders.scan(after=orders.scan(limit=200).cursor)[0].key == ("b", 1)
        with node.view() as view:
            assert view.bucket("orders", key_type=tuple[str, int]).count(("a",)) == 200
        assert (orders.count(("a",)), orders.clear(("a",)), orders.count()) == (200, 200, 1)
    assert node.bucket("memo", codec="json").memoize(ttl=60, name="double")(lambda n: 2 * n)(2) == 4
    print(node.status().data_version, DATA_VERSION)
"""


@pytest.mark.parametrize("node_is_old", [False, True], ids=["new node", "old node"])
def test_worker_uses_the_shared_node_of_another_version(tmp_path: Path, node_is_old: bool) -> None:
    """The first worker starts the node, so the node has that worker's version."""
    old = released_python(tmp_path / "released"), LAST_DATA_VERSION
    new = CURRENT, DATA_VERSION
    (first, node_version), (second, worker_version) = (old, new) if node_is_old else (new, old)
    data = tmp_path / "data"

    output = subprocess.check_output([*first, "-c", FIRST_WORKER, data, *second, "-c", SECOND_WORKER, data], text=True)

    assert output == f"{node_version} {worker_version}\n"


TASK_WORKER = f"""
import subprocess, sys, huton.sync
from huton.tasks import Context, Tasks

node = huton.sync.open(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
tasks = Tasks(node)

@tasks.task(lease={DEADLINE_S})
def sign() -> str:
    return ROLE

@tasks.workflow(lease={DEADLINE_S})
def relay(context: Context) -> list[str]:
    first = context.step("first", str, ROLE)
    event = context.event("baton", str)
    return [first, event, context.result(context.start("child", sign))]
"""

STARTS_RUN = f"""
ROLE = "starter"
with node:
    run = relay.using(key="k").enqueue()
    tasks.work(burst=True)
    subprocess.run(sys.argv[2:], check=True)
    assert run.result(timeout={DEADLINE_S}) == ["starter", "passed", "finisher"]
"""

FINISHES_RUN = """
ROLE = "finisher"
with node:
    relay.run(key="k").send("baton", "passed")
    tasks.work(burst=True)
"""


@pytest.mark.parametrize("starter_is_old", [False, True], ids=["new starter", "old starter"])
def test_worker_resumes_the_workflow_of_another_version(tmp_path: Path, starter_is_old: bool) -> None:
    old, data = released_python(tmp_path / "released"), tmp_path / "data"
    starter, finisher = (old, CURRENT) if starter_is_old else (CURRENT, old)
    finish = *finisher, "-c", TASK_WORKER + FINISHES_RUN, data

    subprocess.run([*starter, "-c", TASK_WORKER + STARTS_RUN, data, *finish], check=True)


TAKE_TURN = f"""
import sys, time
from datetime import date
from huton.tasks import TaskFailed, Tasks

tasks = Tasks(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
price = tasks.task(lambda item: len(item), name="price", lease={DEADLINE_S})
refuse = tasks.task(lambda: 1 / 0, name="refuse", tries=1, lease={DEADLINE_S})

@tasks.workflow(lease={DEADLINE_S})
def order(context, day: date, items: tuple[str, ...]):
    results = [day.day]
    for item in items:
        child = context.start(f"price {{item}}", price, item)
        context.transact(f"book {{item}}", lambda transaction: transaction.bucket("books").increment("count"))
        results.append(context.event(item, int, timeout=3600) * context.result(child))
        try:
            context.result(context.start(f"refuse {{item}}", refuse))
        except TaskFailed:
            context.sleep(f"pause {{item}}", 0)
    return [results, tasks.node.bucket("books").get("count").decode()]

turn, items = int(sys.argv[2]), ("a", "bb", "ccc")
run = order.using(key="k").enqueue(date(2027, 1, 31), items)
run.retry()
if turn:
    assert run.send(items[turn - 1], 10)
while run.info().finished_at is None and run.info().waiting_for not in items:
    tasks.work(burst=True)
if turn < len(items):
    assert run.cancel() and (turn % 2 or run.retry())
print(run.info().result)
"""


@pytest.mark.parametrize("first", ["old", pytest.param("new", marks=pytest.mark.long)])
def test_old_and_new_workers_take_turns_with_one_run(tmp_path: Path, first: str) -> None:
    pythons = [released_python(tmp_path / "released"), CURRENT][:: 1 if first == "old" else -1]
    create_released_directory(tmp_path / "data")

    for turn in range(4):
        command = [*pythons[turn % 2], "-c", TAKE_TURN, str(tmp_path / "data"), str(turn)]
        output = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
        assert output.returncode == 0, output.stderr

    assert output.stdout == "[[31, 10, 20, 30], '3']\n"
