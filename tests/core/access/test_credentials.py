"""The credentials file, its reloading, and the separation of clients' certificates from members'."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

import huton
from huton._api.open import open_node
from huton._runtime.node import credentials_file
from huton.core.access.credentials import parse_credentials
from huton.errors import ConfigError, NoLeader, PermissionDenied
from tests.core.access.harness import (
    OTHER,
    OWN,
    USERS,
    connect,
    http,
    http_request,
    log_in,
    open_secured,
    secret,
    wait_closed,
    write_credentials,
)
from tests.runtime.node.cluster import free_address, single_node_config
from tests.server.harness import read_until
from tests.support.tls import make_tls
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

VALID = '[a]\nsecret = "s3cret"\nrole = "read"\n'


@pytest.fixture(autouse=True)
def _poll_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(credentials_file, "POLL_INTERVAL_NS", 20_000_000)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("s3cret", "not valid TOML"),
        ("[a]\nsecret = s3cret", r"not valid TOML \(at line 2"),
        ("s3cret = 1", "entry 1: expected a table"),
        ('[a]\nrole = "read"', r"\[a\] secret: expected"),
        (VALID.replace("s3cret", "s3cret "), "without spaces"),
        (VALID.replace("s3cret", "s3cret" * 100), "1 to 512 bytes"),
        (VALID.replace("read", "s3cret"), "one of monitor, read, write, admin"),
        (VALID + 'bucket = ["b"]', "unknown setting"),
        (VALID + 'buckets = "b"', "expected a list"),
        (VALID + "buckets = []", "at least one"),
        (VALID + "buckets = [0]", "expected strings"),
        (VALID.replace("read", "admin") + 'buckets = ["b"]', "admin cannot be limited"),
        (VALID + VALID.replace("[a]", "[b]"), r"\[a\] and \[b\] have the same secret"),
    ],
)
def test_invalid_files_are_explained_without_secrets(text: str, message: str) -> None:
    """A misspelled setting is an error too, because ignoring ``bucket`` would grant all buckets."""
    with pytest.raises(ConfigError, match=message) as caught:
        parse_credentials(text.encode())

    assert "s3cret" not in str(caught.value) + repr(parse_credentials(VALID.encode()))


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_a_file_must_be_utf_8(encoding: str) -> None:
    with pytest.raises(ConfigError, match="line 1 is not UTF-8"):
        parse_credentials(VALID.encode(encoding))


def test_the_documented_file_is_valid() -> None:
    """The example in the security guide grants what it says."""
    page = (Path(__file__).parents[3] / "docs/operate/security.md").read_bytes()

    credentials = parse_credentials(page.split(b"```toml")[1].split(b"```")[0])

    assert credentials["shop"].permissions.buckets == {b"shop", b"sessions"}


async def test_a_missing_file_stops_the_start(tmp_path: Path) -> None:
    """The node never runs without the credentials that it was told to require."""
    with pytest.raises(ConfigError, match=r"credentials_file: .*No such file"):
        async with open_node(single_node_config(tmp_path, credentials_file=tmp_path / "missing")):
            pass


async def expect_no_changes(watch: AsyncIterable[Any]) -> None:
    async for batch in watch:
        assert not batch.changes


@pytest.mark.slow
async def test_reloading_ends_the_access_of_changed_credentials(tmp_path: Path) -> None:
    """Open connections, watches and blocked calls end. Other credentials are not disturbed."""
    async with (
        open_secured(tmp_path) as servers,
        servers.node.lock("held", ttl=DEADLINE_S),
        await log_in(servers, "read") as removed_redis,
        await log_in(servers, "admin") as unchanged_redis,
        await servers.connect_http() as removed_watch,
        connect(servers, "write") as narrowed,
        narrowed.bucket(OTHER).watch() as watch,
        AsyncExitStack() as stack,
    ):
        removed = await until(
            lambda: stack.enter_async_context(connect(servers, "read", request_timeout=0.5)), ignoring=NoLeader
        )
        await narrowed.bucket(OWN).set("k", b"1")
        await removed_watch.send_all(http_request(secret("read"), "GET", "/v1/buckets/0/watch"))
        await read_until(removed_watch, b"\r\n")

        async def wait_for_lock() -> None:
            with pytest.raises(PermissionDenied):
                await narrowed.lock("held", ttl=DEADLINE_S).acquire()

        async def has_waiter() -> bool:
            return b'"waiting":1' in (await http(servers, secret("read"), "GET", "/v1/locks"))[1]

        async def is_told_why() -> bool:
            with pytest.raises(NoLeader) as caught:
                await removed.bucket(OTHER).get("k")
            return "wrong client token" in str(caught.value)

        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_lock)
                await until(has_waiter)
                users = {"admin": USERS["admin"], "write": ("write", True), "new": ("read", False)}
                write_credentials(tmp_path / "credentials.toml", users)
            await wait_closed(removed_redis)
            await wait_closed(removed_watch)
            await servers.node.bucket(OTHER).set("k", b"private")
            with pytest.raises(PermissionDenied):
                await expect_no_changes(watch)

        await until(is_told_why)
        assert await narrowed.bucket(OWN).increment("k") == 2
        assert [(await http(servers, secret(user), "GET", "/v1/status"))[0] for user in ("read", "new")] == [401, 200]
        await unchanged_redis.send_all(b"PING\r\n")
        assert await read_until(unchanged_redis, b"\r\n") == b"+PONG\r\n"


async def test_a_broken_file_keeps_the_old_credentials(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """So does a deleted file. The log says why, and contains no secret."""
    caplog.set_level(logging.DEBUG)
    path = tmp_path / "credentials.toml"
    async with open_secured(tmp_path) as servers:
        (tmp_path / "broken").write_text(f"[read]\nsecret = {secret('read')}", encoding="utf-8")
        (tmp_path / "broken").chmod(0o600)
        (tmp_path / "broken").replace(path)
        await until(lambda: "not valid TOML (at line 2" in caplog.text, "a warning")
        path.unlink()
        await until(lambda: "No such file" in caplog.text, "a second warning")

        assert (await http(servers, secret("read"), "GET", "/v1/status"))[0] == 200
        assert (await http(servers, secret("unknown"), "GET", "/v1/status"))[0] == 401
    assert secret("") not in caplog.text


@pytest.mark.slow
async def test_member_san_keeps_clients_from_joining(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A certificate without the name still works for ``connect``."""
    client_tls = make_tls(tmp_path / "tls-client", "n2")
    config = single_node_config(tmp_path / "n1", name="n1", tls=make_tls(tmp_path / "tls", "n1", "member.huton"))
    async with open_node(attrs.evolve(config, member_san="member.huton")) as node:
        await node.wait_ready()
        async with huton.connect(str(node.address), tls=client_tls, request_timeout=DEADLINE_S) as client:
            await client.bucket("b").set("k", b"v")
        joining = attrs.evolve(config, name="n2", bind=free_address(), expect=None, peers=(), join=(node.address,))

        async with open_node(attrs.evolve(joining, data_dir=tmp_path / "client", tls=client_tls)):
            await until(lambda: "lacks the DNS name member.huton" in caplog.text, "the refusal")
        assert len(node.members()) == 1

        member_tls = make_tls(tmp_path / "tls-member", "n2", "member.huton")
        async with open_node(attrs.evolve(joining, data_dir=tmp_path / "n2", tls=member_tls)):
            await until(lambda: len(node.members()) == 2, "a second member")


def test_limited_credentials_have_distinct_session_owners() -> None:
    """Some of 1,000 names have the same 16-bit hash. The earlier credential in the file keeps that hash."""
    tables = [f'[t{number}]\nsecret = "s{number}"\nrole = "write"\nbuckets = ["b"]\n' for number in range(1_000)]
    parsed = parse_credentials("".join(tables).encode())

    assert any(item.permissions.owner_offset for item in parsed.values())
    assert len({item.permissions.session_owner for item in parsed.values()} - {0}) == 1_000
    assert parse_credentials("".join(tables[:500]).encode()).items() <= parsed.items()
