"""Benchmarks of Redis pipelines and transactions, and of a two-key transaction in Python."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any, Final

import trio

import huton
from benchmarks.clusters import NAMES, START_TIMEOUT_S, embedded_member_cluster, huton_cluster, redis_server
from benchmarks.compare import BenchCase, measure_interleaved
from benchmarks.load import build_generator
from benchmarks.report import summarize
from huton.cli.agent_process import AgentProcess

CASES: Final = tuple(
    BenchCase(operation, *clients_and_role)
    for clients_and_role in ((16,), (1, "leader"))
    for operation in ("transaction", "pipeline")
)

ACCOUNTS: Final = (b"ada", b"grace")


def measure_transactions(directory: Path, rounds: int, seconds: float) -> dict[str, Any]:
    """Measure the Redis pipelines in ``CASES`` (100 keys each), and transactions made through the Python API.

    Return the results of the pipelines, and the median latency of the Python calls in ms.

    Args:
        directory: holds the data.
        rounds: the number of rounds per case.
        seconds: the duration of each round.

    Raises:
        BenchError: a measurement failed.
    """
    generator = build_generator(directory)
    data_dirs = [directory / name for name in ("huton", "redis", "calls")]
    for data_dir in data_dirs:
        data_dir.mkdir()
    with huton_cluster(data_dirs[0]) as ours, redis_server(data_dirs[1]) as theirs:
        cases = summarize(measure_interleaved(generator, {"huton": ours, "redis": theirs}, CASES, rounds, seconds))
    return {"cases": cases, "calls_ms": _measure_calls(data_dirs[2], rounds, seconds)}


def _measure_calls(directory: Path, rounds: int, seconds: float) -> dict[str, dict[str, float]]:
    """Return the median latency in ms of ``compare_and_set`` and of a two-key transaction, with no other writers.

    Both calls are measured on the leader and on a follower.
    """
    with embedded_member_cluster(directory) as (config, others):
        return trio.run(_measure_calls_interleaved, config, others, rounds, seconds)


async def _measure_calls_interleaved(
    config: huton.Config, others: Sequence[AgentProcess], rounds: int, seconds: float
) -> dict[str, dict[str, float]]:
    results: dict[str, dict[str, float]] = {}
    async with huton.open_node(config) as node:
        await node.wait_ready()
        for child in others:
            await trio.to_thread.run_sync(child.wait_ready, START_TIMEOUT_S)
        bucket = node.bucket("accounts")
        revision = await bucket.set(b"one", b"0")
        await bucket.set_many(dict.fromkeys(ACCOUNTS, b"0"))

        async def compare_and_set() -> None:
            nonlocal revision
            revision = await bucket.compare_and_set(b"one", b"0", expected_revision=revision)

        calls: dict[str, Callable[[], Awaitable[object]]] = {
            "set": lambda: bucket.set(b"one", b"0"),
            "compare_and_set": compare_and_set,
            "transfer": lambda: node.transact(_transfer),
        }
        for role, leader in (("leader", config.name), ("follower", NAMES[-1])):
            await node.transfer_leadership(leader)
            medians: dict[str, list[float]] = {call: [] for call in calls}
            for number in range(rounds):
                for call in list(calls)[:: -1 if number % 2 else 1]:
                    revision = await bucket.set(b"one", b"0")
                    medians[call].append(await _measure_median_ms(calls[call], seconds))
            results[role] = {call: round(median(round_medians), 3) for call, round_medians in medians.items()}
    return results


def _transfer(t: huton.Transaction) -> None:
    accounts = t.bucket("accounts")
    source, target = (int(accounts.get(name, b"0")) for name in ACCOUNTS)
    accounts.set(ACCOUNTS[0], b"%d" % (source - 1))
    accounts.set(ACCOUNTS[1], b"%d" % (target + 1))


async def _measure_median_ms(call: Callable[[], Awaitable[object]], seconds: float) -> float:
    """Repeat *call* for *seconds* and return its median latency in milliseconds."""
    times = []
    end = perf_counter() + seconds
    while (started_at := perf_counter()) < end:
        await call()
        times.append(1000 * (perf_counter() - started_at))
    return median(times)
