"""Benchmark of 64 tasks that write to a local agent through ``shared=True``, ``huton.connect`` and redis-py."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any, Final

import trio

import huton
from huton.bench.clusters import NAMES, START_TIMEOUT_S, BenchError
from huton.bench.load import make_key
from huton.cli.agent_process import AgentProcess, make_agents, stop_on_exit

TASKS: Final = 64
KEYS: Final = 10_000
VALUE: Final = b"v" * 100

WriteFunction = Callable[[bytes, bytes], Awaitable[object]]


def measure_rpc_clients(directory: Path, rounds: int, seconds: float) -> dict[str, float]:
    """Return the median writes per second for each kind of client.

    Raises:
        BenchError: redis-py is not installed.
    """
    try:
        import redis.asyncio as redis
    except ImportError:
        raise BenchError("redis-py is not installed: pip install redis") from None
    children = make_agents(NAMES, directory)
    agent = children[0]
    agent.command = ("/usr/bin/env", "HUTON_SHARED=1", *agent.command)

    async def measure_redis_py() -> float:
        async with redis.Redis(host=agent.resp.host, port=agent.resp.port, max_connections=TASKS) as client:
            load = _Load(client.set, seconds)
            await asyncio.gather(*[load.write(task) for task in range(TASKS)])
            return load.rate

    variants: dict[str, Callable[[], float]] = {
        "shared=True": lambda: trio.run(_measure_huton, _open_shared(agent), seconds),
        "huton.connect": lambda: trio.run(_measure_huton, huton.connect(str(agent.peer)), seconds),
        "redis-py": lambda: asyncio.run(measure_redis_py()),
    }
    results: dict[str, list[float]] = {variant: [] for variant in variants}
    with stop_on_exit(children):
        for child in children:
            child.start()
        for child in children:
            child.wait_ready(START_TIMEOUT_S)
        for number in range(rounds):
            for variant in list(variants)[:: -1 if number % 2 else 1]:
                results[variant].append(variants[variant]())
    return {variant: median(rates) for variant, rates in results.items()}


def _open_shared(agent: AgentProcess) -> AbstractAsyncContextManager[huton.Node]:
    config = huton.Config(
        name=agent.name,
        data_dir=agent.directory / agent.name,
        bind=agent.peer,
        peers=agent.seeds,
        expect=agent.expect,
        shared=True,
    )
    return huton.open_node(config)


async def _measure_huton(node_context: AbstractAsyncContextManager[Any], seconds: float) -> float:
    async with node_context as node:
        await node.wait_ready()
        load = _Load(node.bucket("0").set, seconds)
        async with trio.open_nursery() as nursery:
            for task in range(TASKS):
                nursery.start_soon(load.write, task)
        return load.rate


class _Load:
    """Counts the writes that concurrent tasks complete in *seconds*."""

    def __init__(self, write: WriteFunction, seconds: float) -> None:
        self._write = write
        self._started_at = perf_counter()
        self._seconds = seconds
        self._count = 0

    async def write(self, task: int) -> None:
        """Write until the time is up. *task* is this task's number, which selects its keys."""
        key = task
        while perf_counter() - self._started_at < self._seconds:
            await self._write(make_key(key % KEYS), VALUE)
            self._count += 1
            key += TASKS

    @property
    def rate(self) -> float:
        return self._count / (perf_counter() - self._started_at)
