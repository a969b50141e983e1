"""``limits_model`` on fixed seeds, and on scenarios that have broken a promise."""

from __future__ import annotations

from contextlib import suppress

import pytest

import huton
from huton._runtime.runs.records import busy_key
from huton.tasks import Tasks
from tests.support.waiting import DEADLINE_S, wait_until
from tests.tasks.limits_model import check, scenario_of

pytestmark = pytest.mark.slow


def do(action, **arguments):
    return action, arguments


PINNED = {
    "a retry keeps its place under a rate": [
        do("deploy", rate=(1, 1)),
        do("enqueue", kind="flaky"),
        do("enqueue", keys="x" * 8),
    ],
    "stored keys share a rate once limit_by is removed": [
        do("deploy", rate=(1, 1), by=True),
        do("enqueue", keys="xy" * 5),
        do("deploy", by=False),
    ],
    "a running run that is cancelled and retried joins the end of the wait queue": [
        do("deploy", limit=1),
        do("enqueue", keys="xx", kind="slow"),
        do("operate", actions="cancel retry"),
    ],
    "delayed runs keep their order": [
        do("deploy", limit=1),
        do("stop"),
        do("enqueue", keys="xxx", delay=1),
        do("wait", seconds=2),
        do("enqueue"),
    ],
    "a rate respects priorities": [do("deploy", rate=(1, 1)), do("enqueue", keys="xxxx"), do("enqueue", priority=5)],
    "a rate does not starve in a busy queue": [
        do("deploy", rate=(1, 1), threads=1),
        do("enqueue", keys="xxx"),
        do("enqueue", keys="xxx", task="rival", kind="slow"),
    ],
    **{
        f"an urgent run takes the unused slot of {pool} in a busy queue": [
            do("deploy", named=True, threads=1, **bounds),
            do("enqueue_backlog", keys="xx"),
        ]
        for pool, bounds in [("a rate", {"rate": (1, 1)}), ("a total", {"total": 2})]
    },
    "an open transaction does not conflict": [do("deploy", rate=(1, 1)), do("enqueue", keys="xx", how="transaction")],
    "a delayed run does not restore its old limit": [
        do("deploy", limit=3),
        do("enqueue", keys="xx", kind="slow", delay=3),
        do("deploy", limit=1),
    ],
    "an added limit covers stored runs": [
        do("deploy"),
        do("stop"),
        do("enqueue", keys="xxx", kind="slow"),
        do("deploy", limit=1),
    ],
    "an added rate gives each stored key its own": [
        do("deploy"),
        do("stop"),
        do("enqueue", keys="xyz"),
        do("deploy", rate=(1, 9), by=True),
    ],
    "a resumed queue starts at once": [do("deploy", threads=16), do("pause"), do("enqueue"), do("wait", seconds=35)],
    "a run keeps its slot through retries and waits": [
        do("deploy", limit=1),
        *[do("enqueue", kind=kind) for kind in ("sleeps", "flaky", "polls", "hangs", "quick")],
    ],
    "an added limit keeps the order of runs from one tick of the clock": [
        do("deploy", rate=(1, 1)),
        do("enqueue", keys="xxxxxx", how="many", delay=3),
        do("deploy", limit=1),
    ],
    "an added limit counts the thread of a try that has timed out": [
        do("deploy", threads=1),
        do("enqueue", keys="xy", kind="hangs"),
        do("deploy", limit=1),
    ],
    "an added limit counts the thread of a run that has expired": [
        do("deploy", retention=1),
        do("enqueue", kind="hangs"),
        do("operate"),
        do("operate"),
        do("deploy", limit=1, named=True, every=4),
    ],
    "a crash ends the thread of a run that has failed": [
        do("deploy", tries=1),
        do("enqueue", kind="hangs"),
        do("wait", seconds=3),
        do("crash"),
    ],
    "a run fails if its job dies in a former queue": [
        do("deploy", tries=1),
        do("enqueue", kind="slow"),
        do("crash"),
        do("deploy", queue="b"),
    ],
    "the runs of a removed task pass on their slots": [
        do("deploy", named=True, limit=1, total=2, by=True),
        do("enqueue_removed", keys="xxy"),
        do("enqueue", keys="xyz"),
    ],
    **{
        f"tasks that wait with all slots of {pool} end": [
            do("deploy", named=True, by=True, threads=8, **bounds),
            do("stop"),
            do("enqueue_waiting", keys=keys),
        ]
        for pool, bounds, keys in [("the total", {"total": 2}, "xy"), ("a key", {"limit": 2}, "xx")]
    },
    "a waiting task ends after several deadlocks and a backlog": [
        do("deploy", named=True, total=3),
        do("enqueue", keys="xyxyx", kind="polls"),
        do("enqueue_waiting", keys="xxxx"),
        do("enqueue", keys="xyxyx", kind="hangs"),
        do("deploy", limit=2),
    ],
    "tasks share a named limit": [
        do("deploy", named=True, limit=2, total=3, by=True, workers=2),
        do("enqueue", keys="xxy", kind="slow"),
        do("enqueue", keys="xyz", task="plain", kind="slow"),
    ],
}


@pytest.mark.parametrize("name", PINNED)
def test_a_pinned_scenario_keeps_the_promises(name):
    assert not check(PINNED[name])


@pytest.mark.parametrize("seed", range(25))
def test_a_random_scenario_keeps_the_promises(seed):
    assert not check(scenario_of(seed))


@pytest.mark.real_time  # A simulated node has a disk that can be full, but no quota.
@pytest.mark.parametrize(
    ("bounds", "delay"),
    [
        ({"per_key": 1}, 0),
        *[pytest.param(each, 0.01, marks=pytest.mark.long) for each in ({"total": 1}, {"rate": (100, 1)})],
    ],
    ids=str,
)
def test_a_backlog_that_has_filled_the_quota_can_be_cancelled_and_drained(tmp_path, bounds, delay):
    with huton.sync.open(tmp_path, shared=False, map_size_bytes=16 << 20, request_timeout=DEADLINE_S) as node:
        tasks, runs, order = Tasks(node), [], []

        @tasks.task(limit=tasks.limit("api", **bounds), limit_by="key", lease=DEADLINE_S)
        def deliver(number: int, key: str, body: str):
            order.append(number)

        with suppress(huton.StorageFull):
            while True:
                runs.append(deliver.using(delay=delay).enqueue(len(runs), "x", "x" * 50_000))

        assert runs.pop().cancel()
        wait_until(lambda: tasks.work(burst=True) or runs[-1].info().finished_at)
        assert order == list(range(len(runs)))


@pytest.mark.real_time
def test_a_full_store_deletes_a_run_whose_function_is_still_running(tmp_path):
    with huton.sync.open(tmp_path, shared=False, map_size_bytes=16 << 20, request_timeout=DEADLINE_S) as node:
        run, bucket = Tasks(node).task(lambda: None, name="work").enqueue(), node.bucket("tasks")
        run.cancel()
        bucket.set(busy_key(run.id), b"1")
        for size in (100_000, 1_000, 1):
            with suppress(huton.StorageFull):
                for number in range(10_000):
                    bucket.set(f"filler/{size}/{number}", bytes(size))

        assert run.delete()
        assert not bucket.scan(run.id)
