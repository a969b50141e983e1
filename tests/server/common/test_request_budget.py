"""Incomplete requests share a memory budget, and a client that completes its request is served."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from huton._server.common import listener, request_budget
from huton._server.common.request_budget import (
    IDLE_TIMEOUT_S,
    REQUEST_BYTES_MAX,
    RequestBudget,
    RequestReservation,
    get_request_budget,
)
from huton._server.redis.resp import ARGUMENT_OVERHEAD_BYTES, COMMAND_BYTES_MAX, CommandParser
from tests.server.harness import Servers, open_servers, read_until
from tests.support.waiting import DEADLINE_S, asleep_at_least, until

VALUE = bytes(300_000)

REQUESTS = {
    "resp": (b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n%b\r\n" % (len(VALUE), VALUE), b"+OK\r\n"),
    "http": (
        b"PUT /v1/buckets/b/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (len(VALUE), VALUE),
        b"HTTP/1.1 204",
    ),
}


async def connect(servers: Servers, kind: str) -> trio.SocketStream:
    return await (servers.connect_http() if kind == "http" else servers.connect_resp())


@asynccontextmanager
async def connected(servers: Servers, kind: str, count: int) -> AsyncIterator[list[trio.SocketStream]]:
    """Open *count* connections."""
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(await connect(servers, kind)) for _ in range(count)]


@pytest.mark.real_time
@pytest.mark.anyio
@pytest.mark.parametrize("kind", REQUESTS)
async def test_stalled_requests_are_bounded_and_complete_request_is_served(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small requests do not wait for the budget."""
    monkeypatch.setattr(request_budget, "REQUEST_BYTES_MAX", 1_000_000)
    request, answer = REQUESTS[kind]
    async with (
        open_servers(tmp_path) as servers,
        connected(servers, kind, 10) as (client, *stuck),
        trio.open_nursery() as nursery,
    ):
        budget = get_request_budget()
        for stream in stuck:
            nursery.start_soon(stream.send_all, request[: len(request) // 2])
        # Three requests fit, and a fourth holds the lock. The client is the last in the queue, so nobody evicts it.
        await until(lambda: budget.size >= 3 * len(VALUE))
        await until(lambda: budget._queue_lock.statistics().tasks_waiting == len(stuck) - 4)
        assert budget.size <= 1_000_000
        nursery.start_soon(client.send_all, request)
        async with await servers.connect_resp() as other:
            await other.send_all(b"PING\r\n")
            assert await read_until(other, b"\r\n") == b"+PONG\r\n"
        monkeypatch.setattr(request_budget, "IDLE_TIMEOUT_S", 0.05)
        budget.release(0)  # The first waiter reads the timeout again.
        with trio.fail_after(DEADLINE_S):
            assert (await client.receive_some(1_000)).startswith(answer)
        assert budget.size <= 1_000_000
        nursery.cancel_scope.cancel()


@pytest.mark.real_time
@pytest.mark.anyio
@pytest.mark.parametrize("kind", REQUESTS)
async def test_client_may_pause_when_no_other_client_waits(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its reservation is released with the reply."""
    monkeypatch.setattr(request_budget, "IDLE_TIMEOUT_S", 0.01)
    request, answer = REQUESTS[kind]
    async with open_servers(tmp_path) as servers, await connect(servers, kind) as client:
        await client.send_all(request[:-1])
        await until(lambda: get_request_budget().size >= len(VALUE), "the reservation")
        await asleep_at_least(0.2)
        assert len(VALUE) <= get_request_budget().size < 2 * len(VALUE)
        await client.send_all(request[-1:])
        assert (await client.receive_some(1_000)).startswith(answer)
        assert get_request_budget().size == 0


@pytest.mark.real_time
@pytest.mark.anyio
async def test_client_with_partial_command_is_not_evicted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a password, starting a command is enough to count as a client."""
    monkeypatch.setattr(listener, "UNAUTHENTICATED_MAX", 1)
    monkeypatch.setattr("huton._server.redis.server.CONNECTIONS_MAX", 3)
    request, answer = REQUESTS["resp"]
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as client:
        await client.send_all(request[:-1])
        await until(lambda: get_request_budget().size > 0, "the beginning of the command")
        async with connected(servers, "resp", 9) as later:
            assert await read_until(later[0]) == b""
            await client.send_all(request[-1:])
            assert await read_until(client, b"\r\n") == answer


def test_longest_idle_client_is_evicted_first_and_only_if_others_wait() -> None:
    """Eviction continues until the waiting request fits."""
    ends: dict[str, float] = {}

    async def hold(budget: RequestBudget, name: str, size: int) -> None:
        place = RequestReservation(budget)
        await place.acquire(size)
        with place.read_timeout(1_000):
            await trio.sleep_forever()
        ends[name] = trio.current_time() - began
        place.release()

    async def main() -> None:
        nonlocal began
        began = trio.current_time()
        budget = RequestBudget()
        async with trio.open_nursery() as nursery:
            for name in ("first", "second", "third"):
                nursery.start_soon(hold, budget, name, REQUEST_BYTES_MAX // 3)
                await trio.sleep(1)
            await trio.sleep(IDLE_TIMEOUT_S)
            assert not ends
            late = RequestReservation(budget)
            await late.acquire(REQUEST_BYTES_MAX // 2)
            assert ends == {"first": 3 + IDLE_TIMEOUT_S, "second": 3 + IDLE_TIMEOUT_S}
            await trio.sleep(100)
            assert len(ends) == 2
            nursery.cancel_scope.cancel()

    began = 0.0
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_parser_reports_memory_needed_by_large_command() -> None:
    """The size is exact once the last argument's length is known. Until then it is the maximum."""
    parser = CommandParser()
    parser.feed(b"*4\r\n$4\r\nMSET\r\n$1\r\nk\r\n")
    assert parser.partial_command_bytes == 5 + 2 * ARGUMENT_OVERHEAD_BYTES
    parser.feed(b"$200000\r\n" + bytes(200_000) + b"\r\n")
    assert parser.partial_command_bytes == COMMAND_BYTES_MAX
    parser.feed(b"$300000\r\n")
    assert parser.partial_command_bytes == 500_005 + 3 * ARGUMENT_OVERHEAD_BYTES
    parser.feed(bytes(300_000) + b"\r\n")
    assert parser.partial_command_bytes == 0
