"""Every duration in the public API may be a ``timedelta``."""

from __future__ import annotations

import asyncio
import inspect
import re
from collections.abc import Callable, Iterator
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import trio
from hypothesis import given, settings

import huton
from huton.prometheus import Collector
from huton.testing import open_cluster, simulate
from huton.testing.strategies import runs
from tests.api.bridge.opening import endless_opening

SHORT, LONG = timedelta(milliseconds=10), timedelta(minutes=2)

MODULES = [
    *("huton", "huton.aio", "huton.sync", "huton.prometheus"),
    *("huton.testing", "huton.testing.machine", "huton.testing.processes", "huton.testing.strategies"),
]

NOT_DURATIONS = {"amount", "high", "low", "score", "scores", "share"}
"""The parameters that take a float for another purpose."""


def public_functions(module_name: str) -> Iterator[Callable[..., Any]]:
    """Yield the functions and methods that users call. The tests of the settings cover ``Config``."""
    module = import_module(module_name)
    for name in [*module.__all__, "open"]:
        exported = getattr(module, name, None)
        if inspect.isfunction(exported):
            yield exported
        elif inspect.isclass(exported):
            for method, function in inspect.getmembers(exported, inspect.isroutine):
                is_ours = (getattr(function, "__module__", None) or "").startswith("huton")
                if is_ours and callable(function) and (not method.startswith("_") or function is Collector.__init__):
                    yield function


@pytest.mark.parametrize("module", MODULES)
def test_no_duration_is_annotated_as_a_plain_number(module: str) -> None:
    """Annotate it as ``Seconds``; mypy then rejects code that uses it without converting it."""
    holes = [
        f"{function.__qualname__}({name})"
        for function in public_functions(module)
        for name, parameter in inspect.signature(function).parameters.items()
        if re.search(r"\bfloat\b", str(parameter.annotation)) and name not in NOT_DURATIONS
    ]

    assert holes == []


async def result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


async def wait_for_each_timeout(node: Any) -> None:
    bucket = node.bucket("b")
    deque, ranking = bucket.as_deque("deque"), bucket.as_ranking("ranking")
    for pop in (deque.pop, deque.popleft, ranking.pop_min, ranking.pop_max):
        with pytest.raises(IndexError):
            await result(pop(timeout=SHORT))
    assert await result(node.queue("q").take(timeout=SHORT)) is None
    for make in (lambda **options: node.lock("l", **options), lambda **options: node.semaphore("s", 1, **options)):
        held = make(ttl=LONG)
        await result(held.acquire(timeout=LONG))
        with pytest.raises(huton.LockTaken):
            await result(make(timeout=SHORT).acquire())
        await result(held.release())
    bucket.memoize(ttl=LONG, timeout=LONG)
    with pytest.raises(huton.InvalidRequest, match=r"timeout is -0\.01: expected a non-negative"):
        node.lock("l", timeout=-SHORT)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[huton.sync.Node]:
    with huton.sync.open(tmp_path, shared=False, bind="127.0.0.1:0", timeout=LONG) as node:
        yield node


@pytest.mark.real_time
def test_waits_end_on_each_runtime(server: huton.sync.Node) -> None:
    async def use(connect: Any) -> None:
        async with connect(server.address, request_timeout=LONG) as client:
            await wait_for_each_timeout(client)

    trio.run(use, huton.connect)
    asyncio.run(use(huton.aio.connect))
    asyncio.run(wait_for_each_timeout(server))


@pytest.mark.real_time
def test_blocking_calls_take_a_timedelta(server: huton.sync.Node) -> None:
    with huton.sync.connect(server.address, request_timeout=LONG, timeout=LONG) as client:
        for node in (server, client):
            bucket = node.bucket("b", codec="json")
            bucket.set("k", 1, timeout=LONG)
            assert bucket.get("k", timeout=LONG) == 1
            assert list(bucket.values(timeout=LONG)) == [1]
            assert bucket.as_set("s").count(timeout=LONG) == 0
            assert node.transact(lambda transaction: 2, timeout=LONG) == 2
            assert list(node.queue("q").jobs(timeout=SHORT)) == []
            with node.subscribe("c") as messages, pytest.raises(TimeoutError, match=r"after 0\.01 s"):
                messages.next(timeout=SHORT)


@pytest.mark.real_time
def test_opening_reports_its_timeout_in_seconds(tmp_path: Path) -> None:
    with endless_opening(), pytest.raises(TimeoutError, match="did not open within 0 s"):
        huton.sync.open(tmp_path, shared=False, timeout=timedelta(0))


def test_a_collector_checks_the_bounds_of_a_timedelta(tmp_path: Path) -> None:
    Collector(tmp_path, timeout=LONG)
    with pytest.raises(huton.ConfigError, match="at most 3600 seconds"):
        Collector(tmp_path, timeout=timedelta(days=1))


def test_a_simulation_is_the_same_with_seconds_and_with_a_timedelta() -> None:
    def run(second: Any) -> object:
        with open_cluster(lasting=second) as cluster:
            cluster.kill("n1", back_after=second)
            cluster.pause("n2", second)
            cluster.partition("n3", seconds=second)
            cluster.fill_disk("n3", second)
            cluster.sleep(2 * second)
            results = cluster.start(lambda node: node.name).wait(60 * second)
            cluster.finished(second)
            return results, cluster.now

    assert run(timedelta(seconds=1)) == run(1)


async def sleep_and_wait(cluster: huton.testing.Cluster) -> None:
    programs = cluster.start(lambda node: node.lock("l", timeout=LONG).acquire(), on="n1")
    await cluster.sleep(SHORT)
    await programs.wait(LONG)
    await cluster.finished(SHORT)


def test_simulate_takes_a_timedelta() -> None:
    simulate(seeds=1, faults="", lasting=SHORT, limit=LONG)(sleep_and_wait)()


@settings(max_examples=1, deadline=None)
@given(run=runs(faults="", lasting=SHORT))
def test_the_strategy_takes_a_timedelta(run: Any) -> None:
    run(sleep_and_wait)
