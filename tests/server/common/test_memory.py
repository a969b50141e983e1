"""Connections use bounded memory and free it without the garbage collector, which an agent runs rarely."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from huton._runtime.node.system import system_env
from huton._server.common import listener, reply_budget
from huton._server.common.listener import ClientSlot, ConnectionStats, listen
from huton._server.common.reply_budget import ReplyBudget, get_reply_budget
from huton._server.redis import client_io as resp_client
from huton._server.redis.commands import transactions
from huton._util.log_limiter import RateLimitedLog
from huton.config import Address
from tests.runtime.node.cluster import single_node_config
from tests.server.harness import Servers, open_servers, read_until, wait_until_only_client
from tests.support.waiting import asleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LONG = 100_000


@contextmanager
def no_reference_cycles() -> Iterator[None]:
    """Fail if the block leaves large byte strings in reference cycles."""
    for _ in range(5):  # A finalizer of an earlier test's garbage can leave more garbage.
        if not gc.collect():
            break
    gc.disable()
    try:
        yield
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        known = [known for found in gc.garbage for known in gc.get_referents(found)]
        assert not [len(some) for some in known if isinstance(some, bytes | bytearray) and len(some) >= LONG]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()


class Reply:
    """A stand-in for a large reply that supports weak references."""


@pytest.mark.slow
@pytest.mark.parametrize("kind", [trio.BrokenResourceError, trio.ClosedResourceError])
async def test_failed_connection_frees_its_reply(tmp_path: Path, kind: type[Exception]) -> None:
    """The error's traceback forms a cycle with frames that reference the reply."""
    replies: list[weakref.ref[Reply]] = []

    async def handle(_: trio.abc.Stream, caller: ClientSlot) -> None:
        assert caller.admit()
        reply = Reply()
        replies.append(weakref.ref(reply))
        cause = OSError("gone")
        try:
            raise cause
        except OSError:
            error = kind("gone")
            raise error from cause

    stats = ConnectionStats()
    async with trio.open_nursery() as nursery:

        async def serve(*, task_status: trio.TaskStatus[Address]) -> None:
            options = {
                "tls": None,
                "stats": stats,
                "warning_log": RateLimitedLog(print),
                "connections_max": 9,
                "refusal": b"",
            }
            env = system_env(single_node_config(tmp_path))
            await listen(env, Address("127.0.0.1", 0), handle, task_status=task_status, **options)

        address = await nursery.start(serve)
        with no_reference_cycles():
            async with await trio.open_tcp_stream(address.host, address.port) as stream:
                assert await stream.receive_some(1) == b""
            await until(lambda: stats.connections == 0, "the end of the connection")
            assert [reply() for reply in replies] == [None]
        nursery.cancel_scope.cancel()


def command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


async def fill(servers: Servers, count: int = 40) -> None:
    """Store *count* large values."""
    for number in range(count):
        await servers.node.bucket("0").set(b"k%02d" % number, bytes(LONG))


async def request_large_reply(servers: Servers, protocol: str, count: int = 40) -> trio.SocketStream:
    """Request all large values, read one byte of the reply, and return the connection."""
    if protocol == "resp":
        stream = await servers.connect_resp()
        await stream.send_all(command(b"MGET", *(b"k%02d" % number for number in range(count))))
    else:
        stream = await servers.connect_http()
        await stream.send_all(b"GET /v1/buckets/0/keys HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
    await stream.receive_some(1)
    return stream


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["resp", "http"])
async def test_disconnected_client_frees_its_unread_reply(protocol: str, tmp_path: Path) -> None:
    """Thousands of leaked replies once used all of a machine's memory."""
    async with open_servers(tmp_path) as servers:
        await fill(servers)
        with no_reference_cycles():
            for _ in range(3):
                async with await request_large_reply(servers, protocol):
                    pass
            await wait_until_only_client(servers)


@pytest.mark.slow
async def test_timed_out_client_frees_its_buffers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One client does not read its reply, and another stalls in the middle of a command."""
    async with open_servers(tmp_path) as servers:
        await fill(servers, 60)
        monkeypatch.setattr(listener, "SEND_TIMEOUT_S", 0.05)
        monkeypatch.setattr(resp_client, "PARTIAL_COMMAND_TIMEOUT_S", 0.05)
        with no_reference_cycles():
            async with await request_large_reply(servers, "resp", 60), await servers.connect_resp() as midway:
                await midway.send_all(b"*2\r\n$3\r\nGET\r\n$900000\r\n" + bytes(3 * LONG))
                await wait_until_only_client(servers)


@pytest.mark.slow
async def test_failed_conditional_write_frees_its_value(tmp_path: Path) -> None:
    """Clients that poll for a lock repeat such writes constantly."""
    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("0").set(b"k", b"1")
        with no_reference_cycles():
            async with await servers.connect_resp() as stream:
                for options in (b"NX", b"NX GET"):
                    await stream.send_all(command(b"SET", b"k", bytes(LONG), *options.split()) * 2)
                await stream.send_all(command(b"SETNX", b"k", bytes(LONG)) + command(b"INCRBY", b"l", bytes(LONG)))
                await read_until(stream, b"out of range\r\n")
            await wait_until_only_client(servers)


@pytest.mark.slow
async def test_aborted_transaction_frees_its_values(tmp_path: Path) -> None:
    """Its commands are coroutines that wait for a commit."""
    async with open_servers(tmp_path) as servers:
        with no_reference_cycles():
            async with await servers.connect_resp() as stream:
                writes = command(b"SET", b"a", bytes(LONG)) * 2 + command(b"APPEND", b"b", bytes(LONG))
                refused = command(b"SET", b"k" * 8193, b"1")
                await stream.send_all(b"MULTI\r\n" + writes + refused + b"EXEC\r\nPING\r\n")
                assert b"-EXECABORT" in await read_until(stream, b"+PONG\r\n")
            await wait_until_only_client(servers)
            # A collection would close the coroutines, and so hide their values.
            assert not [each for each in gc.get_objects() if type(each) is transactions._CommandRecorder]


@pytest.mark.slow
async def test_refused_write_frees_its_value(tmp_path: Path) -> None:
    """The error's traceback references the command."""
    async with open_servers(tmp_path, size=3, request_timeout=0.1) as servers:
        await servers.cluster.stop("n2", "n3")
        await until(lambda: servers.node.status().leader is None, "quorum loss")
        with no_reference_cycles():
            async with await servers.connect_resp() as stream:
                for options in (b"", b" NX", b" GET"):
                    await stream.send_all(command(b"SET", b"k", bytes(LONG), *options.split()) * 2)
                    assert (await read_until(stream, b"\r\n")).startswith(b"-NOLEADER ")
            await wait_until_only_client(servers)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["resp", "http"])
async def test_large_replies_stay_within_the_budget(
    protocol: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every client gets its full reply, but only a bounded amount is built at a time."""
    monkeypatch.setattr(reply_budget, "REPLY_BYTES_MAX", 50 * LONG)
    in_flight: list[int] = []

    turns: list[None] = []

    class Watched(ReplyBudget):
        async def wait_turn(self) -> None:
            turns.append(None)
            await super().wait_turn()

        @contextmanager
        def reserve(self, size: int) -> Iterator[None]:
            with super().reserve(size):
                in_flight.append(self.size)
                yield

    monkeypatch.setattr(reply_budget, "ReplyBudget", Watched)
    received: list[int] = []
    async with open_servers(tmp_path) as servers:
        await fill(servers)

        async def ask() -> None:
            async with await request_large_reply(servers, protocol) as stream:
                await until(lambda: sum(in_flight) > 50 * LONG, "more replies than fit")
                await stream.send_eof()
                received.append(len(await read_until(stream)))

        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(ask)
        assert len(received) == len(turns) == 12
        assert set(received) == {in_flight[0] - 1}
        assert 50 * LONG < max(in_flight) < 50 * LONG + in_flight[0]
        assert get_reply_budget().size == 0


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["resp", "http"])
async def test_slow_reader_is_evicted_only_when_others_wait(
    protocol: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small replies do not wait for the budget and cause no eviction."""
    monkeypatch.setattr(reply_budget, "SLOW_CLIENT_TIMEOUT_S", 0.05)
    async with open_servers(tmp_path) as servers:
        await fill(servers, 80)
        async with await request_large_reply(servers, protocol, 80) as slow_reader:
            await asleep_at_least(0.1)
            length = len(await slow_reader.receive_some(1 << 30))
            monkeypatch.setattr(reply_budget, "REPLY_BYTES_MAX", 1)
            async with await servers.connect_resp() as stream:
                await stream.send_all(b"GET nothing\r\n")
                assert await read_until(stream, b"\r\n") == b"$-1\r\n"
            assert get_reply_budget().size > 80 * LONG
            async with await request_large_reply(servers, protocol, 80) as stream:
                await stream.send_eof()
                assert len(await read_until(stream)) > 80 * LONG
            assert length + len(await read_until(slow_reader)) < 80 * LONG


class IterationCounter(trio.abc.Instrument):
    """Counts event loop iterations."""

    def __init__(self) -> None:
        self.count = 0

    def before_io_wait(self, timeout: float) -> None:
        self.count += 1


async def test_large_reads_run_in_separate_loop_iterations() -> None:
    """Simultaneous large reads must not starve other clients."""
    turns, woken = IterationCounter(), []
    trio.lowlevel.add_instrument(turns)

    async def read() -> None:
        await get_reply_budget().wait_turn()
        woken.append(turns.count)

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(read)
    trio.lowlevel.remove_instrument(turns)
    assert len(set(woken)) == 5


@pytest.mark.parametrize("protocol", ["resp", "http"])
async def test_small_reply_skips_the_budget(protocol: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This holds even if the reply could have been large and other clients are waiting."""
    monkeypatch.setattr(reply_budget, "REPLY_BYTES_MAX", 1)
    async with open_servers(tmp_path) as servers, trio.open_nursery() as nursery:
        with get_reply_budget().reserve(1):
            nursery.start_soon(get_reply_budget().wait_for_space)
            await trio.testing.wait_all_tasks_blocked()
            if protocol == "resp":
                async with await servers.connect_resp() as stream:
                    await stream.send_all(command(b"MGET", *(b"k%d" % number for number in range(100))))
                    assert await read_until(stream, b"$-1\r\n" * 100) == b"*100\r\n" + b"$-1\r\n" * 100
            else:
                async with await servers.connect_http() as stream:
                    await stream.send_all(b"GET /v1/buckets/0/keys HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    assert await read_until(stream, b'{"entries":[],"more":false}\n')


async def test_budget_waiters_resume_in_separate_loop_iterations(monkeypatch: pytest.MonkeyPatch) -> None:
    """Building a large reply is slow, so other clients are served in between."""
    monkeypatch.setattr(reply_budget, "REPLY_BYTES_MAX", 1)
    turns, woken = IterationCounter(), []
    trio.lowlevel.add_instrument(turns)

    async def wait() -> None:
        await get_reply_budget().wait_for_space()
        woken.append(turns.count)

    async with trio.open_nursery() as nursery:
        with get_reply_budget().reserve(1):
            for _ in range(5):
                nursery.start_soon(wait)
            await trio.testing.wait_all_tasks_blocked()
            assert not woken
    trio.lowlevel.remove_instrument(turns)
    assert len(set(woken)) == 5


@pytest.mark.slow
@settings(max_examples=200)
@given(st.lists(st.integers(0, 30), max_size=20))
def test_reply_is_split_into_bounded_blocks(lengths: list[int]) -> None:
    """The blocks contain all bytes in order, whatever the sizes of the pieces."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(listener, "SMALL_MESSAGE_BYTES", 10)
        pieces = [bytes([number]) * length for number, length in enumerate(lengths)]
        blocks = list(listener._split_into_blocks(pieces))
    assert b"".join(blocks) == b"".join(pieces)
    assert all(len(block) <= 10 for block in blocks)
