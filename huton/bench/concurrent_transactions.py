"""Benchmark of 50 concurrent transactions through ``connect``, over a link with a delay.

Each transaction makes five dependent reads and one write, on keys of its own. The clients run in a child process that
executes this file, so they can use an earlier release of huton.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue
from statistics import median
from typing import Any, Final

import trio

import huton
import huton.aio
import huton.sync
from huton.cli.agent_process import make_agents, stop_on_exit

CLIENTS: Final = 50
READS: Final = 5
TICK_S: Final = 0.005
"""The period of the unrelated task whose delay is measured."""

TIMEOUT_S: Final = 60

# Any, throughout this module: the nodes and transactions of the three APIs.

Figures = dict[str, float]


def measure_concurrent_transactions(
    directory: Path, rounds: int, seconds: float, round_trip_ms: float, baseline: str | None
) -> dict[str, dict[str, Figures]]:
    """Return the median figures by runtime and form. *baseline* is the Python of another installation of huton."""
    variants = {} if baseline is None else {"baseline": (baseline, "plain")}
    variants |= {form: (sys.executable, form) for form in ("plain", "within")}
    runs: dict[str, dict[str, list[Figures]]] = {runtime: {} for runtime in ("trio", "asyncio", "threads")}
    (agent,) = make_agents(["a"], directory)
    with stop_on_exit([agent]), _delaying_proxy(agent.peer.port, round_trip_ms / 2000) as port:
        agent.start()
        agent.wait_ready(TIMEOUT_S)
        with huton.sync.connect(agent.peer) as node:
            node.bucket("b").set_many(
                {f"{c}/{n}": f"{c}/{n + 1}".encode() for c in range(CLIENTS) for n in range(READS)}
            )
        for number in range(rounds):
            for runtime, by_form in runs.items():
                for name, (python, form) in list(variants.items())[:: -1 if number % 2 else 1]:
                    command = [python, "-I", __file__, f"127.0.0.1:{port}", runtime, form, str(seconds)]
                    output = subprocess.check_output(command)  # noqa: S603  # this file, with the user's interpreter
                    by_form.setdefault(name, []).append(json.loads(output))
    return {
        runtime: {name: {key: median(run[key] for run in each) for key in each[0]} for name, each in by_form.items()}
        for runtime, by_form in runs.items()
    }


def format_concurrent_transactions(results: dict[str, dict[str, Figures]]) -> Iterator[str]:
    """Yield the lines of a table. The ratios refer to each runtime's first row."""
    yield "| runtime | reads | transactions/s | ratio | other task's delay (p99), ms | ratio |"
    yield "|---|---|---|---|---|---|"
    for runtime, by_form in results.items():
        first = next(iter(by_form.values()))
        for name, figures in by_form.items():
            rate, delay = figures["rate"], figures.get("delay_ms")
            delays = " | " if delay is None else f"{delay:,.0f} | {delay / first['delay_ms']:.3f}"
            yield f"| {runtime} | {name} | {rate:,.0f} | {rate / first['rate']:.1f} | {delays} |"


@contextmanager
def _delaying_proxy(target_port: int, delay_s: float) -> Iterator[int]:
    """Yield a port that forwards to *target_port*, and delays each direction by *delay_s*."""

    def start(function: Callable[..., None], *args: object) -> None:
        threading.Thread(target=function, args=args, daemon=True).start()

    def receive(source: socket.socket, chunks: SimpleQueue[tuple[float, bytes] | None]) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 18):
                chunks.put((time.monotonic() + delay_s, data))
        chunks.put(None)

    def send(chunks: SimpleQueue[tuple[float, bytes] | None], sink: socket.socket) -> None:
        with sink, suppress(OSError):
            while (chunk := chunks.get()) is not None:
                time.sleep(max(0, chunk[0] - time.monotonic()))
                sink.sendall(chunk[1])
            sink.shutdown(socket.SHUT_RDWR)

    def accept() -> None:
        with suppress(OSError):
            while True:
                near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", target_port))
                for source, sink in ((near, far), (far, near)):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    chunks = SimpleQueue[tuple[float, bytes] | None]()
                    start(receive, source, chunks)
                    start(send, chunks, sink)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        start(accept)
        yield listener.getsockname()[1]


# ---------------------------------------------------------------------- the child process


def _follow(bucket: Any, client: int) -> None:
    key = f"{client}/0"
    for _ in range(READS):
        key = bucket.get(key)
    bucket.set(f"{client}/out", key)


def _plain(transaction: Any, node: Any, client: int) -> None:
    _follow(transaction.bucket("b"), client)


def _within_thread(transaction: Any, node: Any, client: int) -> None:
    _follow(node.bucket("b").within(transaction), client)


async def _within(transaction: Any, node: Any, client: int) -> None:
    bucket, key = node.bucket("b").within(transaction), f"{client}/0"
    for _ in range(READS):
        key = await bucket.get(key)
    await bucket.set(f"{client}/out", key)


async def _run_tasks(address: str, runtime: str, form: str, seconds: float) -> Figures:
    api: Any = huton if runtime == "trio" else huton.aio
    sleep: Callable[[float], Awaitable[None]] = trio.sleep if runtime == "trio" else asyncio.sleep
    delays, count = list[float](), 0

    async def tick() -> None:
        while (before := time.monotonic()) < started_at + seconds:
            await sleep(TICK_S)
            late = max(0, time.monotonic() - before - TICK_S)
            # Each missed period counts, because a service's requests would keep arriving.
            delays.extend(late - TICK_S * missed for missed in range(int(late / TICK_S) + 1))

    async def transact(client: int) -> None:
        nonlocal count
        while time.monotonic() < started_at + seconds:
            await node.transact(_plain if form == "plain" else _within, node, client)
            count += 1

    async with api.connect(address, request_timeout=TIMEOUT_S) as node:
        started_at = time.monotonic()
        if runtime == "asyncio":
            await asyncio.gather(tick(), *map(transact, range(CLIENTS)))
        else:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(tick)
                for client in range(CLIENTS):
                    nursery.start_soon(transact, client)
        rate = count / (time.monotonic() - started_at)
    return {"rate": rate, "delay_ms": 1000 * sorted(delays)[len(delays) * 99 // 100]}


def _run_threads(address: str, form: str, seconds: float) -> Figures:
    def transact(client: int) -> int:
        count = 0
        while time.monotonic() < started_at + seconds:
            node.transact(_plain if form == "plain" else _within_thread, node, client)
            count += 1
        return count

    with huton.sync.connect(address, request_timeout=TIMEOUT_S) as node, ThreadPoolExecutor(CLIENTS) as pool:
        started_at = time.monotonic()
        return {"rate": sum(pool.map(transact, range(CLIENTS))) / (time.monotonic() - started_at)}


def _run_clients(address: str, runtime: str, form: str, duration: str) -> Figures:
    logging.getLogger("huton.node").setLevel(logging.ERROR)  # Plain reads block the loop on purpose.
    if runtime == "threads":
        return _run_threads(address, form, float(duration))
    if runtime == "trio":
        return trio.run(_run_tasks, address, runtime, form, float(duration))
    return asyncio.run(_run_tasks(address, runtime, form, float(duration)))


if __name__ == "__main__":
    json.dump(_run_clients(*sys.argv[1:]), sys.stdout)
