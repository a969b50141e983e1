"""Run the production Redis connection handler and commands on a simulated member, over simulated TCP."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import SimpleNamespace
from typing import TYPE_CHECKING, Final, cast

import attrs

from huton._runtime.backend.monitoring.status import MemberStatus, NodeStatus
from huton._runtime.eventloop.coroutines import CallbackFuture, gather_in_order, start_coroutine
from huton._server.common.listener import ConnectionStats
from huton._server.common.reply_budget import ReplyBudget
from huton._server.redis.handler import handle_connection
from huton._server.redis.server_state import ServerState
from huton._server.redis.session import RedisSession
from huton.core.kv.commands import VALUE_BYTES_MAX
from huton.core.raft.effects import ChangeFinished
from huton.core.replica import Answer, CommandSource, LocalReadReady, Replica
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.replica.write_types import RetriedCommand
from huton.core.statemachine import StateReader
from huton.errors import OutcomeUnknown
from huton.sim.model.member import OutcomeCallback
from huton.sim.options import SECOND
from huton.sim.tcp.addresses import redis_address
from huton.sim.tcp.streams import WINDOW_BYTES
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton._runtime.eventloop.env import Clock, Env
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember
    from huton.sim.tcp.streams import SimSocket, SimTcp


SLACK_NS: Final = SECOND
"""Grace period within which a connection handler must return once its client has disconnected.

The period starts when the client's last request has timed out.
"""

REQUESTS_IN_A_ROW: Final = 3
"""Maximum number of sequential requests to the replica that one Redis command can make.

An EXEC after WATCH makes three requests. The first marks the watched keys that are absent, the second reads, and the
third writes. A script also needs an extra request if it resubmits its write.
"""

UNREAD_BYTES_MAX: Final = 4 * WINDOW_BYTES
"""Upper bound on the reply bytes that a node buffers for a client that is not reading.

The node stops reading commands from such a client. By then it has read at most one TCP window (``WINDOW_BYTES``) of
commands, and their replies are about the same size.
"""


def serve_redis(world: BaseWorld, streams: SimTcp, member: SimMember) -> None:
    """Serve Redis clients from the current process of *member*, as ``huton._server.redis.server`` does."""
    backend = SimBackend(world, member)
    server = make_server(backend, _Random(world, member).getrandbits)

    def accept(sock: SimSocket) -> None:
        server.stats.accepted += 1
        transport = _SimTransport(streams, backend, sock)
        start_coroutine(transport.serve(RedisSession(server, server.stats.accepted)), lambda _: None)

    streams.listen(member.name, redis_address(member.name), accept)


def make_server(
    backend: SimBackend, random_bits: Callable[[int], int], *, is_broker: bool = False, pops_at_most_once: bool = False
) -> ServerState:
    """Return the state of a Redis server on *backend*."""
    return ServerState(
        backend,
        backend.status,
        cast("Env", SimpleNamespace(clock=backend.clock, random=SimpleNamespace(getrandbits=random_bits))),
        ConnectionStats(),
        ReplyBudget(),
        version="simulated",
        call_later=backend.call_later,
        is_broker=is_broker,
        pops_at_most_once=pops_at_most_once,
    )


class _SimTransport:
    """The transport between a connection handler and its client; see ``huton._server.redis.transport``.

    Attributes:
        done: whether the connection handler has returned.
    """

    def __init__(self, streams: SimTcp, backend: SimBackend, sock: SimSocket) -> None:
        self.done = False
        self._streams = streams
        self._backend = backend
        self._socket = sock
        self._received: deque[bytes] = deque()
        self._client_gone = False
        self._reader: Callable[[bytes], None] | None = None
        self._writer: Callable[[None], None] | None = None
        self._disconnected: Callable[[], None] | None = None
        # The maximum number of sequential requests that one command on this connection can make.
        self._requests_max = 1
        streams.pause_reading(sock)
        sock.on_data = self._on_data
        sock.on_drained = self._on_writable
        sock.on_closed = lambda _: self._on_client_gone()

    async def serve(self, session: RedisSession) -> None:
        """Run the connection handler until it returns, then close the socket."""
        with suppress(ConnectionError):
            await handle_connection(session, self._backend.clock, self, gather_in_order)
        self.done = True
        self._streams.close(self._socket)

    async def receive(self, has_read_deadline: bool) -> bytes:
        received: bytes = await CallbackFuture(self._listen)
        return received

    def _listen(self, receiver: Callable[[bytes | Exception], None]) -> None:
        if self._received:
            receiver(self._received.popleft())
        elif self._client_gone:
            receiver(b"")
        else:
            self._reader = receiver
            self._streams.resume_reading(self._socket)

    def reply_and_receive(self, reply: bytes, receiver: Callable[[bytes | Exception], None]) -> bytes | None:
        self._write(reply)
        if self._socket.is_blocked or not self._socket.is_open:
            return b""
        self._listen(receiver)
        return None

    async def watch_for_disconnect(self, outcome: CallbackFuture[bytes], disconnected: Callable[[], None]) -> bytes:
        self._disconnected = disconnected
        self._requests_max = REQUESTS_IN_A_ROW
        if self._client_gone:
            disconnected()
        else:
            self._streams.resume_reading(self._socket)
        return await outcome

    def has_hung_up(self) -> bool:
        return self._client_gone

    def call_soon(self, action: Callable[[], None]) -> None:
        action()

    def wake(self) -> None:
        if self._reader is not None:
            reader, self._reader = self._reader, None
            self._backend.defer(lambda: reader(b""), self._socket.name)

    def _on_data(self, data: bytes) -> None:
        """Deliver *data* to the connection handler, and pause reading until the handler asks for more."""
        self._streams.pause_reading(self._socket)
        self._backend.defer(lambda: self._deliver(data), self._socket.name)

    def _deliver(self, data: bytes) -> None:
        self._client_gone |= not data
        if self._client_gone and self._disconnected is not None:
            self._disconnected()
        if b"WATCH" in data:
            self._requests_max = REQUESTS_IN_A_ROW
        self._received.append(data)
        if self._reader is not None:
            reader, self._reader = self._reader, None
            reader(self._received.popleft())

    def _write(self, data: bytes) -> None:
        sock = self._socket
        if sock.is_open and data:
            self._streams.write(sock, data)
            if sock.unread_bytes > UNREAD_BYTES_MAX:
                raise Violation(
                    "replies-kept", f"{sock.host} buffers {sock.unread_bytes} bytes for a client that is not reading"
                )

    async def send(self, pieces: Sequence[bytes]) -> None:
        sock = self._socket
        self._write(b"".join(pieces))
        while sock.is_open and sock.is_blocked:
            await CallbackFuture[None](self._wait_writable)
        if not sock.is_open:
            raise ConnectionError("the client has disconnected")

    def _wait_writable(self, resume: Callable[[None], None]) -> None:
        self._writer = resume

    def _on_writable(self) -> None:
        """Resume a blocked writer, because the client has read data or has disconnected."""
        if self._writer is not None:
            writer, self._writer = self._writer, None
            self._backend.defer(lambda: writer(None), self._socket.name)

    def _on_client_gone(self) -> None:
        """Handle a client's disconnect.

        Schedule a later check that the connection handler has returned. The check runs once all of the client's
        requests must have timed out.
        """
        backend, started_at = self._backend, self._backend.world.now
        backend.defer(lambda: self._deliver(b""), self._socket.name)
        self._on_writable()

        def check_closed() -> None:
            world, member = backend.world, backend.member
            # A member whose faults never end may never finish its requests, and a paused member starts them late.
            healthy = member.paused_until <= started_at and (not world.healed or member.name in world.healthy_quorum)
            if not self.done and backend.is_alive and healthy:
                raise Violation("client-gone", f"{backend.member.name} still serves a client that has disconnected")

        backend.world.call_later(self._requests_max * backend.world.options.request_timeout_ns + SLACK_NS, check_closed)


# ------------------------------------------------------------------ the backend


class SimBackend:
    """The backend that Redis connection handlers use, for one process of a member.

    See ``huton._runtime.backend.submit``.
    """

    value_bytes_max: Final = VALUE_BYTES_MAX

    def __init__(self, world: BaseWorld, member: SimMember) -> None:
        assert member.replica is not None, "a member that serves clients is running"
        self.replica: Final[Replica] = member.replica
        self.member: Final = member
        self.world: Final = world
        self.clock: Final = cast("Clock", _Clock(member))

    @property
    def is_alive(self) -> bool:
        """Whether this backend's process is still the member's current process."""
        return self.member.replica is self.replica

    def defer(self, action: Callable[[], object], source: str) -> None:
        """Schedule *action* as a separate simulator event. Skip it if this process has ended by then."""

        def act() -> None:
            if self.is_alive:
                action()

        self.world.call_later(
            0, lambda: self.member.when_awake(act, source) if self.member.replica is not None else None
        )

    def call_later(self, delay_ns: int, action: Callable[[], object]) -> Callable[[], object]:
        """Call *action* after *delay_ns*, and return a function that cancels the call."""
        pending = [action]
        self.world.call_later(delay_ns, lambda: self.defer(lambda: pending and pending[0](), "timers"))
        return pending.clear

    @property
    def data_version(self) -> int:
        return self.replica.revisions.version

    @property
    def cluster_time(self) -> int:
        return self.replica.cluster_time

    def state(self) -> StateReader:
        return self.replica.state

    async def wait_for_cluster(self) -> None:
        """Return immediately: a simulated member that serves clients is already part of a cluster."""

    async def request_version(self, version: int) -> None:
        """Do nothing: in the simulator, only an operator asks for a data version."""

    def status(self) -> NodeStatus:
        """Return a status with only the fields that the Redis server reads."""
        status, name = self.replica.status(), self.member.name
        members = (MemberStatus(name, "", "", leader=False),)
        return NodeStatus(
            name, status.role.value, status.term, None, status.commit_index, status.applied, None, members
        )

    async def submit(self, command: CommandSource) -> bytes:
        outcome = await self._request(lambda on_done: self.member.submit(command, on_done))
        assert isinstance(outcome, Answer)
        if isinstance(command, RetriedCommand) and not command.abandoned and type(outcome.result) is OutcomeUnknown:
            raise Violation(
                "replies",
                (f"{self.member.name} abandoned a retried write while its client is still waiting: {outcome.result}"),
            )
        if isinstance(outcome.result, Exception):
            raise outcome.result
        return outcome.result

    async def confirm_read(self) -> None:
        outcome = await self._request(self.member.read)
        if isinstance(outcome, Answer):
            assert isinstance(outcome.result, Exception)
            raise outcome.result

    @property
    def watchers(self) -> Watchers:
        return self.replica.watchers

    def wait_for_wakeup(self, watcher: Watcher) -> CallbackFuture[None]:
        def start_waiting(resume: Callable[[Exception | None], None]) -> None:
            watcher.wait(lambda: self.defer(lambda: resume(None), "watchers"))

        return CallbackFuture(start_waiting)

    def _request(self, start_request: Callable[[OutcomeCallback], None]) -> CallbackFuture[Answer | LocalReadReady]:
        """Start a request and return a future for its outcome.

        If the process crashes before the request completes, the future never resolves.
        """

        def start(resume: Callable[[Answer | LocalReadReady | Exception], None]) -> None:
            def on_outcome(outcome: Answer | LocalReadReady | ChangeFinished | None) -> None:
                if isinstance(outcome, Answer | LocalReadReady):
                    self.defer(lambda: resume(outcome), "answers")

            start_request(on_outcome)

        return CallbackFuture(start)


@attrs.frozen
class _Clock:
    member: SimMember

    def now(self) -> int:
        return self.member.now()

    def utc(self) -> int:
        return self.member.now()


@attrs.frozen
class _Random:
    world: BaseWorld
    member: SimMember

    def getrandbits(self, bits: int) -> int:
        return self.world.rng.bits("chance", self.member.name, self.world.now) >> (64 - bits)
