"""A credential that is limited to buckets cannot reach another bucket indirectly, and its own features work."""

from __future__ import annotations

import json
from base64 import b64encode
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

import huton
import huton.sync
from huton._runtime.backend.submit import submit_transaction
from huton._runtime.rpc.errors import decode_error
from huton._runtime.rpc.server_protocol import RpcRequestHandler
from huton.core.access.policy import DATA_ACCESS, Permissions, Role
from huton.core.kv.commands import Delete, Get, Set, TransactionCommand, encode_command
from huton.core.kv.conditions import LockHeld, ValueIs
from huton.core.kv.coordination.turns import turn_lock_name
from huton.core.kv.queries import ChangesQuery, EntriesQuery, TransactionQuery
from huton.core.replica import SessionOver
from huton.core.replica.sessions.client import ClientSession
from huton.core.replica.sessions.table import CLIENT_SESSION_ID_BASE, SESSION_OWNERS_SINCE, session_owner
from huton.core.wire.frames import FrameReader
from huton.core.wire.rpc import BeginSession, EndSession, WriteRequest, decode_client_frame
from huton.errors import NotCertified, NotShared, NotUpgraded, PermissionDenied
from tests.core.access.harness import OTHER, OWN, connect, http, http_request, log_in, open_secured, resp, secret
from tests.server.harness import in_thread, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LIMITED = Permissions("shop", Role.WRITE, frozenset([b"own"]))


@pytest.mark.parametrize(
    "request_",
    [
        TransactionCommand((ValueIs(b"0", b"k", b"v"),), (Set(b"own", b"k", b"v"),)),
        TransactionCommand((LockHeld(b"0/lock", 1),), ()),
        TransactionCommand((), (Set(b"own", b"k", b"v"), Get(b"0", (b"k",)))),
        TransactionCommand((), (), (Delete(b"0", (b"k",)),)),
        TransactionQuery((ValueIs(b"0", b"k", b"v"),)),
        TransactionQuery((), EntriesQuery(b"0", (b"k",))),
        object(),
    ],
)
def test_each_part_of_a_transaction_is_checked(request_: object) -> None:
    """A request without a rule is denied too, but only to a named credential."""
    with pytest.raises(PermissionDenied):
        LIMITED.check_declared(request_)
    DATA_ACCESS.check_declared(request_)


def test_names_belong_to_the_bucket_that_they_start_with() -> None:
    """That includes the locks of ``memoize``. Every writer may queue for a transaction's turn."""
    allowed = [b"own/", b"own/x", b"memoize/own/f", turn_lock_name((b"own", b"k"))]
    denied = [b"own", b"owner/x", b"x/own/", b"memoize/0/own/", b"memoize/owner/f"]

    assert [name for name in allowed + denied if LIMITED.allows_name(Role.WRITE, name)] == allowed
    assert not Permissions("m", Role.WRITE, frozenset([b"memoize"])).allows_name(Role.WRITE, b"memoize/0/f")


async def test_redis_commands_cannot_reach_another_bucket(tmp_path: Path) -> None:
    """Not through a second bucket, MULTI with SELECT, a script, a pipeline or the fast path."""
    async with open_secured(tmp_path) as servers:

        async def words(user: str, *commands: str) -> str:
            return " ".join(line.split()[0].decode() for line in await resp(servers, user, *commands))

        script = "EVALSHA 4d15273b16b10c15e1d9202cbe93c959ab7d250b 1 n 1"
        assert await words("write-own", "SELECT own", "SET k v", "MOVE k 0", "COPY k k DB 0", "COPY k l", script) == (
            "+OK +OK -NOPERM -NOPERM :1 :1"
        )
        assert await words("write-own", script, "SET a 1", "SET b 2", "SELECT 1") == "-NOPERM -NOPERM -NOPERM -NOPERM"
        assert await words("write-own", "MULTI", "SELECT own", "INCR n", "EXEC") == "+OK +QUEUED +QUEUED *2 +OK :2"
        assert await words("write-own", "MULTI", "SELECT own", "DISCARD", "GET k") == "+OK +QUEUED +OK -NOPERM"
        assert await words("write-own", "SELECT own", "MULTI", "SELECT 0", "SET k w", "EXEC") == (
            "+OK +OK -NOPERM +QUEUED -EXECABORT"
        )
        assert await words("write-own", "MULTI", f"AUTH read {secret('read')}") == "+OK -ERR"
        assert await words("read-own", "SELECT own", "WATCH k", "MULTI", "GET k", "EXEC") == (
            "+OK +OK +OK +QUEUED *1 $1 v"
        )
        assert await words("read-own", "SELECT own", "MULTI", "DEL k", "EXEC") == "+OK +OK -NOPERM -EXECABORT"
        assert await words("write", "RESET", "GET k") == "+RESET -NOAUTH"
        assert await words("monitor", f"AUTH read {secret('write')}", f"AUTH {secret('write')}", "GET k") == (
            "-WRONGPASS -WRONGPASS -NOPERM"
        )
        for user in ("read", "write-own"):
            async with await log_in(servers, user) as stream:
                await stream.send_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n")
                assert (await read_until(stream, b"\r\n")).startswith(b"-NOPERM the credential")
        assert await servers.node.buckets() == [b"own"]


def buckets_in_view(address: str) -> list[bytes]:
    with huton.sync.connect(address, token=secret("read-own"), request_timeout=DEADLINE_S) as node, node.view() as view:
        return view.buckets()


async def test_listings_omit_other_buckets(tmp_path: Path) -> None:
    """Metrics, the overview, INFO and the lists of buckets, locks and changed keys are filtered."""
    async with (
        open_secured(tmp_path) as servers,
        servers.node.lock("own/a", ttl=DEADLINE_S),
        servers.node.lock("hidden/a", ttl=DEADLINE_S) as lock,
    ):
        revision = await servers.node.bucket(OWN).set("first", b"v")
        for name in (OWN, OTHER, "hidden"):
            await servers.node.bucket(name).set_size_limit(1 << 20)
            await servers.node.bucket(name).set("k", b"v")

        for path in ("/metrics", "/v1/overview", "/v1/locks"):
            assert b"hidden" in (await http(servers, secret("read"), "GET", path))[1]
            _, body = await http(servers, secret("read-own"), "GET", path)
            assert b"hidden" not in body
            assert b'"own' in body
        assert json.loads((await http(servers, secret("monitor"), "GET", "/v1/overview"))[1])["locks"] == []
        assert json.loads((await http(servers, secret("read-own"), "GET", "/v1/whoami"))[1]) == {
            "name": "read-own",
            "role": "read",
            "buckets": ["own"],
        }
        fenced = f"/v1/buckets/own/keys/k?lock=hidden/a&fence={lock.fence}"
        assert (await http(servers, secret("write-own"), "PUT", fenced))[0] == 403
        assert b"db0:keys=1,expires=0,avg_ttl=0" in await resp(servers, "monitor", "INFO keyspace")
        assert b"db0:" not in b"".join(await resp(servers, "monitor-own", "INFO keyspace"))
        assert await in_thread(partial(buckets_in_view, str(servers.node.address))) == [b"own"]
        async with connect(servers, "read-own") as node:
            metrics = await node.metrics()
            assert await node.buckets() == [*metrics.keys] == [*metrics.evicted_keys] == [b"own"]
            _, _, changed = await node._backend.query(ChangesQuery(revision, 0, 100))
            assert changed == [(b"own", b"k")]


async def test_the_key_browser_shows_only_the_credentials_buckets(tmp_path: Path) -> None:
    """Elements are refused like other data, and a denied read is not described by the name of an internal class."""
    async with open_secured(tmp_path) as servers:
        for name in (OWN, OTHER):
            await servers.node.bucket(name).as_set("k").add(b"member")

        for path in ("/v1/browse?bucket={}&key=k", "/v1/buckets/{}/keys/k/elements"):
            assert (await http(servers, secret("read-own"), "GET", path.format(OWN)))[0] == 200
            assert (await http(servers, secret("read-own"), "GET", path.format(OTHER)))[0] == 403
            assert (await http(servers, secret("monitor-own"), "GET", path.format(OWN)))[0] == 403
        async with await servers.connect_http() as stream:
            await stream.send_all(http_request(secret("read-own"), "GET", "/v1/browse"))
            page = b""
            while b"\n\n" not in page:
                page += await read_until(stream, b"\r\n")
        assert b'"entries":[{"key":"%b","keys":1}]' % b64encode(OWN.encode()) in page
        async with connect(servers, "monitor") as node:
            with pytest.raises(PermissionDenied, match="but a read needs the role read"):
                await node.bucket(OWN).as_set("k").count()


@pytest.mark.slow
async def test_contended_transactions_work(tmp_path: Path) -> None:
    """Limited clients that update one key lose no update."""

    def increment(transaction: huton.sync.Transaction) -> None:
        bucket = transaction.bucket(OWN)
        bucket.set("n", b"%d" % (int(bucket.get("n") or 0) + 1))

    def run_client(address: str) -> None:
        with huton.sync.connect(address, token=secret("write-own"), request_timeout=DEADLINE_S) as node:
            for _ in range(10):
                node.transact(increment)

    async with open_secured(tmp_path) as servers:
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(in_thread, partial(run_client, str(servers.node.address)))

        assert await servers.node.bucket(OWN).get("n") == b"30"


async def test_the_session_of_another_credential_is_not_used(tmp_path: Path) -> None:
    """A session stores recent results, so a write that repeats its id and sequence number must not return them."""
    async with open_secured(tmp_path) as servers, connect(servers, "write") as a, connect(servers, "write-own") as b:
        await a.bucket(OTHER).set("k", b"private")
        await submit_transaction(a._backend, TransactionCommand((), (Get(b"0", (b"k",)),)))
        theirs, calls = a._backend.connection.client.calls._session, b._backend.connection.client.calls
        calls._session = ClientSession(theirs.id, theirs.used_at)
        calls._session.last_sequence = theirs.last_sequence - 1

        result = await b._backend.submit(encode_command(Set(b"own", b"k", b"v")))

        assert b"private" not in result
        assert await a.bucket(OWN).get("k") == b"v"
        assert session_owner(calls._session.id) != session_owner(theirs.id) == 0


def test_member_at_an_older_data_version_protects_sessions_too() -> None:
    """The member may only be lagging. It submits nothing for a limited credential in a session without an owner."""
    submitted, replies = [], FrameReader()
    node = SimpleNamespace(
        replica=SimpleNamespace(revision=1, revisions=SimpleNamespace(version=SESSION_OWNERS_SINCE - 1)),
        start_write=lambda command, _: submitted.append(command),
    )
    limited = RpcRequestHandler(node, replies.feed, permissions=LIMITED)
    theirs = CLIENT_SESSION_ID_BASE + 5

    limited.handle(WriteRequest(1, theirs, 1, 1, encode_command(Set(b"own", b"k", b"v"))))
    limited.handle(EndSession(theirs))
    limited.handle(BeginSession(2))

    assert submitted == []
    errors = [decode_error(decode_client_frame(frame.kind, frame.payload)) for frame in iter(replies.next_frame, None)]
    assert [type(error) for error in errors] == [SessionOver, NotUpgraded]

    RpcRequestHandler(node, replies.feed).handle(BeginSession(3))
    assert len(submitted) == 1


async def test_unnamed_secrets_keep_their_meaning(tmp_path: Path) -> None:
    """The token and the password give access to all data, and only the admin token changes the members."""
    async with open_secured(tmp_path, token="t", client_token="t", admin_token="a", password="p") as servers:
        assert [(await http(servers, token, "GET", "/v1/backup"))[0] for token in "tap"] == [200, 200, 401]
        assert [(await http(servers, token, "PUT", "/v1/members"))[0] for token in "ta"] == [401, 400]
        assert await resp(servers, "monitor", "AUTH p", "FLUSHALL") == [b"+OK", b"+OK"]
        async with huton.connect(str(servers.node.address), token="t", request_timeout=DEADLINE_S) as node:
            await node.bucket(OTHER).set("k", b"v")
            with pytest.raises(NotShared):
                await node.remove_member("x")
        for token in (None, "a"):
            with pytest.raises(NotCertified):
                async with huton.connect(str(servers.node.address), token=token, request_timeout=DEADLINE_S):
                    pass
