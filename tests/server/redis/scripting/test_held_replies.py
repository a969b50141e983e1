"""django-redis' ``incr`` never gets an error that would trigger its fallback to GET and SET."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton._api.node import make_server_context
from huton._runtime.node.backend import ReactorBackend
from huton.errors import NoLeader, Overloaded, RequestError, SessionExpired, StorageFull
from tests.server.harness import Servers, open_servers, read_until
from tests.server.redis.packing import packed
from tests.server.redis.scripting.counter_scripts import INCR, INCR_IF_PRESENT
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

REQUEST_TIMEOUT_S = 0.5

both_scripts = pytest.mark.parametrize("script", [INCR, INCR_IF_PRESENT], ids=["any key", "existing key"])


def increment(script: str) -> bytes:
    return packed([b"EVAL", script.encode(), b"1", b"n", b"1"])


async def create_counter(servers: Servers) -> None:
    await until(lambda: servers.node.bucket("0").set(b"n", b"0"), ignoring=RequestError)


async def counter(servers: Servers, name: str) -> bytes | None:
    """Return the counter after a further write, which follows every retry of the increment in the log."""
    bucket = servers.cluster.node(name).bucket("0")
    await until(lambda: bucket.set(b"later", b""), ignoring=RequestError)
    return bucket.get_local(b"n")


@pytest.mark.slow
@both_scripts
async def test_the_reply_is_held_until_the_outcome_is_known(tmp_path: Path, script: str) -> None:
    """The write is in the leader's log for several timeouts, and is applied once. Pipelined commands wait."""
    async with open_servers(tmp_path, size=3, request_timeout=REQUEST_TIMEOUT_S) as servers:
        await create_counter(servers)
        leader, followers, stream = await servers.stop_followers()
        async with stream:
            await stream.send_all(increment(script))
            clock = servers.cluster.clock
            await clock.sleep_until(clock.now() + round(2.5e9 * REQUEST_TIMEOUT_S))
            await stream.send_all(b"PING\r\n")
            await servers.cluster.start(*followers)
            assert await read_until(stream, b"+PONG\r\n") == b":1\r\n+PONG\r\n"
        assert await counter(servers, leader) == b"1"


@pytest.mark.slow
async def test_a_disconnect_ends_the_held_write(tmp_path: Path) -> None:
    """The node releases the connection although the outcome is still unknown."""
    async with open_servers(tmp_path, size=3, request_timeout=REQUEST_TIMEOUT_S) as servers:
        await create_counter(servers)
        leader, _, stream = await servers.stop_followers()
        async with stream:
            await stream.send_all(increment(INCR))
            await stream.send_eof()
            assert await read_until(stream) == b""
        await until(
            lambda: not make_server_context(servers.cluster.node(leader)).connection_stats["redis"].connections,
            "the end of the connection",
        )


@both_scripts
@pytest.mark.parametrize("kind", [NoLeader, Overloaded, StorageFull, SessionExpired])
async def test_loading_is_answered_only_if_nothing_was_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, kind: type[RequestError]
) -> None:
    """If the outcome can never be known, the connection closes without a reply."""

    async def fail(*_: object) -> bytes:
        raise kind("the cause")

    monkeypatch.setattr(ReactorBackend, "submit", fail)
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await stream.send_all(b"PING\r\n" + increment(script) + b"QUIT\r\n")
        reply = await read_until(stream)

    assert reply == b"+PONG\r\n" + (b"" if kind is SessionExpired else b"-LOADING the cause\r\n+OK\r\n")
