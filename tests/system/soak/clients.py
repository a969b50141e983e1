"""Soak test clients that send a mix of requests, one at a time, and record the results."""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from huton.sim.consistency.history import Operation, OperationKind
from tests.system.soak.cluster import Cluster, Member
from tests.system.soak.connections import ClientConnection, HttpConnection, RedisConnection, Refused, UnknownOutcome
from tests.system.soak.histories import Increment
from tests.system.soak.keys import Key, KeyPool, Kind, NoKey
from tests.system.soak.report import Report

__all__ = ["Client", "HttpClient", "RedisClient", "deflate", "inflate"]

RETRY_DELAY_S: Final = 0.05
"""Delay after a failed request, in seconds."""

LARGE_VALUE_BYTES: Final = 256 << 10
"""Bytes of a large value."""

LARGE_EVERY: Final = 50
"""One in this many long-lived values is large."""

TTLS_S: Final = (1, 2, 5)
"""The TTLs of expiring keys, in seconds."""

EXPIRY_GRACE_NS: Final = 60_000_000_000
"""How long a key may outlive its TTL, because cluster time stops while there is no leader."""


def inflate(token: bytes) -> bytes:
    """Return the large value that *token* represents in a history."""
    return (token + b"*") * (LARGE_VALUE_BYTES // (len(token) + 1))


def deflate(value: bytes | None) -> bytes | None:
    """Return the token of an intact large *value*, or any other value unchanged."""
    token = None if value is None else value.partition(b"*")[0]
    return token if token is not None and value == inflate(token) else value


def operation(
    client: str,
    key: Key,
    kind: OperationKind,
    call: int,
    returned: int | None = None,
    output: bytes | bool | None = None,
    *,
    value: bytes | None = None,
    expected: bytes | None = None,
) -> Operation:
    """Return a history entry for *client*'s operation on *key*. Without *returned*, its outcome is unknown."""
    return Operation(
        client=client,
        kind=kind,
        key=key.name,
        value=value,
        expected=expected,
        call=call,
        returned=returned,
        output=output,
    )


class Client(threading.Thread):
    """A client thread that uses one member while it is available, and otherwise another.

    Args:
        number: selects the member and, together with *seed*, the requests.
        interval_s: the mean time between requests.

    Attributes:
        at: the name of the current member.
        answered: the number of successful requests.
        refused, unknown: the numbers of refused requests and of requests with an unknown outcome.
    """

    connection: ClientConnection

    def __init__(
        self, number: int, cluster: Cluster, key_pool: KeyPool, report: Report, *, seed: int, interval_s: float
    ) -> None:
        super().__init__(name=f"{type(self).__name__.removesuffix('Client').lower()}-{number}", daemon=True)
        self.at = ""
        self.answered = self.refused = self.unknown = 0
        self.stop = threading.Event()
        self._number = number
        self._cluster = cluster
        self._key_pool = key_pool
        self._report = report
        self._interval_s = interval_s
        self._rng = random.Random(f"{seed}/{number}")
        self._sequence = itertools.count(1)
        self._connected = False

    def connect(self, member: Member) -> ClientConnection:
        raise NotImplementedError

    def actions(self) -> dict[Callable[[], None], float]:
        """Return this client's actions with their relative frequencies."""
        return {
            self.write: 25,
            self.read: 25,
            self.swap: 10,
            self.delete: 4,
            self.count: 8,
            self.write_long_lived: 8,
            self.read_long_lived: 5,
            self.write_expiring: 3,
            self.check_expired: 9,
            self.scan: 0.4,
        }

    def run(self) -> None:
        actions = self.actions()
        due = time.monotonic()
        pause_s = 0.0
        while not self.stop.wait(pause_s):
            pause_s = RETRY_DELAY_S
            try:
                self._connect_to(self._cluster.member_for_client(self._number))
                if not self.close_history():
                    [action] = self._rng.choices([*actions], [*actions.values()])
                    action()
            except NoKey:
                pass
            except Refused:
                self.refused += 1
            except UnknownOutcome:
                self.unknown += 1
                self._disconnect()
            except Exception as error:
                self._report.add_finding("answer", f"{self._label}: {type(error).__name__}: {error}")
                self._disconnect()
            else:
                self.answered += 1
                # After a stall, catch up on at most 1 second of requests.
                due = max(due + self._rng.uniform(0, 2 * self._interval_s), time.monotonic() - 1)
                pause_s = max(0.0, due - time.monotonic())
        self._disconnect()

    def _connect_to(self, member: Member) -> None:
        if not self._connected or member.name != self.at:
            self._disconnect()
            self.at, self.connection, self._connected = member.name, self.connect(member), True

    def _disconnect(self) -> None:
        if self._connected:
            self.connection.close()
            self._connected = False

    # ------------------------------------------------------------------ recording

    @contextmanager
    def use(self, kind: Kind) -> Iterator[Key]:
        """Acquire a random key of this *kind* for the block."""
        key = self._key_pool.acquire(kind, self._rng)
        try:
            yield key
        finally:
            self._key_pool.release(key)

    @property
    def _label(self) -> str:
        return f"{self.name} at {self.at}"

    def token(self) -> bytes:
        """Return a unique value."""
        return f"{self.name}/{next(self._sequence)}".encode()

    def record(
        self,
        key: Key,
        kind: OperationKind,
        request: Callable[[], Any],
        *,
        value: bytes | None = None,
        expected: bytes | None = None,
    ) -> Any:
        """Call *request*, add the operation to the history of *key*, and return its result."""
        call = self._report.now_ns()
        try:
            output = request()
        except UnknownOutcome:
            key.operations.append(operation(self._label, key, kind, call, value=value, expected=expected))
            raise
        returned = self._report.now_ns()
        key.operations.append(operation(self._label, key, kind, call, returned, output, value=value, expected=expected))
        return output

    def get(self, key: Key) -> bytes | None:
        """Read *key*."""
        found: bytes | None = self.record(key, "get", lambda: deflate(self.connection.get(key.name)))
        return found

    # ------------------------------------------------------------------ actions

    def write(self) -> None:
        with self.use("register") as key:
            token = self.token()
            self.record(key, "set", lambda: self.connection.set(key.name, token), value=token)

    def read(self) -> None:
        with self.use("register") as key:
            self.get(key)

    def delete(self) -> None:
        with self.use("register") as key:
            self.record(key, "delete", lambda: self.connection.delete(key.name))

    def swap(self) -> None:
        """Write a register conditionally."""
        raise NotImplementedError

    def count(self) -> None:
        """Read a counter."""
        with self.use("counter") as key:
            self.get(key)

    def scan(self) -> None:
        """Read many keys at once, and record a read for each."""
        raise NotImplementedError

    def write_long_lived(self) -> None:
        """Write a long-lived key."""
        token = self.token()
        value = inflate(token) if self._key_pool.next_kept() % LARGE_EVERY == 0 else token
        self._create(Key("kept", b"kept/" + token), token, lambda key: self.connection.set(key.name, value))

    def read_long_lived(self) -> None:
        with self.use("kept") as key:
            self.get(key)

    def write_expiring(self) -> None:
        """Write a key with a TTL. The history models expiry as a delete that may happen at any time after the TTL."""
        token, ttl_s = self.token(), self._rng.choice(TTLS_S)
        key = Key("brief", b"brief/" + token, expires=self._report.now_ns() + ttl_s * 1_000_000_000)
        key.operations.append(operation("expiry", key, "delete", key.expires))
        self._create(key, token, lambda key: self.connection.set(key.name, token, ttl_s))

    def _create(self, key: Key, token: bytes, write: Callable[[Key], None]) -> None:
        try:
            self.record(key, "set", lambda: write(key), value=token)
        except UnknownOutcome:
            self._key_pool.add(key)
            raise
        self._key_pool.add(key)

    def check_expired(self) -> None:
        with self.use("brief") as key:
            call = self._report.now_ns()
            if self.get(key) is None:
                self._key_pool.retire(key)
            elif call > key.expires + EXPIRY_GRACE_NS:
                self._report.add_finding(
                    "expiry", f"{key.name!r} still exists {EXPIRY_GRACE_NS // 10**9} s after its TTL"
                )
                self._key_pool.retire(key)

    def close_history(self) -> bool:
        """Do the final read of a retired key before its history is checked. Return whether such a key was waiting."""
        key = self._key_pool.acquire_due()
        if key is None:
            return False
        try:
            if self.get(key) is not None and key.kind == "kept":
                self.record(key, "delete", lambda: self.connection.delete(key.name))
            else:
                self._key_pool.check_history(key)
                return True
        except BaseException:
            self._key_pool.release(key)
            raise
        self._key_pool.release(key)
        return True


class RedisClient(Client):
    """A soak test client that uses the Redis protocol."""

    connection: RedisConnection

    def connect(self, member: Member) -> RedisConnection:
        return RedisConnection(member.resp)

    def swap(self) -> None:
        """Write a register if it is absent."""
        with self.use("register") as key:
            token = self.token()
            self.record(key, "cas", lambda: self.connection.create(key.name, token), value=token)

    def count(self) -> None:
        """Add one to a counter."""
        with self.use("counter") as key:
            call = self._report.now_ns()
            try:
                total = self.connection.increment(key.name)
            except UnknownOutcome:
                key.increments.append(Increment(self._label, call, None, None))
                raise
            key.increments.append(Increment(self._label, call, self._report.now_ns(), total))

    def scan(self) -> None:
        """Scan all long-lived keys. A key that exists throughout the scan must be returned exactly once."""
        keys = self._key_pool.acquire_all("kept")
        try:
            call = self._report.now_ns()
            found = Counter(self.connection.names(b"kept/"))
            returned = self._report.now_ns()
            for key in keys:
                if key.name not in found:
                    key.operations.append(operation(self._label, key, "get", call, returned, None))
            twice = [name for name, count in found.items() if count > 1]
            if twice:
                self._report.add_finding(
                    "answer", f"{self._label}: SCAN returned {len(twice)} keys twice, such as {twice[0]!r}"
                )
        finally:
            self._key_pool.release(*keys)


class HttpClient(Client):
    """A soak test client that uses HTTP."""

    connection: HttpConnection

    def connect(self, member: Member) -> HttpConnection:
        return HttpConnection(member.http)

    def swap(self) -> None:
        """Read a register, then write it unless it has changed since."""
        with self.use("register") as key:
            tag = ""

            def read_tagged() -> bytes | None:
                nonlocal tag
                value, tag = self.connection.get_tagged(key.name)
                return value

            found, token = self.record(key, "get", read_tagged), self.token()
            self.record(key, "cas", lambda: self.connection.swap(key.name, tag, token), value=token, expected=found)

    def scan(self) -> None:
        """Read all registers from one snapshot."""
        keys = self._key_pool.acquire_all("register")
        try:
            call = self._report.now_ns()
            found = self.connection.page(b"register/")
            returned = self._report.now_ns()
            for key in keys:
                key.operations.append(operation(self._label, key, "get", call, returned, found.get(key.name)))
        finally:
            self._key_pool.release(*keys)
