"""A simulated Redis client that checks the guarantees of WATCH and of django-redis' ``incr`` script.

The client runs test rounds. Each round uses new keys and new connections.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.kv.commands import MARKS_SINCE
from huton.sim.options import MS, SECOND
from huton.sim.tcp.addresses import redis_address
from huton.sim.violation import Violation
from huton.sim.workloads.remote.redis_client import (
    OK,
    OUTCOME_UNKNOWN,
    REJECTION_ERRORS,
    RespReply,
    RespReplyParser,
    encode_command,
)

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember
    from huton.sim.tcp.streams import SimSocket, SimTcp


BUCKET: Final = b"guarantees"

INCR_SCRIPT: Final = b"4d15273b16b10c15e1d9202cbe93c959ab7d250b"

TIMEOUT_NS: Final = 5 * SECOND
"""Maximum lifetime of a connection."""

INCREMENTERS_MAX: Final = 3

ABORTED: Final = RespReply(b"*", b"-1")

HISTORY_BYTES_MIN: Final = 1 << 20
"""Minimum size of a member's history of recent changes, in bytes, for checking that EXEC never aborts needlessly.

With a smaller history, the member may be unable to tell whether a watched key has changed. It then aborts EXEC even if
there is no conflict.
"""


class _Connection:
    """One Redis connection. Once the connection is closed, its methods raise ``ConnectionError``.

    That error ends the current test round.
    """

    def __init__(self, world: BaseWorld, streams: SimTcp, client: str, member: str) -> None:
        self._streams = streams
        self._socket: SimSocket | None = None
        self._closed = False
        self._parser = RespReplyParser()
        self._replies: list[RespReply] = []
        self._resume: Callable[[None], None] | None = None
        streams.connect(client, redis_address(member), self._on_connected, lambda _: self.close())
        world.call_later(TIMEOUT_NS, self.close)

    def close(self) -> None:
        self._closed = True
        if self._socket is not None:
            self._streams.close(self._socket)
        self._wake()

    async def send(self, *commands: tuple[bytes, ...]) -> list[RespReply]:
        """Send *commands* and return one reply for each. For an array reply, return only the header."""
        await self._wait_until(lambda: self._socket is not None and not self._closed)
        assert self._socket is not None
        self._streams.write(self._socket, b"".join(map(encode_command, ((b"SELECT", BUCKET), *commands))))
        return [await self.reply() for _ in range(1 + len(commands))][1:]

    async def reply(self) -> RespReply:
        await self._wait_until(lambda: bool(self._replies))
        return self._replies.pop(0)

    async def _wait_until(self, ready: Callable[[], bool]) -> None:
        while not ready():
            if self._closed:
                raise ConnectionError
            await CallbackFuture[None](self._wait)

    def _wait(self, resume: Callable[[None], None]) -> None:
        self._resume = resume

    def _on_connected(self, sock: SimSocket) -> None:
        self._socket = sock
        sock.on_data, sock.on_closed = self._on_data, lambda _: self.close()
        if self._closed:
            self._streams.close(sock)
        self._wake()

    def _on_data(self, data: bytes) -> None:
        self._replies += self._parser.feed(data)
        self._wake()

    def _wake(self) -> None:
        resume, self._resume = self._resume, None
        if resume is not None:
            resume(None)


class RedisGuaranteesClient:
    """A Redis client that tests WATCH and django-redis' ``incr`` script over and over until the run ends.

    The two tests run concurrently.

    Attributes:
        open: the number of connections in use.
    """

    name = "g1"

    def __init__(self, world: BaseWorld, streams: SimTcp) -> None:
        self.open = 0
        self._world = world
        self._streams = streams
        # Long enough for the other connection's write to land before, during or after EXEC.
        self._race_ns = MS + 4 * (world.options.network.delay_ns + world.options.disk.sync_ns)
        self._rounds = 0
        start_coroutine(self._repeat("watch", None), lambda _: None)
        # With one loop per member, an increment is usually in flight when a member is partitioned.
        for name in world.options.names[:INCREMENTERS_MAX]:
            start_coroutine(self._repeat("increment", name), lambda _: None)

    async def _repeat(self, role: str, member_name: str | None) -> None:
        world = self._world
        while True:
            number = self._rounds = self._rounds + 1
            await self._sleep(200 * MS, "guarantees pause", role, number)
            if world.now >= world.ends_at:
                return
            await self._run(role, number, member_name)

    async def _run(self, role: str, number: int, member_name: str | None = None) -> None:
        """Run one test round on a new connection. *role* selects the test: "watch", "interfere" or "increment".

        Connect to the member *member_name* if it is serving clients. Otherwise connect to a random serving member.
        """
        world = self._world
        serving = world.serving_members()
        if member_name is None or member_name not in serving:
            member_name = world.rng.choice(serving, "guarantees", role, number)
        member = world.members[member_name]
        connection = _Connection(world, self._streams, self.name, member.name)
        self.open += 1
        with suppress(ConnectionError):
            if role == "watch":
                await self._watch(connection, member, number)
            elif role == "interfere":
                await self._interfere(connection, number)
            else:
                await self._increment(connection, number)
        connection.close()
        self.open -= 1

    async def _sleep(self, longest_ns: int, *draw: str | int) -> None:
        world = self._world
        delay_ns = world.rng.between(1, longest_ns, *draw)
        await CallbackFuture[None](lambda resume: world.call_later(delay_ns, lambda: resume(None)))

    async def _watch(self, connection: _Connection, member: SimMember, number: int) -> None:
        """WATCH an absent key, and run a transaction while a second connection races to write that key.

        Check that EXEC aborts if and only if the second connection (see ``_interfere``) wrote the key first.
        """
        replica = member.replica
        restored = 0 if replica is None else replica.history.restore_count
        if await connection.send((b"WATCH", b"flag-%d" % number)) != [OK] or replica is None:
            return
        has_marks = replica.revisions.version >= MARKS_SINCE
        start_coroutine(self._run("interfere", number), lambda _: None)
        await self._sleep(self._race_ns, "before exec", number)
        *_, reply = await connection.send((b"MULTI",), (b"GET", b"witness-%d" % number), (b"EXEC",))
        if reply == ABORTED:
            kept_history = (
                replica.history.restore_count == restored and self._world.options.recent_bytes_max >= HISTORY_BYTES_MIN
            )
            if _writes_other_key(number) and kept_history and member.replica is replica:
                raise Violation("replies", f"EXEC was aborted in round {number}, although only other keys were written")
        elif reply.kind == b"*":
            if (await connection.reply()).text is not None and has_marks and not _writes_other_key(number):
                raise Violation("replies", f"EXEC succeeded in round {number}, although the watched key was written")
        elif (reply.text or b"").split()[0] not in (*REJECTION_ERRORS, OUTCOME_UNKNOWN, b"EXECABORT"):
            raise Violation("replies", f"EXEC got {reply} in round {number}")

    async def _interfere(self, connection: _Connection, number: int) -> None:
        """Create and delete a key in one transaction, while another connection is watching the key.

        This transaction races with the other connection's EXEC; see ``_watch``.

        The transaction also writes a second key, as proof that it ran.
        """
        flag = b"flag-%d" % number + (b"-other" if _writes_other_key(number) else b"")
        await self._sleep(self._race_ns, "before interfering", number)
        await connection.send(
            (b"MULTI",), (b"SET", flag, b"1"), (b"SET", b"witness-%d" % number, b"1"), (b"DEL", flag), (b"EXEC",)
        )

    async def _increment(self, connection: _Connection, number: int) -> None:
        """Increment a new counter, and check that its value is then 1.

        If the server replies with a LOADING error, check instead that the counter was not created.
        """
        key = b"counter-%d" % number
        [reply] = await connection.send((b"EVALSHA", INCR_SCRIPT, b"1", key, b"1"))
        refused = reply.kind == b"-" and (reply.text or b"").startswith(b"LOADING ")
        if not refused and reply != RespReply(b":", b"1"):
            raise Violation("replies", f"the incr script got {reply} in round {number}")
        [found] = await connection.send((b"GET", key))
        if found.kind == b"$" and found.text != (None if refused else b"1"):
            raise Violation("replies", f"the incr script got {reply} in round {number}, but the counter is {found}")


def _writes_other_key(number: int) -> bool:
    """Return whether test round *number* writes an unwatched key instead of the watched key."""
    return number % 4 == 0
