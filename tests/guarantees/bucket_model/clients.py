"""The routes to a bucket. Each has ``run(bucket, call)``, which may raise ``Unsupported``."""

from __future__ import annotations

import inspect
import itertools
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, suppress
from math import inf
from typing import Any
from unittest.mock import patch
from urllib.parse import quote

import anyio.lowlevel
import anyio.to_thread
import attrs
import httpx
import redis
from anyio.from_thread import BlockingPortal

import huton
from tests.guarantees.bucket_model.model import Call, Entry, normalize, round_ttl

NO_RESULT = object()
"""The result of a call that succeeded, on a route that does not report what the Python API returns."""

Body = Callable[[Any], Iterator[Callable[[], object]]]
"""Uses a transaction, and yields the blocking functions that must run in between."""


class Unsupported(Exception):
    """The route has no equivalent of a call."""


class Interrupted(Exception):
    """A call within a transaction was cancelled."""


@attrs.frozen
class ThreadClient:
    """A node of ``huton.sync``."""

    node: Any

    def call(self, function: Callable[[], Any]) -> Any:
        return function()

    def entering(self, make: Callable[[], Any]) -> AbstractContextManager[Any]:
        return make()

    def run(self, bucket: str, call: Call) -> Any:
        return normalize(call, self.call(lambda: call.on(self.node.bucket(bucket))))

    def run_within(self, transaction: Any, bucket: str, call: Call, *, cancels: bool) -> Any:
        """Run *call* through ``within``. If *cancels*, first cancel it at its first query, then at its second, etc."""
        joined = self.node.bucket(bucket).within(transaction)
        for number in itertools.count(1) if cancels else [0]:
            with suppress(Interrupted):
                return normalize(call, self.call_cancelled(transaction, number, lambda: call.on(joined)))
        raise AssertionError

    def call_cancelled(self, transaction: Any, number: int, function: Callable[[], Any]) -> Any:
        """Call *function*, and interrupt it while it waits for the query of *transaction* with this *number*."""
        ask, numbers = transaction._loop._ask, itertools.count(1)

        def interrupt(*args: Any) -> Any:
            result = ask(*args)
            if next(numbers) == number:
                raise Interrupted
            return result

        with patch.object(transaction._loop, "_ask", interrupt):
            return self.call(function)

    def transact(self, body: Body, *, retries: bool, **options: Any) -> None:
        def function(transaction):
            for pause in body(transaction):
                pause()

        if retries:
            self.node.transact(function, **options)
        else:
            with self.node.transaction(**options) as transaction:
                function(transaction)


@attrs.frozen
class AsyncClient(ThreadClient):
    """A node on trio or asyncio, whose event loop is behind *portal*."""

    portal: BlockingPortal

    def call(self, function: Callable[[], Any]) -> Any:
        return self.portal.call(_complete, function)

    def call_cancelled(self, transaction: Any, number: int, function: Callable[[], Any]) -> Any:
        awaited = getattr(transaction, "_inner", transaction)._awaited

        async def run():
            with (
                anyio.CancelScope() as scope,
                patch.object(awaited, "_query_at", Canceller(awaited._query_at, number, scope)),
            ):
                return await _complete(function)
            raise Interrupted

        return self.portal.call(run)

    def entering(self, make: Callable[[], Any]) -> AbstractContextManager[Any]:
        return self.portal.wrap_async_context_manager(self.portal.call(make))

    def transact(self, body: Body, *, retries: bool, **options: Any) -> None:
        async def function(transaction):
            for pause in body(transaction):
                await anyio.to_thread.run_sync(pause)

        async def once():
            async with self.node.transaction(**options) as transaction:
                await function(transaction)

        self.call(lambda: self.node.transact(function, **options) if retries else once())


async def _complete(function: Callable[[], Any]) -> Any:
    result = function()
    if isinstance(result, AsyncIterator):
        return [item async for item in result]
    return await result if inspect.isawaitable(result) else result


@attrs.define
class Canceller:
    """Wraps *query_at*, and cancels *scope* at the query with this *number*."""

    query_at: Callable[..., Any]
    number: int
    scope: anyio.CancelScope

    async def __call__(self, *args: Any) -> Any:
        self.number -= 1
        if self.number == 0:
            self.scope.cancel()
            await self.query_at(*args)
            await anyio.lowlevel.checkpoint()  # The node may have answered without waiting.
        return await self.query_at(*args)


@attrs.frozen
class LocalReads:
    """The methods of *client* whose names end in ``_local``."""

    client: ThreadClient

    def run(self, bucket: str, call: Call) -> Any:
        if not hasattr(huton.Bucket, f"{call.name}_local"):
            raise Unsupported
        return self.client.run(bucket, attrs.evolve(without_min_revision(call), name=f"{call.name}_local"))


@attrs.frozen
class ViewReads:
    """Opens a view for each read."""

    client: ThreadClient

    def run(self, bucket: str, call: Call) -> Any:
        with self.client.entering(self.client.node.view) as view:
            return self.client.call(lambda: normalize(call, without_min_revision(call).on(view.bucket(bucket))))


def without_min_revision(call: Call) -> Call:
    return attrs.evolve(call, options={name: value for name, value in call.options.items() if name != "min_revision"})


@attrs.frozen
class RedisClient:
    """Sends each command in the *form* "single", "pipeline", "multi" or "script"."""

    connection: redis.Connection
    form: str

    def run(self, bucket: str, call: Call) -> Any:
        self._exchange(("SELECT", bucket))
        send, options = self._send, without_min_revision(call).options
        match call.name, *call.args:
            case "set", key, value:
                words = {None: [], "keep": ["KEEPTTL"]}.get(options.get("ttl"), ["EX", options.get("ttl")])
                words += {None: [], "absent": ["NX"], "present": ["XX"]}[options.get("only_if")]
                if send("SET", key, value, *words) is None:
                    raise huton.CompareFailed("not set")
            case "set_many", items if not options:
                send("MSET", *(word for item in items.items() for word in item))
            case "ttl", key if key:
                return {-2: None, -1: inf}.get(seconds := send("TTL", key), round_ttl(seconds))
            case "keys", prefix if not options:
                return sorted(send("KEYS", prefix + b"*"))
            case ("clear",) if self.form != "script":
                send("FLUSHDB")
            case "as_dict.update", key, items:
                send("HSET", key, *(word for item in items.items() for word in item))
            case "as_ranking.update", key, scores:
                send("ZADD", key, *(word for item in scores.items() for word in item[::-1]))
            case "as_set.update" | "as_deque.extend", key, elements:
                send("SADD" if call.name == "as_set.update" else "RPUSH", key, *elements)
            case name, *args if name in REDIS_COMMANDS and not options and b"" not in args:
                return send(REDIS_COMMANDS[name], *args)
            case _:
                raise Unsupported
        return NO_RESULT

    def _send(self, *command: Any) -> Any:
        match self.form:
            case "single":
                (reply,) = self._exchange(command)
            case "pipeline":
                _, reply, _ = self._exchange(("PING",), command, ("PING",))
            case "multi":
                _, _, (reply,) = self._exchange(("MULTI",), command, ("EXEC",))
            case _:
                (reply,) = self._exchange(("EVAL", "return redis.call(unpack(ARGV))", 0, *command))
        if isinstance(reply, redis.ResponseError):
            raise next((error(text) for text, error in REDIS_ERRORS.items() if text in str(reply)), reply)
        return reply

    def _exchange(self, *commands: tuple[Any, ...]) -> list[Any]:
        self.connection.send_packed_command(self.connection.pack_commands(commands))
        replies = []
        for _ in commands:
            try:
                replies.append(self.connection.read_response())
            except redis.ResponseError as error:
                replies.append(error)
        return replies


REDIS_ERRORS = {"WRONGTYPE": huton.WrongType, "not an integer": huton.NotAnInteger}
REDIS_COMMANDS = {
    "get": "GET",
    "count": "DBSIZE",
    "delete": "DEL",
    "increment": "INCRBY",
    "expire": "EXPIRE",
    "persist": "PERSIST",
    "as_dict.get": "HGET",
    "as_dict.count": "HLEN",
    "as_set.contains": "SISMEMBER",
    "as_deque.count": "LLEN",
}


@attrs.frozen
class HttpClient:
    """The HTTP API."""

    http: httpx.Client

    def run(self, bucket: str, call: Call) -> Any:
        keys, options = f"/v1/buckets/{bucket}/keys", without_min_revision(call).options
        match call.name, *call.args:
            case "get", key if key:
                return (response := self._send("GET", f"{keys}/{quote(key)}")) and response.content
            case ("count",):
                return self._send("GET", f"/v1/buckets/{bucket}/usage").json()["keys"]
            case "scan", prefix:
                query = {"prefix": prefix, "collections": True, **options}
                query = {name: value.decode() if isinstance(value, bytes) else value for name, value in query.items()}
                return [_parse_entry(entry) for entry in self._send("GET", keys, params=query).json()["entries"]]
            case "delete", key:
                return self._send("DELETE", f"{keys}/{quote(key)}") is not None
            case "set", key, value if options.get("ttl") != "keep":
                headers = PRECONDITIONS[options.pop("only_if", None)]
                self._send("PUT", f"{keys}/{quote(key)}", content=value, headers=headers, params=options)
            case "set_many", items if not options:
                lines = [json.dumps({"key": key.decode(), "value": value.decode()}) for key, value in items.items()]
                self._send("PUT", keys, content="\n".join(lines))
            case "compare_and_set", key, value:
                line = {"key": key.decode(), "value": value.decode(), "mod_revision": options["expected_revision"]}
                self._send("PUT", "/v1/transaction", json={"bucket": bucket, **line})
            case _:
                raise Unsupported
        return NO_RESULT

    def _send(self, method: str, path: str, **request: Any) -> Any:
        response = self.http.request(method, path, **request)
        if response.is_error and (code := response.json()["error"]) != "not-found":
            raise HTTP_ERRORS.get(code, AssertionError)(response.text)
        return response if response.is_success else None

    def changes(self, bucket: str, since: int) -> Iterator[tuple[int, str, bytes, bytes | int | None]]:
        """Yield the revision, kind, key, and value or length of each change after *since*."""
        with self.http.stream("GET", f"/v1/buckets/{bucket}/watch", params={"since": since}) as response:
            for line in response.iter_lines():
                if line.startswith("data: "):
                    batch = json.loads(line.removeprefix("data: "))
                    for change in batch["changes"]:
                        yield batch["revision"], change["kind"], change.get("key", "").encode(), _parse_value(change)


HTTP_ERRORS = {"compare-failed": huton.CompareFailed, "wrong-type": huton.WrongType}
PRECONDITIONS = {None: {}, "absent": {"If-None-Match": "*"}, "present": {"If-Match": "*"}}


def _parse_value(fields: dict[str, Any]) -> Any:
    return fields.get("length") if fields.get("value") is None else fields["value"].encode()


def _parse_entry(fields: dict[str, Any]) -> Entry:
    key, type = fields["key"].encode(), fields.get("type", "string")
    return Entry(key, type, _parse_value(fields), round_ttl(fields["ttl"]), fields["mod_revision"])
