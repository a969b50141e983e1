"""Threads, locks and thread pools in simulated programs."""

from __future__ import annotations

import asyncio
import pdb  # noqa: T100  # tested here
import queue
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio
import anyio.from_thread
import anyio.to_thread
import pytest

import huton
from huton.testing import NotSimulated, NotSimulatedWarning, StuckProgram, open_cluster
from huton.testing.runtime import cooperative_thread
from tests.support.waiting import DEADLINE_S


def run(program, *args, seed=1, **options) -> None:
    with open_cluster(seed=seed) as cluster:
        cluster.start(program, *args, on="n1", **options)
        cluster.finished()


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_worker_threads_wait_concurrently_and_call_back_into_their_loop(loop) -> None:
    seen = []

    def work(number: int) -> None:
        time.sleep(5)
        anyio.from_thread.run_sync(seen.append, number)

    async def program(node) -> None:
        began = time.monotonic()
        async with anyio.create_task_group() as tasks:
            for number in range(3):
                tasks.start_soon(anyio.to_thread.run_sync, work, number)
        seen.append(round(time.monotonic() - began))

    run(program, loop=loop)
    assert (sorted(seen[:3]), seen[3]) == ([0, 1, 2], 5)


def count_in_threads(node: huton.sync.Node, lock, order: list[int]) -> None:
    def add(number: int) -> None:
        with lock():
            bucket.set("sum", b"%d" % (int(bucket.get("sum", b"0")) + 1))
            order.append(number)

    bucket = node.bucket("sums")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add, range(8)))
    order.append(int(bucket.get("sum")))


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Semaphore"])
def test_lock_held_during_a_request_excludes_other_threads(kind) -> None:
    order: list[int] = []

    def program(node) -> None:
        lock = getattr(threading, kind)()
        count_in_threads(node, lambda: lock, order)

    run(program)
    assert order[-1] == 8


@pytest.mark.slow
def test_threads_race_in_an_order_that_the_seed_determines() -> None:
    orders: list[list[int]] = [[], [], []]
    for seed, order in zip((1, 1, 2), orders, strict=True):
        run(count_in_threads, lambda: threading.Lock(), order, seed=seed)

    assert orders[0] == orders[1] != orders[2]
    assert orders[0][-1] < 8


@pytest.mark.slow
def test_join_queue_and_event_wait_in_virtual_time() -> None:
    seen = []

    def program(node) -> None:
        items, never, began = queue.Queue(), threading.Event(), time.monotonic()
        thread = threading.Thread(target=lambda: items.put(never.wait(20)))
        thread.start()
        thread.join(3)
        seen.extend([thread.is_alive(), items.get(), round(time.monotonic() - began)])
        thread.join()
        seen.extend([thread.is_alive(), asyncio.run(asyncio.sleep(10, "slept"))])

    run(program)
    assert seen == [True, False, 20, False, "slept"]


def test_threads_crash_with_their_member_and_end_with_the_run() -> None:
    ticks, threads = [], []

    def tick() -> None:
        threads.append(threading.current_thread())
        while not threading.Event().wait(1):
            ticks.append(None)

    async def program(node) -> None:
        await anyio.to_thread.run_sync(tick)

    with open_cluster() as cluster:
        cluster.start(program, on="n1", loop="asyncio")
        cluster.sleep(3.5)
        cluster.kill("n1")
        cluster.sleep(5)

    threads[0].join(DEADLINE_S)
    assert (len(ticks), threads[0].is_alive()) == (3, False)


def test_a_restarted_program_gets_no_idle_anyio_worker_of_the_crashed_one() -> None:
    """Starlette runs plain handlers in these workers."""

    def wait_for_item() -> None:
        with suppress(queue.Empty):
            queue.Queue().get(timeout=1)

    async def program(node) -> float:
        started_at = time.monotonic()
        await anyio.to_thread.run_sync(wait_for_item)
        await anyio.sleep(2)
        return time.monotonic() - started_at

    with open_cluster() as cluster:
        handle = cluster.start(program, on="n1", loop="asyncio")
        cluster.sleep(2)
        cluster.kill("n1", back_after=0.1)

        assert handle.wait() == {"n1": pytest.approx(3, abs=0.1)}


def test_cancelled_task_gets_its_worker_when_the_run_ends() -> None:
    seen = []

    async def clean_up_stubbornly() -> None:
        try:
            await anyio.sleep_forever()
        finally:
            job = asyncio.get_running_loop().run_in_executor(None, int)
            for _ in range(5_000):
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)
                if job.done():
                    break
            seen.append(job.done())

    with open_cluster(nodes=1) as cluster:
        cluster.start_main(clean_up_stubbornly, loop="asyncio")
        cluster.sleep(1)
    assert seen == [True]


def test_error_in_a_thread_fails_the_test() -> None:
    def program(node) -> None:
        threading.Thread(target=lambda: 1 / 0).start()
        time.sleep(1)

    with pytest.raises(ZeroDivisionError):
        run(program)


def test_node_of_another_process_is_refused() -> None:
    nodes = []

    def program(node) -> None:
        nodes.append(node)
        time.sleep(1)
        nodes[0].bucket("a").set("b", b"")

    with open_cluster() as cluster, pytest.raises(NotSimulated, match="another simulated process opened"):
        cluster.start(program, on=("n1", "n2"))
        cluster.finished()


def test_program_may_connect_and_open_its_directory_repeatedly() -> None:
    def main() -> None:
        with huton.sync.connect("db.invalid:7420") as client, huton.sync.open("data") as node:
            client.bucket("a").increment("n")
            node.bucket("a").increment("n")
        with huton.sync.open("data") as node:
            node.bucket("a").increment("n")
        with pytest.raises(NotSimulated, match="only one cluster"):
            huton.sync.open("other")

    with pytest.raises(NotSimulatedWarning, match="only one cluster"), open_cluster() as cluster:
        cluster.start_main(main, on="n2")
        cluster.finished()
        assert cluster.bucket("a").get("n") == b"3"


@pytest.mark.real_time
def test_real_node_is_refused(tmp_path) -> None:
    with huton.sync.open(tmp_path, shared=False) as real, pytest.raises(NotSimulated, match="uses a real node"):
        run(lambda node: real.bucket("a").set("b", b""))


def test_simple_queue_from_before_the_simulation_waits_in_virtual_time() -> None:
    items = queue.SimpleQueue()

    def program(node) -> None:
        began = time.monotonic()
        threading.Timer(3, items.put_nowait, ["item"]).start()
        with pytest.raises(queue.Empty):
            items.get(timeout=1)
        assert (items.get(), round(time.monotonic() - began)) == ("item", 3)

    run(program)


@pytest.mark.slow
def test_time_passes_in_a_busy_loop_and_in_a_nested_trio_run() -> None:
    def program(node) -> None:
        began = time.monotonic()
        while time.monotonic() < began + 0.01:
            pass
        anyio.run(anyio.sleep, 2, backend="trio")
        assert round(time.monotonic() - began) == 2

    run(program)


@pytest.mark.slow
@pytest.mark.real_time
def test_real_blocking_call_fails_with_its_line(monkeypatch) -> None:
    monkeypatch.setattr(cooperative_thread, "BLOCKED_TIMEOUT_S", 0.5)
    older = threading.Lock()
    with older, pytest.raises(StuckProgram, match=r"older\.acquire.*\s+Create locks"):
        run(lambda node: older.acquire())


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("debugger", ["breakpoint", "pdb", "attached"])
def test_program_may_wait_in_a_debugger(monkeypatch, debugger) -> None:
    monkeypatch.setattr(cooperative_thread, "BLOCKED_TIMEOUT_S", 0.5)
    monkeypatch.setattr(sys, "breakpointhook", lambda: None)
    if debugger == "attached":
        monkeypatch.setattr(threading, "gettrace", lambda: lambda *_: None)
        monkeypatch.delitem(sys.modules, "coverage", raising=False)
    start = {"breakpoint": breakpoint, "pdb": pdb.Pdb, "attached": lambda: None}[debugger]
    older, results = threading.Lock(), []

    def program(node) -> None:
        start()
        results.append(older.acquire(timeout=1.5))

    with older:
        run(program)
    assert results == [False]
