"""CLIENT LIST: its fields, its filters, and which connections a credential sees."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import redis

from huton._server.redis.commands.clients import client as run_client
from tests.core.access.harness import OWN, log_in, open_secured, resp
from tests.server.harness import in_thread, open_servers, read_until
from tests.server.redis.fake_connection import connect
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.anyio


@pytest.mark.real_time
async def test_list_describes_the_open_connections(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as waiter:
        await waiter.send_all(b"CLIENT SETNAME waiter\r\nSELECT 3\r\nBLPOP jobs 0\r\n")
        address = "{}:{}".format(*waiter.socket.getsockname())

        def ask() -> None:
            with servers.redis() as client:
                wait_until(lambda: client.info()["blocked_clients"])
                [found] = [each for each in client.client_list() if each["name"] == "waiter"]
                assert [found[field] for field in ("addr", "db", "flags", "cmd")] == [address, "3", "b", "blpop"]
                assert [each["addr"] for each in client.client_list(client_id=[found["id"], "1"])] == [address]
                with client.pubsub() as subscriber:
                    subscriber.subscribe("news")
                    assert subscriber.get_message(timeout=DEADLINE_S)
                    assert [(each["flags"], each["sub"]) for each in client.client_list("pubsub")] == [("P", "1")]
                    assert (len(client.client_list("normal")), client.client_list("replica")) == (2, [])
                    closed = [client.client_list("pubsub")[0]["id"]]
                wait_until(lambda: not client.client_list(client_id=closed))
                for options, message in (
                    ("TYPE x", "Unknown client type"),
                    ("ID x", "Invalid client"),
                    ("x", "syntax"),
                ):
                    with pytest.raises(redis.ResponseError, match=message):
                        client.execute_command("CLIENT", "LIST", *options.split())

        await in_thread(ask)


def test_idle_time_counts_from_the_latest_command_whose_name_is_not_echoed() -> None:
    connection = connect()
    session = connection.session
    connection.receive(b"*1\r\n$12\r\nx user=admin\r\n")
    connection.next_run(-500 * 10**9)

    fields = dict(field.split(b"=") for field in run_client(session, [b"CLIENT", b"INFO"]).split())

    assert (fields[b"idle"], fields[b"cmd"]) == (b"500", b"NULL")


@pytest.mark.real_time
async def test_list_shows_the_own_credential_and_the_users_of_readable_buckets(tmp_path: Path) -> None:
    async with open_secured(tmp_path) as servers, AsyncExitStack() as stack:
        for user, bucket in (("write", OWN), ("admin", "hidden"), ("write-own", OWN)):
            stream = await stack.enter_async_context(await log_in(servers, user))
            await stream.send_all(f"SELECT {bucket}\r\n".encode())
            await read_until(stream, b"+OK\r\n")

        async def seen_by(user: str) -> set[str]:
            fields = b" ".join(await resp(servers, user, "CLIENT LIST")).decode().split()
            return {field.removeprefix("user=") for field in fields if field.startswith("user=")}

        assert await seen_by("read") == {"read", "write", "admin", "write-own"}
        assert await seen_by("read-own") == {"read-own", "write", "write-own"}
        assert await seen_by("monitor") == {"monitor"}
