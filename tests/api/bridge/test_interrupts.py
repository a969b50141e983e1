"""An exception or a cancellation at any line of entering or leaving a block leaves nothing open.

Each test runs its block once per line that the caller executes in huton, and interrupts it at that line.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

import huton
from huton._runtime.node.local_node import LocalNode
from tests.api.bridge.interrupts import Injection, Interrupt, interrupt
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import until, wait_until

SLOW = pytest.mark.slow

pytestmark = [
    pytest.mark.parametrize(
        "kind", ["lock", "acquire", pytest.param("term", marks=SLOW), "watch", "view", "transaction"]
    ),
    pytest.mark.parametrize(
        "remote", [pytest.param(False, id="embedded"), pytest.param(True, id="connect", marks=SLOW)]
    ),
    pytest.mark.real_time,
]

LINES_MIN = 10
"""A test that finds fewer lines to interrupt is broken."""


@pytest.fixture
def config(tmp_path: Path) -> huton.Config:
    return attrs.evolve(single_node_config(tmp_path), client_token="secret")


@pytest.fixture
def server(config: huton.Config, remote: bool) -> Iterator[Any]:
    """The node to connect to, if any."""
    with ExitStack() as stack:
        node = stack.enter_context(huton.sync.open_node(config)) if remote else None
        if node is not None:
            node.wait_ready()
        yield node


def open_subject(module: Any, config: huton.Config, server: Any) -> Any:
    return module.open_node(config) if server is None else module.connect(server.address, token="secret")


def inner(facade: Any) -> Any:
    return getattr(facade, "_inner", facade)


class Trial:
    """One run of a block. It keeps the context manager referenced, so garbage collection can't clean up for it."""

    def __init__(self, node: Any, server: Any, kind: str) -> None:
        self.node, self.kind = node, kind
        self.core: LocalNode = inner(server or node)._backend.core
        self.manager: Any = node.lead("job", ttl=600) if kind == "term" else None
        self.error: BaseException | None = None
        self.acquired = False

    def create(self) -> Any:
        if self.kind == "view":
            return self.node.view()  # It is open before its block begins, so keeping it would keep it open.
        if self.kind == "watch":
            self.manager = self.node.bucket("b").watch()
        elif self.kind == "transaction":
            self.manager = self.node.transaction()
        else:
            self.manager = self.node.lock("job", ttl=600)
        return self.manager

    def body(self, entered: Any) -> None:
        if self.kind == "transaction":
            entered.bucket("b").set("k", b"v")

    def keep(self, error: BaseException) -> None:
        """Keep the traceback too, as a debugger or an error reporter does."""
        self.error = None if self.kind == "view" else error

    def left_open(self) -> list[str]:
        assert self.core.driver is not None
        found = {
            "watcher": self.core.driver.replica.watchers._all,
            "view": self.core._read_snapshots._deadlines,
            "lease": inner(self.node)._backend.held_leases._leases,
            "block": self.kind == "lock" and self.manager is not None and inner(self.manager)._blocks,
            "transaction": self.kind == "transaction" and self.manager and inner(self.manager)._buffer.is_open,
        }
        return [name for name, is_open in found.items() if is_open]

    def is_clean(self) -> bool:
        return not self.left_open()

    def describe(self, injection: Injection) -> str:
        return f"the cleanup of {self.left_open()} after an interrupt at {injection.where}"


def run_blocking(trial: Trial) -> None:
    if trial.kind == "acquire":
        trial.acquired = trial.create().acquire()
    elif trial.kind == "term":
        with next(trial.manager):
            pass
    else:
        with trial.create() as entered:
            trial.body(entered)


async def run_async(trial: Trial) -> None:
    if trial.kind == "acquire":
        trial.acquired = await trial.create().acquire()
    elif trial.kind == "term":
        async with await anext(trial.manager):
            pass
    else:
        async with trial.create() as entered:
            trial.body(entered)


@pytest.mark.slow
def test_threads(config: huton.Config, server: Any, kind: str) -> None:
    with open_subject(huton.sync, config, server) as node:
        node.wait_ready()
        for number in count():
            trial, injection = Trial(node, server, kind), Injection(number, interrupt)
            try:
                with injection.active():
                    run_blocking(trial)
            except Interrupt as error:
                trial.keep(error)
            if trial.acquired:
                trial.manager.release()
            if kind == "term":
                trial.manager.close()
            node.buckets()  # After this round trip, all requests from the block have reached the node.
            wait_until(trial.is_clean, partial(trial.describe, injection))
            if injection.where is None:
                break
        assert number > LINES_MIN
        assert node.lock("job").acquire(timeout=0)


async def sweep(node: Any, server: Any, kind: str, run: Callable[[Trial, int], Awaitable[Injection]]) -> None:
    await node.wait_ready()
    for number in count():
        trial = Trial(node, server, kind)
        injection = await run(trial, number)
        if trial.acquired:
            await trial.manager.release()
        if kind == "term":
            await trial.manager.aclose()
        await node.buckets()
        await until(trial.is_clean, partial(trial.describe, injection))
        if injection.where is None:
            break
    assert number > LINES_MIN
    assert await node.lock("job").acquire(timeout=0)


@pytest.mark.slow
@pytest.mark.parametrize("cancel", [False, True], ids=["exception", "cancellation"])
def test_asyncio(config: huton.Config, server: Any, kind: str, cancel: bool) -> None:
    async def run(trial: Trial, number: int) -> Injection:
        async def block() -> None:
            try:
                with injection.active():
                    await run_async(trial)
            except (Interrupt, asyncio.CancelledError) as error:
                trial.keep(error)

        task = asyncio.create_task(block())
        injection = Injection(
            number, task.cancel if cancel else interrupt, is_caller=lambda: asyncio.current_task() is task
        )
        with suppress(asyncio.CancelledError):
            await task
        return injection

    async def main() -> None:
        async with open_subject(huton.aio, config, server) as node:
            await sweep(node, server, kind, run)

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("cancel", [False, True], ids=["exception", "cancellation"])
def test_trio(config: huton.Config, server: Any, kind: str, cancel: bool) -> None:
    """The node shares the caller's thread here. Its internals get cancellations, but no exceptions."""

    async def run(trial: Trial, number: int) -> Injection:
        task = trio.lowlevel.current_task()

        def is_caller() -> bool:
            return trio.lowlevel.in_trio_task() and trio.lowlevel.current_task() is task

        with trio.CancelScope() as scope:
            injection = Injection(
                number,
                scope.cancel if cancel else interrupt,
                ("",) if cancel else ("_api/", "_runtime/backend/"),
                is_caller,
            )
            try:
                with injection.active():
                    await run_async(trial)
            except Interrupt as error:
                trial.keep(error)
        return injection

    async def main() -> None:
        async with open_subject(huton, config, server) as node:
            await sweep(node, server, kind, run)

    trio.run(main)
