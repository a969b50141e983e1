"""Try every route, Redis command and client call with every role, in an allowed and in a forbidden bucket.

The expected roles are written down here independently of ``huton.core.access.policy``.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, aclosing, suppress
from dataclasses import make_dataclass
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
import trio

import huton
from huton._api.bucket import Bucket
from huton._runtime.backend.remote import handlers
from huton._server.http.routes import ROUTE_NAMES
from huton._server.redis.command_table import COMMANDS
from huton.core.access.policy import declaration_rule, redis_rule, route_rule, rpc_rule
from huton.core.kv.commands import COMMAND_SINCE
from huton.core.kv.conditions import Condition
from huton.core.kv.queries import Query
from huton.errors import AdminRequestRefused, CommandFailed, ConfigError, InvalidRequest, PermissionDenied
from tests.core.access.harness import OTHER, OWN, ROLES, USERS, connect, http, open_secured, resp, secret
from tests.server.harness import Servers
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


def cases() -> Iterator[tuple[str, str]]:
    """Yield each credential with each bucket that is worth trying."""
    for user, (_, is_limited) in USERS.items():
        yield user, OWN
        if is_limited:
            yield user, OTHER


def is_allowed(needs: str, user: str, bucket: str) -> bool:
    """*needs* is a role, optionally followed by "bucket" or "all" if the request needs its bucket or all buckets."""
    (role, is_limited), (needed_role, _, scope) = USERS[user], needs.partition(" ")
    is_outside = is_limited and (scope == "all" or (scope == "bucket" and bucket == OTHER))
    return ROLES.index(role) >= ROLES.index(needed_role) and not is_outside


def test_everything_has_a_rule() -> None:
    """If this fails, add a line to a table in huton/core/access/policy.py."""
    declared = (*COMMAND_SINCE, *get_args(Condition), *Query.__subclasses__())
    source = inspect.getsource(handlers)
    methods = {*handlers.ADMIN_METHODS, *handlers.READ_ONLY_METHODS, *re.findall(r'method == "(\w+)"', source)}
    methods.update(re.findall(r'"(\w+)": self\._handle', source))

    assert {"status", "changes", "add_member"} <= methods
    assert [kind for kind in declared if declaration_rule(kind) is None] == []
    assert [name for name, spec in COMMANDS.items() if redis_rule(name, spec.flags) is None] == []
    assert [route for route in ROUTE_NAMES.values() if route_rule(route) is None] == []
    assert [method for method in methods if rpc_rule(method) is None] == []


# ------------------------------------------------------------------ HTTP

ROUTES = {
    "GET /health": "monitor",
    "GET /ready": "monitor",
    "GET /metrics": "monitor",
    "GET /v1/status": "monitor",
    "GET /v1/whoami": "monitor",
    "GET /v1/overview": "monitor",
    "GET /v1/members": "monitor",
    "GET /v1/browse": "read",
    "GET /v1/buckets": "monitor",
    "GET /v1/backup": "read all",
    "GET /v1/locks": "read",
    "GET /v1/locks/*": "read bucket",
    "PUT /v1/locks/*": "write bucket",
    "DELETE /v1/locks/*": "write bucket",
    "GET /v1/queues": "monitor",
    "GET /v1/queues/*": "monitor bucket",
    "DELETE /v1/queues/*": "write bucket",
    "GET /v1/queues/*/dead": "read bucket",
    "DELETE /v1/queues/*/dead": "write bucket",
    "PUT /v1/queues/*/dead/retry": "write bucket",
    "GET /v1/queues/*/jobs/*": "read bucket",
    "DELETE /v1/queues/*/jobs/*": "write bucket",
    "PUT /v1/queues/*/jobs/*/retry": "write bucket",
    "GET /v1/tasks": "monitor",
    "PUT /v1/buckets/*/commands": "read bucket",
    "PUT /v1/transaction": "write bucket",
    "PUT /v1/members": "admin",
    "DELETE /v1/members/*": "admin",
    "PUT /v1/members/*/vote": "admin",
    "PUT /v1/leader": "admin",
    "PUT /v1/members/*/compaction": "admin",
    "PUT /v1/verification": "admin",
}
"""What each route needs, apart from the routes of a bucket."""


@pytest.mark.slow
async def test_every_route(tmp_path: Path) -> None:
    """A route answers 403 exactly if the credential lacks the role or the bucket, and 401 without a credential."""
    async with open_secured(tmp_path) as servers:
        for route in ROUTE_NAMES.values():
            method, path = route.split()
            is_bucket_route = path.startswith("/v1/buckets/*")
            needs = ("read bucket" if method == "GET" else "write bucket") if is_bucket_route else ROUTES[route]
            needs = ROUTES.get(route, needs)
            for user, bucket in cases():
                target = path.replace("*", bucket if is_bucket_route else f"{bucket}%2Fx", 1).replace("*", "k")
                body = b'{"bucket": "%b", "key": "k", "value": "v"}' % bucket.encode() if method == "PUT" else b""

                status, _ = await http(servers, secret(user), method, target, body)

                assert status != 401
                assert (status != 403) == is_allowed(needs, user, bucket), (route, user, bucket)
            assert (await http(servers, "", method, target))[0] == (200 if path in ("/health", "/ready") else 401)


@pytest.mark.slow
async def test_each_command_over_http_has_its_own_rule(tmp_path: Path) -> None:
    async with open_secured(tmp_path) as servers:
        for command, needs in (("GET k", "read"), ("SET k v", "write"), (f"MOVE k {OTHER}", "write all")):
            body = msgspec.msgpack.encode([[b"TYPE", b"k"], command.encode().split()])
            for user in USERS:
                status, _ = await http(servers, secret(user), "PUT", f"/v1/buckets/{OWN}/commands", body)

                assert status == (200 if is_allowed(needs, user, OWN) else 403), (command, user)


# ------------------------------------------------------------------ Redis

REDIS = {
    **dict.fromkeys(["AUTH", "CLIENT", "COMMAND", "CONFIG", "ECHO", "HELLO", "HOST:", "INFO", "PING"], "monitor"),
    **dict.fromkeys(["POST", "QUIT", "RESET", "ROLE", "SENTINEL", "TIME"], "monitor"),
    **dict.fromkeys(["DISCARD", "EXEC", "MULTI", "SCRIPT", "UNWATCH", "WAIT"], "read"),
    **dict.fromkeys(["PUBSUB", "PUNSUBSCRIBE", "SUNSUBSCRIBE", "UNSUBSCRIBE"], "read"),
    # A channel without a bucket's name and a slash belongs to no bucket.
    **dict.fromkeys(["PSUBSCRIBE", "SSUBSCRIBE", "SUBSCRIBE"], "read all"),
    "PUBLISH": "write all",
    "SPUBLISH": "write all",
    "FLUSHALL": "write all",
    "SELECT": "monitor bucket",
    "SLOWLOG": "admin",
    "WATCH": "read bucket",
}
"""What each Redis command needs, apart from those that read or write the selected bucket."""


@pytest.mark.slow
async def test_every_redis_command(tmp_path: Path) -> None:
    """A command gets NOPERM exactly if the credential lacks the role or the bucket. Readers never change the data."""
    async with open_secured(tmp_path) as servers:
        for name, spec in COMMANDS.items():
            needs = REDIS.get(name.decode()) or {"write": "write bucket", "readonly": "read bucket"}[spec.flags[0]]
            for user, bucket in cases():
                data = servers.node.bucket(bucket)
                # Every argument is the bucket's name. The key exists, so that no command blocks.
                if data.get_local(bucket) != b"1":
                    await data.set(bucket, b"1")
                before = data.get_entry_local(bucket)
                command = " ".join([name.decode(), *[bucket] * (abs(spec.arity) - 1)])

                lines = await resp(servers, user, *[f"SELECT {OWN}"] * (bucket == OWN), command)

                was_denied = any(line.startswith(b"-NOPERM") for line in lines)
                assert was_denied != is_allowed(needs, user, bucket), (command, user, lines)
                if not is_allowed("write bucket", user, bucket):
                    assert data.get_entry_local(bucket) == before, (command, user)


# ------------------------------------------------------------------ connect


async def enter(manager: AbstractAsyncContextManager[Any]) -> None:
    async with manager:
        pass


async def first(items: AsyncGenerator[Any]) -> None:
    async with aclosing(items):
        await anext(items, None)


def write_in(transaction: huton.Transaction, bucket: bytes) -> None:
    transaction.bucket(bucket).set("k", b"1")


async def commit(node: huton.Node, bucket: bytes) -> None:
    async with node.transaction() as transaction:
        write_in(transaction, bucket)


async def put_and_take(node: huton.Node, name: bytes) -> None:
    queue = node.queue(name, lease=DEADLINE_S)
    with trio.fail_after(DEADLINE_S):
        await queue.put(b"1")
        await (await queue.take()).ack()


async def read_in_view(node: huton.Node, bucket: bytes) -> None:
    async with node.view() as view:
        view.bucket(bucket).get("k")


async def compute() -> bytes:
    return b"1"


Row = make_dataclass("Row", [("code", str)])
BY_CODE, ABSENT = huton.Index(Row, "code"), huton.Index(Row, "code", unique=True)

Call = Callable[[huton.Node, Any], object]

CALLS: dict[str, tuple[str, Call]] = {
    "Node.add_member": ("admin", lambda node, b: node.add_member("no address")),
    "Node.promote_member": ("admin", lambda node, b: node.promote_member("x")),
    "Node.remove_member": ("admin", lambda node, b: node.remove_member("x")),
    "Node.replace_member": ("admin", lambda node, b: node.replace_member("x", "y")),
    "Node.transfer_leadership": ("admin", lambda node, b: node.transfer_leadership("x")),
    "Node.behind": ("monitor", lambda node, b: node.behind()),
    "Node.members": ("monitor", lambda node, b: node.members()),
    "Node.metrics": ("monitor", lambda node, b: node.metrics()),
    "Node.report": ("monitor", lambda node, b: node.report()),
    "Node.status": ("monitor", lambda node, b: node.status()),
    "Node.wait_ready": ("monitor", lambda node, b: node.wait_ready()),
    "Node.backup": ("read all", lambda node, b: first(node.backup())),
    "Node.buckets": ("read", lambda node, b: node.buckets()),
    "Node.view": ("read bucket", lambda node, b: read_in_view(node, b.name)),
    "Node.lead": ("write bucket", lambda node, b: first(node.lead(b.name + b"/lead", ttl=DEADLINE_S))),
    "Node.lock": ("write bucket", lambda node, b: enter(node.lock(b.name + b"/lock", ttl=DEADLINE_S))),
    "Node.publish": ("write bucket", lambda node, b: node.publish(b.name + b"/news", b"1")),
    "Node.subscribe": ("read bucket", lambda node, b: enter(node.subscribe(patterns=b.name + b"/*"))),
    "Node.queue": ("write bucket", lambda node, b: put_and_take(node, b.name + b"/jobs")),
    "Node.queues": ("read", lambda node, b: node.queues()),
    "Node.rate_limit": ("write bucket", lambda node, b: node.rate_limit(b.name + b"/rate", 1)),
    "Node.semaphore": ("write bucket", lambda node, b: enter(node.semaphore(b.name + b"/permit", 9, ttl=DEADLINE_S))),
    "Node.transact": ("write bucket", lambda node, b: node.transact(write_in, b.name)),
    "Node.transaction": ("write bucket", lambda node, b: commit(node, b.name)),
    "Bucket.as_dict": ("read bucket", lambda node, b: b.as_dict("dict").get("field")),
    "Bucket.as_deque": ("write bucket", lambda node, b: b.as_deque("deque").append(b"1")),
    "Bucket.as_ranking": ("read bucket", lambda node, b: b.as_ranking("ranking").count()),
    "Bucket.as_set": ("write bucket", lambda node, b: b.as_set("set").add(b"1")),
    "Bucket.count": ("read bucket", lambda node, b: b.count()),
    "Bucket.get": ("read bucket", lambda node, b: b.get("k")),
    "Bucket.get_entry": ("read bucket", lambda node, b: b.get_entry("k")),
    "Bucket.get_many": ("read bucket", lambda node, b: b.get_many(["k"])),
    "Bucket.items": ("read bucket", lambda node, b: anext(b.items(), None)),
    "Bucket.keys": ("read bucket", lambda node, b: anext(b.keys(), None)),
    "Bucket.values": ("read bucket", lambda node, b: anext(b.values(), None)),
    "Bucket.mirror": ("read bucket", lambda node, b: enter(b.mirror())),
    "Bucket.scan": ("read bucket", lambda node, b: b.scan()),
    "Bucket.ttl": ("read bucket", lambda node, b: b.ttl("k")),
    "Bucket.usage": ("read bucket", lambda node, b: b.usage()),
    "Bucket.watch": ("read bucket", lambda node, b: enter(b.watch())),
    "Bucket.clear": ("write bucket", lambda node, b: b.clear()),
    "Bucket.within": ("write bucket", lambda node, b: node.transact(lambda it: b.within(it).set("k", b"1"))),
    "Bucket.memoize": ("write bucket", lambda node, b: b.memoize(ttl=1)(compute)()),
    "Bucket.compare_and_delete": ("write bucket", lambda node, b: b.compare_and_delete("k", expected_revision=1)),
    "Bucket.compare_and_set": ("write bucket", lambda node, b: b.compare_and_set("k", b"1", expected_revision=1)),
    "Bucket.delete": ("write bucket", lambda node, b: b.delete("k")),
    "Bucket.expire": ("write bucket", lambda node, b: b.expire("k", 9)),
    "Bucket.increment": ("write bucket", lambda node, b: b.increment("k")),
    "Bucket.persist": ("write bucket", lambda node, b: b.persist("k")),
    "Bucket.set": ("write bucket", lambda node, b: b.set("k", b"1")),
    "Bucket.set_many": ("write bucket", lambda node, b: b.set_many({"k": b"1", "l": b"2"})),
    "Bucket.set_size_limit": ("write bucket", lambda node, b: b.set_size_limit(1 << 20)),
    "Bucket.create_index": ("write bucket", lambda node, b: node.bucket(b.name, type=Row).create_index(BY_CODE)),
    "Bucket.find": ("read bucket", lambda node, b: node.bucket(b.name, type=Row).find(BY_CODE)),
    "Bucket.indexes": ("read bucket", lambda node, b: b.indexes()),
    # For an index that does not exist, this only reads.
    "Bucket.drop_index": ("read bucket", lambda node, b: node.bucket(b.name, type=Row).drop_index(ABSENT)),
}
"""For each public method that sends a request: what it needs, and a call that takes a node and a bucket."""

NO_REQUEST = {"Node.address", "Node.bucket", "Node.name", "Node.tries", "Bucket.name"}


def test_every_method_is_listed() -> None:
    """If this fails, add the new method to ``CALLS``. Remote clients have no ``_local`` methods."""
    public = {f"{kind.__name__}.{name}" for kind in (huton.Node, Bucket) for name in dir(kind) if name[0] != "_"}

    assert {name for name in public if not name.endswith("_local")} == CALLS.keys() | NO_REQUEST


async def try_every_call(servers: Servers, user: str, bucket: str) -> None:
    async with connect(servers, user) as node:
        for name, (needs, call) in CALLS.items():
            was_denied = False
            with suppress(AdminRequestRefused, CommandFailed, InvalidRequest, ConfigError):
                try:
                    if inspect.isawaitable(result := call(node, node.bucket(bucket))):
                        await result
                except PermissionDenied:
                    was_denied = True

            assert was_denied != is_allowed(needs, user, bucket), (name, user, bucket)


@pytest.mark.slow
async def test_every_client_call(tmp_path: Path) -> None:
    """A call raises ``PermissionDenied`` exactly if the credential lacks the role or the bucket."""
    async with open_secured(tmp_path) as servers:
        for user, bucket in cases():
            await servers.node.bucket(bucket).clear()
            await servers.node.bucket(bucket).set_size_limit(None)
            # Some calls block, so the client needs its own thread.
            await trio.to_thread.run_sync(trio.run, try_every_call, servers, user, bucket)
