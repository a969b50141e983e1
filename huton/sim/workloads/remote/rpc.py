"""Run the production RPC client over simulated TCP.

Each remote client writes shared keys, which go into the linearizability check, and one private key. The client reads
the private key from the local state of whichever member it is connected to. That member may lag, but must never return
data older than the client's own writes. Clients lose connections, switch members, exit or crash, and restart.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from huton._runtime.rpc.client_protocol import PendingCalls
from huton.core.kv.commands import Set, encode_command
from huton.core.kv.queries import ValueQuery, encode_query
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import ClientReply, QueryRequest, decode_client_frame
from huton.errors import OutcomeUnknown
from huton.sim.consistency.history import Operation
from huton.sim.options import MS
from huton.sim.tcp.addresses import rpc_address
from huton.sim.tcp.rpc_server import Result
from huton.sim.violation import Violation
from huton.sim.workloads.kv import HistoryEntry

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember
    from huton.sim.tcp.streams import SimSocket, SimTcp


SHARED_KEY_COUNT: Final = 3
"""Number of keys that the remote clients share."""

CONCURRENT_WRITES_MAX: Final = 3
"""Maximum number of concurrent writes per client."""

RECONNECT_DELAY_MAX_NS: Final = 20 * MS
"""Maximum delay before a client reconnects."""

DISCONNECT_ONE_IN: Final = 15
"""In one out of this many actions, a client disconnects while it has calls in flight."""
EXIT_ONE_IN: Final = 25
"""In one out of this many actions, a client's process exits and a new process starts."""

CANCEL_ONE_IN: Final = 6
"""In one out of this many actions, a client first sends an extra read and cancels that read."""

BUCKET: Final = b"programs"


class SimRpcClient:
    """A simulated remote client, which keeps its name when its process restarts.

    Attributes:
        name: "p1", "p2" and so on.
        history: the client's operations on shared keys. Log indexes are omitted, because a remote client cannot see
            them.
        open: the number of calls in flight.
    """

    def __init__(self, world: BaseWorld, streams: SimTcp, number: int) -> None:
        self.history: list[HistoryEntry] = []
        self.open = 0
        self._world = world
        self._streams = streams
        self.name = f"p{number}"
        self._count = 0
        # The client's private key, and the last value written to it.
        self._private_key_number = 0
        self._private_value: bytes | None = None
        self._socket: SimSocket | None = None
        self._connections = 0
        # The member that the client connected to last, and the one that the schedule selects next.
        self._member_name = world.all_names[0]
        self._next_member_name = ""
        self._start_process()

    def _start_process(self) -> None:
        """Start a new client process."""
        options = self._world.options
        self._calls = PendingCalls(options.request_timeout_ns, options.session_idle_ns)
        # The new process does not know what the previous one observed, so it needs a new private key.
        self._private_key_number += 1
        self._private_value = None
        self._seen_revision = 0
        self._connect()
        self._schedule_next()

    def _schedule_next(self) -> None:
        world = self._world
        self._count += 1
        pause = world.rng.between(1, world.options.workload.think_ns, "program", self.name, self._count)
        world.call_later(pause, lambda: None if world.script.all_scripted else self._step())

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Perform an action on *member*, as scripted in the run's schedule; see ``ScriptedClient``."""
        if self.open:
            return
        if member.name != self._member_name:
            self._next_member_name = self._member_name = member.name
            if self._socket is not None:
                self._disconnect(self._socket)
        self._count = number
        self._step()

    def _step(self) -> None:
        """Perform one random action, unless the run has ended."""
        world = self._world
        if world.now >= world.ends_at:
            return
        world.script.record_call(self.name, "step", self._count, world.members[self._member_name])
        action_draw, count_draw, *keys = world.rng.numbers("step", self.name, self._count)
        if action_draw % EXIT_ONE_IN == 0:
            self._stop(clean=count_draw % 2 == 0)
            self._start_process()
            return
        if count_draw % CANCEL_ONE_IN == 0:
            self._cancelled_get(b"shared%d" % (keys[1] % SHARED_KEY_COUNT))
        kind = action_draw // EXIT_ONE_IN % 4
        if kind == 0:
            self._get(b"shared%d" % (keys[0] % SHARED_KEY_COUNT))
        elif kind == 1:
            self._read_private()
        elif kind == 2:
            self._write_private()
        else:
            for number in range(1 + count_draw % CONCURRENT_WRITES_MAX):
                self._set(b"shared%d" % ((keys[0] + number) % SHARED_KEY_COUNT), number)
        self._flush()
        if action_draw % DISCONNECT_ONE_IN == 0 and self._socket is not None:
            self._disconnect(self._socket)

    # ------------------------------------------------------------------ for transactions

    @property
    def calls(self) -> PendingCalls:
        """The pending calls of the client's current process."""
        return self._calls

    def start_call(self, call: Callable[[PendingCalls, int], object]) -> None:
        """Send the request that the function *call* creates.

        *call* receives this process's ``PendingCalls`` and the current time, and must add its request to those calls.
        """
        world, calls = self._world, self._calls
        call(calls, world.now)
        world.call_later(world.options.request_timeout_ns, lambda: calls.expire(world.now))
        self._flush()

    # ------------------------------------------------------------------ calls

    def _unique_value(self, number: int = 0) -> bytes:
        return b"%s-%d.%d" % (self.name.encode(), self._count, number)

    def _call(self, call: Callable[[Callable[[Result], object]], object], on_done: Callable[[Result], None]) -> None:
        """Start *call*, and pass its result to *on_done*. Schedule the next step when no calls remain in flight."""
        world, calls = self._world, self._calls
        self.open += 1

        def finish(result: Result) -> None:
            self.open -= 1
            on_done(result)
            if not self.open and calls is self._calls:
                self._schedule_next()

        call(finish)
        world.call_later(world.options.request_timeout_ns, lambda: calls.expire(world.now))

    def _set(self, key: bytes, number: int) -> None:
        operation = self._operation("set", key, self._unique_value(number))
        command = encode_command(Set(BUCKET, key, self._unique_value(number)))

        def on_done(result: Result) -> None:
            if isinstance(result, bytes):
                self.history.append(HistoryEntry(attrs.evolve(operation, returned=self._world.now), None))
            elif isinstance(result, OutcomeUnknown):
                self.history.append(HistoryEntry(operation, None))

        self._call(partial(self._calls.write, self._world.now, command), on_done)

    def _get(self, key: bytes) -> None:
        operation = self._operation("get", key, None)

        def on_done(result: Result) -> None:
            if isinstance(result, bytes):
                output = msgspec.msgpack.decode(result)
                assert output is None or isinstance(output, bytes)
                self.history.append(
                    HistoryEntry(attrs.evolve(operation, returned=self._world.now, output=output), None)
                )

        self._query(key, None, on_done)

    def _cancelled_get(self, key: bytes) -> None:
        """Start a read of *key* and cancel it. The reply still arrives, and the client must discard it."""
        query = encode_query(ValueQuery(BUCKET, key))
        calls = self._calls
        calls.abort(calls.request(self._world.now, lambda number: QueryRequest(number, query), lambda _: None))

    def _query(self, key: bytes, since: int | None, on_done: Callable[[Result], None]) -> None:
        query = encode_query(ValueQuery(BUCKET, key))
        self._call(
            partial(self._calls.request, self._world.now, lambda number: QueryRequest(number, query, since)), on_done
        )

    def _operation(self, kind: str, key: bytes, value: bytes | None) -> Operation:
        return Operation(
            client=self.name,
            kind="set" if kind == "set" else "get",
            key=b"program " + key,
            value=value,
            expected=None,
            call=self._world.now,
            returned=None,
            output=None,
            traced=False,
        )

    @property
    def _private_key(self) -> bytes:
        return b"%s's %d" % (self.name.encode(), self._private_key_number)

    def _write_private(self) -> None:
        value = self._unique_value()

        def on_done(result: Result) -> None:
            if isinstance(result, bytes):
                self._private_value = value
                if self._socket is not None and self._world.now % 2:
                    # The next member may not have applied the write yet.
                    self._disconnect(self._socket)
                    # A read that accepts any revision may return old data, but must not weaken later reads.
                    self._query(self._private_key, 0, lambda _: None)
                    self._read_private()
            else:
                # The key's value is unknown now, so switch to a new key.
                self._private_key_number += 1
                self._private_value = None

        command = encode_command(Set(BUCKET, self._private_key, value))
        self._call(partial(self._calls.write, self._world.now, command), on_done)

    def _read_private(self) -> None:
        """Read the key that only this client writes, and check that the result is the value that the client wrote last.

        The read uses the member's local state.
        """
        key, expected, calls = self._private_key, self._private_value, self._calls
        since, lag_count = calls.min_read_revision(), calls.lag_count

        def on_done(result: Result) -> None:
            if isinstance(result, bytes) and msgspec.msgpack.decode(result) != expected:
                raise Violation(
                    "program-reads", f"{self.name} wrote {expected!r}, but reads {msgspec.msgpack.decode(result)!r}"
                )
            if isinstance(result, bytes) and since is None:
                calls.resolved_lag_count = lag_count

        self._query(key, since, on_done)

    # ------------------------------------------------------------------ connections

    def _connect(self) -> None:
        """Connect to a random member that is serving clients. This often moves the client to a different member."""
        world, calls = self._world, self._calls
        if world.now >= world.ends_at and not self.open:
            return
        self._connections += 1
        candidates = (
            [self._next_member_name] if self._next_member_name in world.serving_members() else world.serving_members()
        )
        member = self._member_name = world.rng.choice(candidates, "home", self.name, self._connections)
        self._next_member_name = ""

        def on_connected(sock: SimSocket) -> None:
            if calls is not self._calls:
                self._streams.close(sock)
                return
            self._socket = sock
            reader = FrameReader(FRAME_BYTES_MAX)
            sock.on_data = partial(self._on_data, sock, reader)
            sock.on_closed = lambda _: self._on_disconnected(sock)
            calls.on_connected(world.now)
            self._flush()

        self._streams.connect(
            self.name,
            rpc_address(member),
            on_connected,
            lambda _: self._schedule_reconnect() if calls is self._calls else None,
        )

    def _schedule_reconnect(self) -> None:
        calls = self._calls
        self._world.call_later(
            self._world.rng.between(0, RECONNECT_DELAY_MAX_NS, "again", self.name, self._connections),
            lambda: self._connect() if calls is self._calls else None,
        )

    def _on_data(self, sock: SimSocket, reader: FrameReader, data: bytes) -> None:
        reader.feed(data)
        while sock is self._socket and (frame := reader.next_frame()) is not None:
            reply = decode_client_frame(frame.kind, frame.payload)
            assert isinstance(reply, ClientReply)
            self._check_results_kept()
            self._seen_revision = max(self._seen_revision, reply.revision)
            self._calls.handle_reply(self._world.now, reply)
            self._check_read_revision()
        self._flush()

    def _check_results_kept(self) -> None:
        """Check that no member has discarded the result of a write that this client may still retry."""
        session = self._calls.session
        if session is None or not session.pending:
            return
        oldest = min(session.pending)
        for member in self._world.members.values():
            stored = None if member.replica is None else member.replica.sessions.find(session.id)
            if stored is not None and stored.acked_below > oldest:
                raise Violation(
                    "exactly-once",
                    f"{self.name} still waits for write {oldest} of session {session.id}, but {member.name} has "
                    "discarded its result",
                )

    def _check_read_revision(self) -> None:
        """Check that the client's next local read must include every revision that the client has seen."""
        since = self._calls.min_read_revision()
        if since is not None and since < self._seen_revision:
            raise Violation(
                "program-reads", f"{self.name} has seen revision {self._seen_revision}, but would read at {since}"
            )

    def _flush(self) -> None:
        data = self._calls.take_outgoing() if self._socket is not None else b""
        if data and self._socket is not None:
            self._streams.write(self._socket, data)

    def _on_disconnected(self, sock: SimSocket) -> None:
        if sock is self._socket:
            self._socket = None
            self._calls.on_disconnected()
            self._schedule_reconnect()

    def _disconnect(self, sock: SimSocket) -> None:
        self._streams.close(sock)
        self._on_disconnected(sock)

    def _stop(self, *, clean: bool) -> None:
        """End the client's process. A *clean* exit closes the session first."""
        sock, self._socket = self._socket, None
        if clean:
            self._calls.close()
            data = self._calls.take_outgoing()
            if sock is not None and data:
                self._streams.write(sock, data)
        if sock is not None:
            self._streams.close(sock)
