"""The production ``Env``: connections and blocking calls with real sockets and threads."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from huton._runtime.eventloop.env import Env
from huton._runtime.node.system import (
    ACCEPT_BATCH_MAX,
    AVERAGE_WINDOW_CALLS,
    INLINE_AVERAGE_NS_MAX,
    STALL_COOLDOWN_NS,
    STALL_NS,
    THREADS_MAX,
    system_env,
)
from huton.config import Config
from tests.support.waiting import DEADLINE_S, asleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LARGE = b"0123456789abcdef" * (1 << 20)
"""More data than the socket buffers of both sides can hold."""


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton._runtime.node.system.CONNECT_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr("huton._runtime.node.system.USER_TIMEOUT_MS", 2 * DEADLINE_S * 1000)


def make_env(*, may_block: bool = False) -> Env:
    return system_env(Config(name="n1", data_dir=Path("unused")), may_block=may_block)


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[trio.abc.Stream, trio.abc.Stream]]:
    """Yield both ends of a TCP connection."""
    network = make_env().network
    [listener] = await network.listen("127.0.0.1", 0)
    near = await network.connect("127.0.0.1", network.bound_port(listener))
    far = await listener.accept()
    async with listener, near, far:
        yield near, far


async def receive(stream: trio.abc.Stream, size: int) -> bytes:
    data = bytearray()
    with trio.fail_after(DEADLINE_S):
        while len(data) < size:
            data += await stream.receive_some()
    return bytes(data)


async def test_large_send_arrives_completely() -> None:
    """Data that the kernel does not take at once is sent when the buffer drains."""
    async with connected() as (near, far), trio.open_nursery() as nursery:
        nursery.start_soon(near.send_all, LARGE)
        assert await receive(far, len(LARGE)) == LARGE
        await far.send_all(b"thanks")
        assert await receive(near, 6) == b"thanks"


async def test_concurrent_send_is_refused() -> None:
    """Otherwise the two senders' bytes would interleave."""
    async with connected() as (near, far), trio.open_nursery() as nursery:
        nursery.start_soon(near.send_all, LARGE)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(trio.BusyResourceError):
            await near.send_all(b"x")
        with pytest.raises(trio.BusyResourceError):
            await near.send_all(b"x")
        assert await receive(far, len(LARGE)) == LARGE


async def test_closed_connection_raises_trio_errors() -> None:
    """This holds whichever side closes the connection."""
    async with connected() as (near, far):
        await far.aclose()
        assert await near.receive_some() == b""
        with pytest.raises(trio.BrokenResourceError), trio.fail_after(DEADLINE_S):
            while True:
                await near.send_all(b"x")
                await trio.lowlevel.checkpoint()
        await near.aclose()
        with pytest.raises(trio.ClosedResourceError):
            await near.send_all(b"x")
        with pytest.raises(trio.ClosedResourceError):
            await near.receive_some()


async def test_local_close_wakes_a_blocked_reader() -> None:
    """The reader gets ``ClosedResourceError`` instead of waiting forever."""
    async with connected() as (near, _far), trio.open_nursery() as nursery:

        async def read() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await near.receive_some()

        nursery.start_soon(read)
        await trio.testing.wait_all_tasks_blocked()
        await near.aclose()


async def test_blocking_calls_run_inline_only_if_allowed_and_fast() -> None:
    """Writes to a slow disk move to a thread, and move back once the disk is fast again."""
    now = 0

    class Clock:
        def now(self) -> int:
            return now

    def takes(ns: int) -> None:
        nonlocal now
        now += ns

    embedded, alone = make_env(), make_env(may_block=True)
    alone.offload._clock = Clock()  # type: ignore[attr-defined]  # only the clock is fake

    assert await embedded.offload.run_sync(threading.get_ident) != threading.get_ident()
    assert not embedded.offload.may_run_inline
    assert alone.offload.may_run_inline
    alone.offload.run_timed(lambda: takes(INLINE_AVERAGE_NS_MAX))
    assert alone.offload.may_run_inline
    alone.offload.run_timed(lambda: takes(2 * AVERAGE_WINDOW_CALLS * INLINE_AVERAGE_NS_MAX))
    assert not alone.offload.may_run_inline
    for _ in range(10 * AVERAGE_WINDOW_CALLS):
        await alone.offload.run_sync(partial(alone.offload.run_timed, lambda: takes(0)))
    assert alone.offload.may_run_inline

    # After a stall, calls stay in threads for the whole cooldown.
    alone.offload.run_timed(lambda: takes(2 * STALL_NS))
    for _ in range(10 * AVERAGE_WINDOW_CALLS):
        alone.offload.run_timed(lambda: takes(0))
    assert not alone.offload.may_run_inline
    takes(2 * STALL_COOLDOWN_NS)
    alone.offload.run_timed(lambda: takes(0))
    assert alone.offload.may_run_inline


async def test_vanished_client_is_dropped_after_two_minutes() -> None:
    """This holds when idle and with unacknowledged data, for which the TCP default is 15 minutes."""
    async with connected() as (_, far):
        read = partial(far._stream.socket.getsockopt, socket.IPPROTO_TCP)

        assert far._stream.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        if hasattr(socket, "TCP_KEEPIDLE"):
            assert read(socket.TCP_KEEPIDLE) + read(socket.TCP_KEEPCNT) * read(socket.TCP_KEEPINTVL) == 120
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            assert read(socket.TCP_USER_TIMEOUT) == 120_000


async def test_longer_send_timeout_tolerates_a_slow_receiver(monkeypatch: pytest.MonkeyPatch) -> None:
    """A snapshot receiver stops reading while it syncs. With the default timeout, the connection is dropped."""
    monkeypatch.setattr("huton._runtime.node.system.USER_TIMEOUT_MS", 300)
    for patient in (False, True):
        async with connected() as (near, far), trio.open_nursery() as nursery:
            if patient:
                make_env().network.set_send_timeout(near, DEADLINE_S)
            failures: list[Exception] = []

            async def send(stream: trio.abc.Stream = near, failures: list[Exception] = failures) -> None:
                try:
                    await stream.send_all(LARGE)
                except trio.BrokenResourceError as error:
                    failures.append(error)

            nursery.start_soon(send)
            if patient:
                await asleep_at_least(2)
                assert await receive(far, len(LARGE)) == LARGE
            else:
                await until(failures.copy, "the connection to be dropped")
        assert bool(failures) is not patient


async def test_pending_connections_are_accepted_in_batches() -> None:
    network = make_env().network
    [listener] = await network.listen("127.0.0.1", 0)
    async with listener, AsyncExitStack() as streams:
        for _ in range(2 * ACCEPT_BATCH_MAX):
            await streams.enter_async_context(await network.connect("127.0.0.1", network.bound_port(listener)))

        for n in range(2 * ACCEPT_BATCH_MAX):
            with trio.testing.assert_no_checkpoints() if n % ACCEPT_BATCH_MAX else trio.testing.assert_checkpoints():
                far = await listener.accept()
            assert network.peer_host(await streams.enter_async_context(far)) == "127.0.0.1"


async def test_batch_accept_does_not_block_with_a_default_socket_timeout() -> None:
    network = make_env().network
    [listener] = await network.listen("127.0.0.1", 0)
    async with listener, await network.connect("127.0.0.1", network.bound_port(listener)), await listener.accept():
        socket.setdefaulttimeout(10_000)
        try:
            with trio.move_on_after(0.01) as waited:
                await listener.accept()
        finally:
            socket.setdefaulttimeout(None)

    assert waited.cancelled_caught
    with pytest.raises(trio.ClosedResourceError):
        await listener.accept()


async def test_peer_host_is_known_after_disconnect_and_through_tls() -> None:
    """The address is needed for log messages."""
    async with connected() as (near, far):
        network = make_env().network
        await near.aclose()
        assert network.peer_host(far) == "127.0.0.1"
        wrapped = trio.SSLStream(far, ssl.create_default_context(), server_hostname="a")
        assert network.peer_host(wrapped) == "127.0.0.1"


async def test_worker_threads_are_bounded_and_not_cancelled() -> None:
    """On cancellation, running calls finish and queued calls never start. Errors propagate."""
    offload, go_on, begun, ended = make_env().offload, threading.Event(), [], []

    def work() -> None:
        begun.append(None)
        go_on.wait(DEADLINE_S)
        raise KeyError

    async def call() -> None:
        with pytest.raises(KeyError):
            await offload.run_sync(work)
        ended.append(None)

    async with trio.open_nursery() as nursery:
        for _ in range(THREADS_MAX + 2):
            nursery.start_soon(call)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        go_on.set()

    assert len(begun) == len(ended) == THREADS_MAX
    assert await offload.run_sync(lambda: 7) == 7
