"""Benchmarks of collections: how a command's cost grows with their size, and their write rate compared with SET."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final

from huton.bench.clusters import START_TIMEOUT_S, BenchError, cpu_seconds, huton_cluster
from huton.bench.load import build_generator, measure
from huton.cli.agent_process import make_agents, stop_on_exit

FEW: Final = 1_000
"""The number of elements in the small collections."""

BATCH: Final = 100
"""The number of commands in one pipeline. A collection's size changes by at most this much during a measurement."""

BATCHES: Final = 5
"""The number of pipelines for each command and size in one round."""

FILL_BATCH: Final = 250
"""The number of elements that one command adds while a collection is filled. It keeps inline commands short."""

WRITES: Final = {"SET": "put", "HSET": "hset", "LPUSH": "lpush", "ZADD": "zadd"}
"""The load generator's operation for each command whose rate is measured."""

CLIENTS: Final = 64


def _element(number: int) -> str:
    """Return a distinct element for each *number*. Consecutive numbers give scattered elements."""
    return f"{number * 0x9E3779B97F4A7C15 % (1 << 64):016x}"


COMMANDS: Final[Mapping[str, Callable[[int], str]]] = {
    "LPUSH": lambda number: f"list {_element(number)}",
    "RPOP": lambda _: "list",
    "LINDEX": lambda number: f"list {number}",
    "ZADD": lambda number: f"zset {number} new{_element(number)}",
    "ZREM": lambda number: f"zset new{_element(number)}",
    "ZRANK": lambda number: f"zset {_element(number)}",
    "ZRANGE": lambda number: f"zset {number} {number}",
    "HSET": lambda number: f"hash {_element(number)} changed",
    "HGET": lambda number: f"hash {_element(number)}",
    "ZPOPMIN": lambda _: "zset",
}
"""Returns each command's arguments for a random position. RPOP and ZREM undo the growth from LPUSH and ZADD."""


def measure_data_types(directory: Path, rounds: int, seconds: float, elements: int) -> dict[str, Any]:
    """Measure ``COMMANDS`` with ``FEW`` and with that many *elements*, and then the rates of ``WRITES``.

    Args:
        directory: holds the data.
        rounds: the number of rounds per case.
        seconds: the duration of each round of a rate.

    Raises:
        BenchError: a measurement failed.
    """
    generator = build_generator(directory)
    for name in ("costs", "rates"):
        (directory / name).mkdir()
    return {
        "elements": elements,
        "cpu_microseconds": _measure_costs(directory / "costs", rounds, elements),
        "rates": _measure_rates(directory / "rates", generator, rounds, seconds),
    }


def _measure_costs(directory: Path, rounds: int, elements: int) -> dict[str, dict[str, list[float]]]:
    """Return the CPU time of one agent per command in each round, in microseconds, by command and size."""
    sizes, random = {"small": FEW, "large": elements}, Random(0)  # not a secret
    costs = {name: {bucket: [0.0] * rounds for bucket in sizes} for name in COMMANDS}
    [agent] = agents = make_agents("a", directory)
    with stop_on_exit(agents):
        agent.start()
        agent.wait_ready(START_TIMEOUT_S)
        with socket.create_connection((agent.resp.host, agent.resp.port)) as connection:
            for bucket, size in sizes.items():
                _send(connection, [f"SELECT {bucket}"])
                _fill(connection, size)
            for batch in range(rounds * BATCHES):
                for bucket, size in sizes.items():
                    _send(connection, [f"SELECT {bucket}"])
                    numbers = random.sample(range(size), BATCH)
                    for name, arguments in COMMANDS.items():
                        before = cpu_seconds(agent.pid)
                        _send(connection, [f"{name} {arguments(number)}" for number in numbers])
                        spent = cpu_seconds(agent.pid) - before
                        costs[name][bucket][batch // BATCHES] += 1e6 * spent / (BATCH * BATCHES)
                    _send(connection, [_add_members(range(BATCH))])  # Undo ZPOPMIN.
    return {name: {size: [round(us, 1) for us in each] for size, each in cost.items()} for name, cost in costs.items()}


def _fill(connection: socket.socket, size: int) -> None:
    for start in range(0, size, FILL_BATCH):
        numbers = range(start, min(size, start + FILL_BATCH))
        elements = [_element(number) for number in numbers]
        fields = " ".join(f"{element} value" for element in elements)
        _send(connection, [f"RPUSH list {' '.join(elements)}", f"HSET hash {fields}", _add_members(numbers)])


def _add_members(numbers: Iterable[int]) -> str:
    return f"ZADD zset {' '.join(f'{number} {_element(number)}' for number in numbers)}"


def _send(connection: socket.socket, commands: list[str]) -> None:
    """Send inline *commands* as one pipeline, and wait for their replies.

    Raises:
        BenchError: a command failed or found nothing.
    """
    connection.sendall("\r\n".join([*commands, "PING\r\n"]).encode())
    replies = b"\n"
    while not replies.endswith(b"+PONG\r\n"):
        if not (received := connection.recv(1 << 16)):
            raise BenchError("the agent closed the connection")
        replies += received
    if any(failure in replies for failure in (b"\n-", b"\n$-1", b"\n*0")):
        raise BenchError(f"unexpected reply to {commands[0][:40]}: {replies[1:200]!r}")


def _measure_rates(directory: Path, generator: Path, rounds: int, seconds: float) -> dict[str, dict[str, list[int]]]:
    """Return each round's writes per second, and per second of the CPU time of all three agents, by command."""
    rates: dict[str, dict[str, list[int]]] = {name: {"per_second": [], "per_cpu_second": []} for name in WRITES}
    with huton_cluster(directory) as cluster:
        for number in range(rounds):
            for name in list(WRITES)[:: -1 if number % 2 else 1]:
                before = sum(cpu_seconds(agent.pid) for agent in cluster.agents)
                rate = measure(generator, cluster, WRITES[name], clients=CLIENTS, seconds=seconds).per_second
                spent = sum(cpu_seconds(agent.pid) for agent in cluster.agents) - before
                rates[name]["per_second"].append(round(rate))
                rates[name]["per_cpu_second"].append(round(rate * seconds / spent))
    return rates


def format_data_types(results: Mapping[str, Any]) -> Iterator[str]:
    """Yield the report's lines, with the medians of all rounds."""
    yield f"CPU time per command with {FEW:,} and with {results['elements']:,} elements:"
    for name, costs in results["cpu_microseconds"].items():
        small, large = median(costs["small"]), median(costs["large"])
        yield f"  {name:8} {small:7.0f} us {large:7.0f} us   {large / small:.1f} x"
    yield f"Writes from {CLIENTS} clients:"
    rates = {name: {unit: median(each) for unit, each in rate.items()} for name, rate in results["rates"].items()}
    for name, rate in rates.items():
        ratio, cpu_ratio = (rate[unit] / rates["SET"][unit] for unit in ("per_second", "per_cpu_second"))
        yield f"  {name:8} {rate['per_second']:9,.0f}/s   {ratio:.2f} of the rate of SET ({cpu_ratio:.2f} by CPU time)"
