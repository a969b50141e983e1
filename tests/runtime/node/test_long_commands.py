"""A real node keeps serving while it applies a long command or runs a long read."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

import huton
from huton._runtime.rpc.client_protocol import PendingCalls
from huton._util.pacing import pace
from huton.config import Address
from huton.core.kv.commands import Increment
from huton.core.kv.queries import ScanQuery
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, sleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]

SETTINGS: dict[str, Any] = {"name": "a", "bind": "127.0.0.1:0", "expect": 1, "shared": False}


@asynccontextmanager
async def prolonged(owner: type, name: str, call: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run *call* in the background. The method *name* of *owner*, which it reaches, lasts until the block ends."""
    original, has_started, has_ended = getattr(owner, name), [], []

    def slow(*arguments: Any) -> Any:
        result = original(*arguments)
        has_started.append(True)
        while not has_ended:
            sleep_at_least(0.001)
            pace()
        return result

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(owner, name, slow)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(call)
            try:
                await until(lambda: has_started, f"a call of {name}")
                yield
            finally:
                has_ended.append(True)


@pytest.fixture
def http_address() -> Address:
    return free_addresses(1)[0]


@pytest.fixture
async def node(tmp_path: Path, http_address: Address) -> AsyncIterator[huton.Node]:
    async with huton.open(tmp_path, http=http_address, request_timeout=DEADLINE_S, **SETTINGS) as node:
        yield node


@pytest.fixture
def kept_alive(monkeypatch: pytest.MonkeyPatch) -> trio.Event:
    event = trio.Event()
    monkeypatch.setattr(PendingCalls, "on_keep_alive", lambda *_: event.set())
    return event


async def test_probes_and_keep_alives_continue_during_a_long_command(
    node: huton.Node, http_address: Address, kept_alive: trio.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("huton._server.common.listener.AUTH_TIMEOUT_S", DEADLINE_S)
    async with huton.connect(str(node.address), request_timeout=DEADLINE_S) as client:
        async with prolonged(Increment, "apply", partial(client.bucket("b").increment, b"n")):
            await kept_alive.wait()
            assert node.bucket("b").get_local(b"n") is None
            async with httpx.AsyncClient(
                base_url=f"http://{http_address}", timeout=DEADLINE_S, trust_env=False
            ) as http:
                assert [(await http.get(path)).status_code for path in ("/health", "/ready")] == [200, 200]
        assert await client.bucket("b").get(b"n") == b"1"


async def test_writes_and_keep_alives_continue_during_a_long_read(node: huton.Node, kept_alive: trio.Event) -> None:
    async with (
        huton.connect(str(node.address), request_timeout=DEADLINE_S) as client,
        prolonged(ScanQuery, "evaluate", client.bucket("b").scan),
    ):
        await kept_alive.wait()
        await client.bucket("b").set(b"k", b"v")


@pytest.mark.long
@pytest.mark.timing
async def test_default_leases_outlast_a_longer_command(tmp_path: Path) -> None:
    async with (
        huton.open(tmp_path, **SETTINGS) as node,
        huton.connect(str(node.address)) as client,
        client.lock("l"),
        node.semaphore("s", 1),
    ):
        queue = client.queue("q")
        await queue.put(b"job")
        job = await queue.take()
        async with (
            trio.open_nursery() as nursery,
            prolonged(Increment, "apply", partial(client.bucket("b").increment, b"n")),
        ):
            # The next renewal shares its command with this take, so it has to wait.
            nursery.start_soon(queue.take)
            nursery.start_soon(queue.put, b"next")
            await trio.sleep(33)
        await job.ack()
