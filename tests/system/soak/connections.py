"""Redis and HTTP connections to one member that never retry a request.

A request returns a result, raises ``Refused`` if it had no effect, or raises ``UnknownOutcome``.
"""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from typing import Any, Final, Protocol
from urllib.parse import quote

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from huton.config import Address

__all__ = ["ClientConnection", "HttpConnection", "RedisConnection", "Refused", "UnknownOutcome"]

TIMEOUT_S: Final = 10.0
"""Socket timeout. A running agent reports its own timeout after 4 seconds, so a silent one is paused or dead."""

BUCKET: Final = "0"


class Refused(Exception):
    """The request failed and had no effect."""


class UnknownOutcome(Exception):
    """The request may have taken effect, or may still do so."""


class ClientConnection(Protocol):
    """The interface of both connection types. Every request may raise ``Refused`` or ``UnknownOutcome``."""

    def get(self, key: bytes) -> bytes | None: ...

    def set(self, key: bytes, value: bytes, ttl_s: int | None = None) -> None: ...

    def delete(self, key: bytes) -> bool: ...

    def close(self) -> None: ...


class RedisConnection:
    """A redis-py client with retries disabled, because a retry could apply a write twice."""

    def __init__(self, address: Address) -> None:
        self._client = redis.Redis(
            address.host, address.port, socket_timeout=TIMEOUT_S, socket_connect_timeout=1, retry=Retry(NoBackoff(), 0)
        )

    def execute(self, *command: bytes | int) -> Any:
        """Send any command, and return its reply."""
        try:
            pool = self._client.connection_pool
            pool.release(pool.get_connection())
        except (redis.ConnectionError, redis.TimeoutError) as error:
            raise Refused from error  # The command was never sent.
        try:
            return self._client.execute_command(*command)
        except redis.BusyLoadingError as error:
            raise Refused from error
        except (redis.ConnectionError, redis.TimeoutError) as error:
            raise UnknownOutcome from error
        except redis.ResponseError as error:
            if str(error).startswith("OUTCOMEUNKNOWN"):
                raise UnknownOutcome from error
            if str(error).startswith(("NOLEADER", "OVERLOADED")):
                raise Refused from error
            raise

    def get(self, key: bytes) -> bytes | None:
        return self.execute(b"GET", key)

    def set(self, key: bytes, value: bytes, ttl_s: int | None = None) -> None:
        assert self.execute(b"SET", key, value, *(() if ttl_s is None else (b"EX", ttl_s)))

    def create(self, key: bytes, value: bytes) -> bool:
        """Set *key* if it is absent; return whether it was."""
        return bool(self.execute(b"SET", key, value, b"NX"))

    def delete(self, key: bytes) -> bool:
        return bool(self.execute(b"DEL", key))

    def increment(self, key: bytes) -> int:
        return int(self.execute(b"INCR", key))

    def get_all(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of *keys* from one snapshot."""
        return list(self.execute(b"MGET", *keys))

    def names(self, prefix: bytes) -> Iterator[bytes]:
        """Yield the keys that begin with *prefix*, page by page."""
        cursor = b"0"
        while True:
            cursor, page = self.execute(b"SCAN", cursor, b"MATCH", prefix + b"*", b"COUNT", 500)
            yield from page
            if int(cursor) == 0:
                return

    def close(self) -> None:
        self._client.close()


class HttpConnection:
    """A persistent HTTP connection."""

    def __init__(self, address: Address) -> None:
        self._connection = http.client.HTTPConnection(address.host, address.port, timeout=TIMEOUT_S)

    def _request(
        self, method: str, key: bytes, query: str = "", body: bytes | None = None, **headers: str
    ) -> tuple[int, str, bytes]:
        """Send a request, and return the response's status, ETag and body."""
        connection = self._connection
        try:
            if connection.sock is None:
                connection.connect()
        except OSError as error:
            raise Refused from error
        path = f"/v1/buckets/{BUCKET}/keys" + (f"/{quote(key, safe='')}" if key else "")
        try:
            connection.request(
                method, path + query, body, {name.replace("_", "-"): text for name, text in headers.items()}
            )
            response = connection.getresponse()
            response_body = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise UnknownOutcome from error
        if response.status == 503:
            raise Refused(response_body)
        if response.status == 504:
            raise UnknownOutcome(response_body)
        if response.status not in (200, 204, 404, 412):
            raise AssertionError(f"{method} {path}{query} got {response.status}: {response_body[:200]!r}")
        return response.status, response.headers.get("ETag", ""), response_body

    def get(self, key: bytes) -> bytes | None:
        return self.get_tagged(key)[0]

    def get_tagged(self, key: bytes) -> tuple[bytes | None, str]:
        """Return the value of *key* and its ETag, for use with ``swap``."""
        status, tag, body = self._request("GET", key)
        return (None, "") if status == 404 else (body, tag)

    def set(self, key: bytes, value: bytes, ttl_s: int | None = None) -> None:
        self._request("PUT", key, "" if ttl_s is None else f"?ttl={ttl_s}", value)

    def swap(self, key: bytes, tag: str, value: bytes) -> bool:
        """Set *key* if its ETag is still *tag* (empty for an absent key). Return whether it was set."""
        condition = {"If_Match": tag} if tag else {"If_None_Match": "*"}
        return self._request("PUT", key, "", value, **condition)[0] != 412

    def delete(self, key: bytes) -> bool:
        return self._request("DELETE", key)[0] != 404

    def page(self, prefix: bytes) -> dict[bytes, bytes]:
        """Return the first page of keys that begin with *prefix*, from one snapshot."""
        _, _, body = self._request("GET", b"", f"?prefix={quote(prefix, safe='')}")
        return {entry["key"].encode(): entry["value"].encode() for entry in json.loads(body)["entries"]}

    def close(self) -> None:
        self._connection.close()
