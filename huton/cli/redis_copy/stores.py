"""The two ends of a copy: a Redis database through redis-py, and a bucket through the HTTP API."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final
from urllib.parse import parse_qs, urlsplit

from huton._util.system.terminal import encode_argument
from huton._util.text import quote_bytes
from huton.cli.client.http_client import CollectionPair, NodeClient, Unreachable, decode_bytes_field
from huton.cli.redis_copy.values import TYPES, Command, KeyInfo, Refused, Store, checked, to_dict
from huton.errors import CommandFailed, ConfigError, InvalidRequest, OutcomeUnknown, PermissionDenied, RequestError

URL_OPTIONS: Final = ("db", "username", "password", "socket_timeout", "socket_connect_timeout")
TLS_OPTIONS: Final = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile", "ssl_cert_reqs", "ssl_check_hostname")

CONNECT_TIMEOUT_S: Final = 10.0
REPLY_TIMEOUT_S: Final = 60.0

SAMPLES: Final = b"100"
"""The number of elements or nodes from which Redis estimates the size of a collection."""
ASSUMED_ELEMENT_BYTES: Final = 4_096
"""The assumed size of an element if the server refuses MEMORY USAGE."""

NAMES_MAX: Final = 16
"""The maximum number of other databases or buckets that a warning names."""


class RedisStore(Store):
    """One database of a Redis server. Call ``connect`` first, and ``close`` at the end.

    Attributes:
        database: the database's number.
        info: the fields of INFO; empty if the user may not run that command.

    Raises:
        ConfigError: the URL is invalid, or redis-py is missing.
    """

    has_hyperloglog = True

    def __init__(self, url: str, password: str | None = None) -> None:
        try:
            import redis
        except ImportError:
            raise ConfigError("copying from or to Redis needs redis-py: pip install 'huton[redis]'") from None
        self._redis: Any = redis
        options = self._parse_url(url)
        if password is not None:
            options["password"] = password
        self._password = options.get("password")
        self.database = str(options.get("db", 0))
        parts = urlsplit(url)
        self.name = f"database {self.database} of {options.get('path') or parts.netloc.rpartition('@')[2]}"
        self.info: dict[str, str] = {}
        defaults = {"protocol": 2, "socket_timeout": REPLY_TIMEOUT_S, "socket_connect_timeout": CONNECT_TIMEOUT_S}
        if parts.scheme == "rediss":  # Before version 6, redis-py accepts a certificate for any host.
            defaults["ssl_check_hostname"] = options.get("ssl_cert_reqs") != "none"
        # Unlike a client, a connection neither converts replies nor repeats a write after a timeout.
        connection_class = options.pop("connection_class", redis.Connection)
        try:
            self._connection = connection_class(**defaults | options)
        except redis.RedisError as error:
            raise ConfigError(f"invalid Redis URL: {self._describe(error)}") from None

    def _parse_url(self, url: str) -> dict[str, Any]:
        """Parse *url* strictly: redis-py would use localhost or database 0 in place of a part that it cannot read."""
        try:
            parts = urlsplit(url)
            options: dict[str, Any] = self._redis.connection.parse_url(url)
            has_address = parts.hostname and parts.port != 0 and re.fullmatch(r"/?[0-9]{0,9}/?", parts.path)
            if "#" in url or "@" in parts.query or not (parts.path if parts.scheme == "unix" else has_address):
                raise ValueError
        except ValueError:
            # The message quotes nothing, because any part of a malformed URL may be the password.
            raise ConfigError(
                "expected a URL such as redis://user:password@host:6379/0, rediss://host or unix:///path?db=0; "
                "percent-encode special characters in a password, or pass --redis-password-file"
            ) from None
        known = URL_OPTIONS + (TLS_OPTIONS if parts.scheme == "rediss" else ())
        if not parse_qs(parts.query, keep_blank_values=True).keys() <= set(known):
            raise ConfigError(f"the Redis URL has an unknown option: expected {', '.join(known)}")
        return options

    def connect(self, *, for_writing: bool) -> None:
        """Check that the server and the user suit a copy."""
        hello, info, scan, field_ttl = self.read(
            [(b"HELLO", b"2"), (b"INFO",), (b"SCAN", b"0", b"COUNT", b"1"), (b"HPTTL", b"?", b"FIELDS", b"1", b"?")]
        )
        if isinstance(info, bytes):
            self.info = dict(re.findall(r"(?m)^(\w+):(.*?)\r?$", info.decode(errors="replace")))
        mode = to_dict(hello).get(b"mode", b"").decode() if isinstance(hello, list) else self.info.get("redis_mode")
        if mode == "cluster":
            raise ConfigError(
                f"{self.name} is part of a Redis Cluster, which is not supported: use a standalone server"
            )
        if mode == "sentinel":
            raise ConfigError(f"{self.name} is on a Sentinel, which holds no data: pass the address of its master")
        if isinstance(scan, Refused):
            raise PermissionDenied(f"cannot list the keys in {self.name}: {scan}")
        # Redis checks that a command exists before it checks the user's permissions and the key's type.
        self.has_field_ttls = isinstance(field_ttl, list) or bool(re.search("permission|WRONGTYPE", str(field_ttl)))
        if self.info.get("maxmemory_policy", "noeviction") != "noeviction":
            self.size_limit = int(self.info.get("maxmemory", 0)) or None
        if for_writing:
            self.write([])  # Redis would run the commands after a refused MULTI one by one.

    def close(self) -> None:
        self._connection.disconnect()

    def count(self) -> int:
        (count,) = self.read([(b"DBSIZE",)])
        return count if isinstance(count, int) else 0

    def source_warnings(self) -> Iterator[str]:
        if not self.info:
            yield "the server refuses INFO, so it is unknown whether other databases hold keys"
        if self.info.get("master_link_status") == "down":
            yield "the server is a replica that is not connected to its master, so its data may be stale or missing"
        matches = (re.match(r"db([0-9]+):keys=([0-9]+)", f"{name}:{text}") for name, text in self.info.items())
        counts = ((match[1], int(match[2])) for match in matches if match and match[1] != self.database)
        yield from _warn_of_others("databases", counts)

    def scan(self, prefix: bytes) -> Iterator[KeyInfo]:
        for keys in self.scan_names(prefix):
            infos = [
                KeyInfo(key, "", error=str(type)) if isinstance(type, Refused) else KeyInfo(key, type.decode())
                for key, type in zip(keys, self.read([(b"TYPE", key) for key in keys]), strict=True)
            ]
            known = [info for info in infos if info.type in TYPES]
            lengths = self.read([(TYPES[info.type].length, info.key) for info in known])
            collections = [info.key for info in known if info.type != "string"]
            sizes = iter(self.read([(b"MEMORY", b"USAGE", key, b"SAMPLES", SAMPLES) for key in collections]))
            for info, length in zip(known, lengths, strict=True):
                size = length if info.type == "string" else next(sizes)
                if isinstance(length, Refused):
                    info.error = str(length)
                else:
                    info.length = 1 if info.type == "string" else length
                    info.size = size if isinstance(size, int) else length * ASSUMED_ELEMENT_BYTES
            yield from infos

    def read(self, commands: Sequence[Command]) -> list[Any]:
        return self._exchange(commands, Unreachable) if commands else []

    def write(self, commands: Sequence[Command]) -> list[Any]:
        replies = self._exchange([(b"MULTI",), *commands, (b"EXEC",)], OutcomeUnknown)
        for reply in replies:
            if isinstance(reply, Refused):  # Such as a full server or a replica, which would refuse all other keys too.
                raise RequestError(f"cannot write to {self.name}: {reply}")
        return [checked(Refused(str(reply)) if isinstance(reply, Exception) else reply) for reply in replies[-1]]

    def _exchange(self, commands: Sequence[Command], lost: type[Exception]) -> list[Any]:
        """Send *commands* as a pipeline, and return the replies. Raise *lost* if the connection fails."""
        errors, connection = self._redis.exceptions, self._connection
        replies: list[Any] = []
        try:
            self._reconnect_if_closed()
            connection.send_packed_command([_pack(commands)])
            for _ in commands:
                try:
                    replies.append(connection.read_response())
                except errors.ResponseError as error:
                    replies.append(Refused(self._describe(error)))
        except errors.AuthenticationError as error:
            reason = self._describe(error)
            reason = "it needs a password" if self._password is None else reason
            raise PermissionDenied(f"cannot log in to {self.name}: {reason}") from None
        except errors.InvalidResponse:
            raise Unreachable(f"cannot use {self.name}: the server does not speak the Redis protocol") from None
        except (errors.ResponseError, ValueError, OverflowError) as error:  # From SELECT, or a socket option.
            raise ConfigError(f"cannot use {self.name}: {self._describe(error)}") from None
        except (errors.RedisError, OSError) as error:
            raise lost(f"cannot reach {self.name}: {self._describe(error)}") from None
        except KeyboardInterrupt:
            connection.disconnect()  # The next request must not get these replies.
            raise
        return replies

    def _reconnect_if_closed(self) -> None:
        """Connect again if the server's idle timeout has passed while the other store was busy."""
        self._connection.connect()
        try:
            self._connection.can_read()
        except self._redis.ConnectionError:
            self._connection.disconnect()
            self._connection.connect()

    def _describe(self, error: Exception) -> str:
        # A server quotes the arguments of a command that it does not know, even if that command is AUTH.
        return str(error).partition(", with args beginning with")[0]


class BucketStore(Store):
    """One bucket of a huton cluster."""

    def __init__(self, client: NodeClient, bucket: str) -> None:
        self._client, self._bucket = client, bucket
        self.name = f"bucket {quote_bytes(encode_argument(bucket))}"
        self.size_limit = client.usage(bucket)["size_limit"]
        limits = client.run_commands(bucket, [])
        self.key_lengths, self.value_bytes_max = range(1, limits["key_bytes_max"] + 1), limits["value_bytes_max"]

    def count(self) -> int:
        return int(self._client.usage(self._bucket)["keys"])

    def source_warnings(self) -> Iterator[str]:
        counts = ((decode_bytes_field(bucket, "name"), bucket["keys"]) for bucket in self._client.buckets())
        own = encode_argument(self._bucket)
        return _warn_of_others("buckets", ((quote_bytes(name), count) for name, count in counts if name != own))

    def scan(self, prefix: bytes) -> Iterator[KeyInfo]:
        for pair in self._client.scan(self._bucket, prefix):
            if isinstance(pair, CollectionPair):
                yield KeyInfo(pair.key, pair.type, pair.length, pair.size)
            else:
                yield KeyInfo(pair.key, "string", size=len(pair.value))

    def read(self, commands: Sequence[Command]) -> list[Any]:
        try:
            replies = self._client.run_commands(self._bucket, commands)["replies"] if commands else []
        except OutcomeUnknown as error:
            raise Unreachable(str(error)) from error
        except (InvalidRequest, CommandFailed) as error:
            # One command that exceeds a limit fails the whole request.
            half = len(commands) // 2
            return self.read(commands[:half]) + self.read(commands[half:]) if half else [Refused(str(error))]
        return [Refused(reply["message"]) if isinstance(reply, dict) else reply for reply in replies]

    def write(self, commands: Sequence[Command]) -> list[Any]:
        self._client.check_writable()
        try:
            return list(self._client.run_commands(self._bucket, commands)["replies"])
        except (InvalidRequest, CommandFailed) as error:
            raise Refused(str(error)) from error


def _pack(commands: Sequence[Command]) -> bytes:
    """Encode *commands*. redis-py's encoder is slower, because it accepts more types than bytes."""
    parts = []
    for words in commands:
        parts.append(b"*%d\r\n" % len(words))
        for word in words:
            parts.append(b"$%d\r\n%b\r\n" % (len(word), word))
    return b"".join(parts)


def _warn_of_others(kind: str, counts: Iterable[tuple[str, int]]) -> Iterator[str]:
    others = (f"{name} ({count:,})" for name, count in counts if count)
    if names := ", ".join(islice(others, NAMES_MAX)):
        yield f"keys in other {kind} are not copied: {names}{', ...' if any(others) else ''}"
