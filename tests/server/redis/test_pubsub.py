"""PUBLISH, SUBSCRIBE and their relatives, on real sockets."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from huton._api.publishing import publish_command
from huton._runtime.backend.submit import submit
from huton._server.redis import session
from huton._server.redis.commands import pubsub
from huton.core.kv.results import CallResult
from huton.core.replica import subscriber_count, subscribers
from tests.core.access.harness import log_in, open_secured, resp
from tests.server.harness import make_server_context, open_servers, read_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


def frame(*items: str | int | None, kind: str = "*") -> bytes:
    """Encode an array, or with the *kind* ``>`` a push frame."""
    parts = [
        f"${len(item)}\r\n{item}\r\n" if isinstance(item, str) else "$-1\r\n" if item is None else f":{item}\r\n"
        for item in items
    ]
    return f"{kind}{len(items)}\r\n{''.join(parts)}".encode()


async def expect(stream: trio.abc.Stream, commands: str, *replies: bytes) -> None:
    """Send the inline *commands*, which are separated by semicolons, and check the bytes that arrive."""
    await stream.send_all("".join(f"{command}\r\n" for command in commands.split(";") if command).encode())
    assert await read_until(stream, b"".join(replies)) == b"".join(replies)


async def test_subscribed_mode_in_resp2(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as a, await servers.connect_resp() as b:
        await expect(a, "UNSUBSCRIBE", frame("unsubscribe", None, 0))
        await expect(a, "SUBSCRIBE x y x", *[frame("subscribe", *item) for item in (("x", 1), ("y", 2), ("x", 2))])
        await expect(a, "PSUBSCRIBE [xz]*;PING", frame("psubscribe", "[xz]*", 3), frame("pong", ""))
        await a.send_all(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n")
        assert (await read_until(a, b"\r\n")).startswith(b"-ERR Can't execute 'get'")
        await expect(
            b, "PUBSUB CHANNELS;PUBSUB NUMSUB y z;PUBSUB NUMPAT", frame("x", "y"), frame("y", 1, "z", 0), b":1\r\n"
        )
        await expect(b, 'PUBLISH x "";PUBLISH w 1;MULTI;PUBLISH y 2;EXEC', b":2\r\n:0\r\n+OK\r\n+QUEUED\r\n", frame(1))
        await expect(
            a,
            "UNSUBSCRIBE;RESET;PING",
            frame("message", "x", ""),
            frame("pmessage", "[xz]*", "x", ""),
            frame("message", "y", "2"),
            frame("unsubscribe", "x", 2),
            frame("unsubscribe", "y", 1),
            b"+RESET\r\n+PONG\r\n",
        )
        await expect(b, "PUBLISH x 1", b":0\r\n")
        assert await servers.node.buckets() == []


async def test_counts_cover_the_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriber_count, "ESTIMATE_TIMEOUT_NS", 10**10)
    async with (
        open_servers(tmp_path, 3) as servers,
        await servers.connect_resp("n1") as a,
        await servers.connect_resp("n2") as b,
        await servers.connect_resp("n3") as c,
    ):
        for client in (a, b):
            await expect(client, "SUBSCRIBE x;PSUBSCRIBE x*", frame("subscribe", "x", 1), frame("psubscribe", "x*", 2))
        await expect(c, "PUBSUB NUMSUB x y x", frame("x", 2, "y", 0, "x", 2))
        await expect(c, "PUBSUB CHANNELS;PUBSUB CHANNELS y*;PUBSUB NUMPAT", frame("x"), frame(), b":1\r\n")
        await expect(c, "PUBLISH x 1;PUBLISH xy 1;PUBLISH x 1", b":4\r\n:2\r\n:4\r\n")
        await expect(c, "MULTI;PUBSUB NUMPAT;PUBLISH x 1;EXEC", b"+OK\r\n+QUEUED\r\n+QUEUED\r\n", frame(1, 4))
        await expect(c, "EVAL \"return redis.call('PUBLISH', 'x', '1')\" 0", b":0\r\n")


async def test_member_disconnects_its_subscribers_after_a_long_pause(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as client:
        await expect(client, "SUBSCRIBE x", frame("subscribe", "x", 1))
        make_server_context(servers.node).reactor_backend.watchers.subscriber_counter.pause_count += 1
        await servers.node.publish("x", b"1")
        assert await read_until(client) == b""


async def test_subscriber_that_is_disconnected_during_a_subscribe_gets_no_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would otherwise rely on a subscription that has already ended."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as a, await servers.connect_resp() as b:

        async def confirm_after_a_pause(backend: object) -> object:
            backend.watchers.subscriber_counter.pause_count += 1
            await submit(backend, publish_command("x", b"1", 1), CallResult)
            return await confirm(backend)

        await expect(a, "SUBSCRIBE x", frame("subscribe", "x", 1))
        confirm = pubsub.linearizable_state
        with monkeypatch.context() as patch:
            patch.setattr(pubsub, "linearizable_state", confirm_after_a_pause)
            await a.send_all(b"SUBSCRIBE y\r\n")
            assert b"subscribe" not in await read_until(a)
        await expect(b, "PUBSUB NUMSUB x y", frame("x", 0, "y", 0))


async def test_client_id_names_no_client_of_another_node(tmp_path: Path) -> None:
    async with (
        open_servers(tmp_path, 2) as servers,
        await servers.connect_resp("n1") as a,
        await servers.connect_resp("n2") as b,
    ):
        await a.send_all(b"CLIENT ID\r\n")
        await b.send_all(b"CLIENT UNBLOCK " + (await read_until(a, b"\r\n"))[1:])
        assert b"is not connected to this node" in await read_until(b, b"\r\n")


async def test_resp3_client_runs_commands_while_subscribed(tmp_path: Path) -> None:
    """The client's own message follows the reply to PUBLISH, and precedes the confirmation of UNSUBSCRIBE."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as client:
        await client.send_all(b"HELLO 3\r\n")
        await read_until(client, b"*0\r\n")
        await expect(
            client,
            "SUBSCRIBE x;PING;PUBLISH x 1;UNSUBSCRIBE",
            frame("subscribe", "x", 1, kind=">"),
            b"+PONG\r\n:1\r\n",
            frame("message", "x", "1", kind=">"),
            frame("unsubscribe", "x", 0, kind=">"),
        )


async def test_limits_are_refused_without_a_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pubsub, "PATTERNS_MAX", 1)
    async with open_servers(tmp_path, max_value_bytes=1_000) as servers, await servers.connect_resp() as client:
        for command, error in {
            f"SUBSCRIBE a {'x' * 401}": "expected a channel of at most 400 bytes, got 401",
            f"PUBLISH {'x' * 401} 1": "expected a channel of at most 400 bytes, got 401",
            f"PUBLISH a {'x' * 1001}": "expected a value of at most 1000 bytes, got 1001",
            "PSUBSCRIBE a b": "a connection can subscribe to at most 1 patterns",
        }.items():
            await expect(client, f"{command};PING", f"-ERR {error}\r\n+PONG\r\n".encode())


@pytest.mark.parametrize("limit", [(subscribers, "QUEUED_BYTES_MAX"), (session, "MESSAGES_BYTES_MAX")])
async def test_subscriber_that_would_miss_a_message_is_disconnected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: tuple[object, str]
) -> None:
    monkeypatch.setattr(*limit, 10)
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as a, await servers.connect_resp() as b:
        await expect(a, "SUBSCRIBE x", frame("subscribe", "x", 1))
        await b.send_all(b"MULTI\r\nPUBLISH x 1\r\nPUBLISH x 2\r\nEXEC\r\nPUBLISH x 3\r\n")
        assert await read_until(a) == b""


async def test_limited_credential_uses_only_the_channels_of_its_buckets(tmp_path: Path) -> None:
    async with open_secured(tmp_path) as servers, await log_in(servers, "read") as other:
        await expect(other, "SUBSCRIBE own/a x", frame("subscribe", "own/a", 1), frame("subscribe", "x", 2))
        denied = ["PUBLISH x 1", "SUBSCRIBE own/a x", "PSUBSCRIBE *", "PSUBSCRIBE own*", "PSUBSCRIBE [o]wn*/"]
        assert [line[:7] for line in await resp(servers, "write-own", *denied)] == [b"-NOPERM"] * len(denied)
        assert (await resp(servers, "read-own", "PUBLISH own/a 1"))[0].startswith(b"-NOPERM")
        allowed = await resp(servers, "write-own", "PUBLISH own/a 1", "PUBSUB CHANNELS", "PSUBSCRIBE own/*")
        assert allowed == (b":1\r\n" + frame("own/a") + frame("psubscribe", "own/*", 1)).splitlines()


async def test_shard_channels_are_separate_and_cover_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscriber_count, "ESTIMATE_TIMEOUT_NS", 10**10)
    async with (
        open_servers(tmp_path, 3) as servers,
        await servers.connect_resp("n1") as a,
        await servers.connect_resp("n2") as b,
    ):
        await expect(a, "PSUBSCRIBE ?;SSUBSCRIBE x", frame("psubscribe", "?", 1), frame("ssubscribe", "x", 1))
        await expect(b, "PUBSUB SHARDNUMSUB x y;PUBSUB NUMSUB x", frame("x", 1, "y", 0), frame("x", 0))
        await expect(b, "PUBSUB SHARDCHANNELS;PUBSUB CHANNELS", frame("x"), frame())
        await expect(b, "SPUBLISH x 1;PUBLISH x 2;SPUBLISH y 0;SPUBLISH x 3", b":1\r\n:1\r\n:0\r\n:1\r\n")
        await expect(a, "", frame("smessage", "x", "1"), frame("pmessage", "?", "x", "2"), frame("smessage", "x", "3"))
        await expect(a, "PUNSUBSCRIBE;PING", frame("punsubscribe", "?", 0), frame("pong", ""))
        await expect(a, "RESET;PUBSUB SHARDCHANNELS", b"+RESET\r\n", frame())


async def test_shard_channels_need_the_same_roles(tmp_path: Path) -> None:
    async with open_secured(tmp_path) as servers, await log_in(servers, "read") as other:
        await expect(other, "SSUBSCRIBE own/a x", frame("ssubscribe", "own/a", 1), frame("ssubscribe", "x", 2))
        denied = ["SPUBLISH x 1", "SPUBLISH", "PUBLISH", "SSUBSCRIBE own/a x", "SSUBSCRIBE +sentinel"]
        assert [line[:7] for line in await resp(servers, "write-own", *denied)] == [b"-NOPERM"] * len(denied)
        assert (await resp(servers, "read-own", "SPUBLISH own/a 1"))[0].startswith(b"-NOPERM")
        allowed = await resp(servers, "write-own", "SPUBLISH own/a 1", "PUBSUB SHARDCHANNELS", "PUBSUB SHARDNUMSUB x")
        assert allowed == (b":1\r\n" + frame("own/a") + frame("x", 0)).splitlines()
