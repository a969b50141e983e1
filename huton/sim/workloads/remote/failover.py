"""Clients that fail over between members, and the check that they make progress.

While the cluster is healthy, each client's calls and watches must advance within a bounded time, whichever member the
client connected to first. The cluster counts as healthy while the same leader completes a probe write every 500 ms.
Faults never cut a client off from a member. These clients run the production code:

- one client writes and reads through a ``Failover``, which switches between members;
- one client only watches, through another ``Failover``;
- one client per member follows a watch stream, as HTTP clients do. Such a client switches to another member only when
  its current member ends the stream.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._runtime.eventloop.coroutines import CallbackFuture, call_when_done, start_coroutine
from huton._runtime.rpc.client_protocol import PendingCalls
from huton._runtime.rpc.failover import (
    IDLE_TICK_NS,
    LAST_RESORT_NS,
    PROBE_AFTER_NS,
    REDIAL_NS,
    STAGGER_NS,
    TICK_NS,
    Failover,
    MemberLink,
)
from huton._runtime.rpc.known_members import KnownMembers
from huton.core.kv.commands import Set, encode_command
from huton.core.kv.queries import ValueQuery, encode_query
from huton.core.replica import Answer
from huton.core.wire.rpc import (
    NodeRequest,
    QueryRequest,
)
from huton.errors import NoLeader, RequestError
from huton.sim.liveness import format_pending_work
from huton.sim.options import MS, SECOND
from huton.sim.process_backend import ProcessBackend, ProcessDied
from huton.sim.tcp.failover_member import BUCKET, POLL_NS, PROBE_KEY, address_of, ignore_result, last_change
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import RequestOutcome, SimMember
    from huton.sim.tcp.streams import SimSocket, SimTcp


PROBE_INTERVAL_NS: Final = 500 * MS
"""Interval between the probe writes that test whether the cluster is healthy.

Each probe write must complete within this interval.
"""

CONNECTION_BOUND_NS: Final = 5 * SECOND
"""Maximum time for which a client that fails over between members (see ``Failover``) may make no progress.

The limit allows 3 s for the failover itself. It adds the client's pause between calls, and the time that a watch waits
for the next change.
"""

STREAM_BOUND_NS: Final = 8 * SECOND
"""Maximum time for which a client that follows a stream of watch events may make no progress.

This excludes the time that members take to reject the client's attempts to open the stream.
"""

THINK_NS: Final = 500 * MS
"""Maximum pause between two calls of a client."""

Result = bytes | RequestError


async def _sleep(world: BaseWorld, time_ns: int) -> None:
    await CallbackFuture[None](lambda resume: world.call_later(time_ns, lambda: resume(None)))


async def _open_stream(world: BaseWorld, member: SimMember, cursor: WatchCursor) -> bool:
    """Open *cursor* on *member*, and return whether that succeeded. Give up if the member's process is paused."""

    def start(resume: Callable[[bool], None]) -> None:
        is_done = False

        def finish(outcome: object) -> None:
            nonlocal is_done
            if isinstance(outcome, Exception) and not isinstance(outcome, ProcessDied | RequestError):
                raise outcome
            if is_done:
                cursor.close()
            else:
                is_done = True
                resume(outcome is None)

        def poll() -> None:
            if not is_done and member.paused_until > world.now:
                finish(NoLeader("the member does not respond"))
            elif not is_done:
                world.call_later(POLL_NS, poll)

        call_when_done(cursor.open(), finish)
        poll()

    return await CallbackFuture[bool](start)


# ---------------------------------------------------------------------- the check


class ClientProgressCheck:
    """Checks that clients which fail over between members make progress while the cluster is healthy.

    This class runs those clients, and sends periodic probe writes to test whether the cluster is healthy.
    """

    def __init__(self, world: BaseWorld, streams: SimTcp) -> None:
        self._world = world
        self._advanced_at: dict[str, int] = {}
        self._bounds: dict[str, int] = {}
        self._probes = 0
        # The leader that received the last probe, the last completed probe, and the start of the healthy period.
        self._leader: SimMember | None = None
        self._completed = 0
        self._healthy_since = 0
        world.call_later(PROBE_INTERVAL_NS, self._probe)
        start_coroutine(self._run_calls(_FailoverClient(world, streams, "f1")), ignore_result)
        start_coroutine(self._run_watch(_FailoverClient(world, streams, "f2")), ignore_result)
        for attempt in range(world.options.nodes):
            start_coroutine(self._follow_streams(attempt), ignore_result)

    @property
    def _is_running(self) -> bool:
        return self._world.now < self._world.ends_at

    def _record_progress(self, label: str, bound_ns: int) -> None:
        self._advanced_at[label], self._bounds[label] = self._world.now, bound_ns

    def _probe(self) -> None:
        """Check the clients' progress, and send the next probe, a write that tests whether the cluster is healthy.

        Raises:
            Violation: a client has stalled for too long.
        """
        world, leader = self._world, self._world.leader()
        if not self._is_running:
            return
        if leader is not self._leader or self._completed != self._probes or leader is None:
            self._healthy_since = world.now
        for label, advanced_at in self._advanced_at.items():
            stalled_ns = world.now - max(advanced_at, self._healthy_since)
            if stalled_ns > self._bounds[label]:
                stalled = f"{label} has not advanced for {stalled_ns / SECOND:.1f}s although a quorum is available"
                raise Violation("client-progress", f"{stalled}; {format_pending_work(world)}")
        self._leader = leader
        self._probes += 1
        if leader is not None:
            command = encode_command(Set(BUCKET, PROBE_KEY, b"%d" % self._probes))
            leader.submit(command, partial(self._on_probe_done, self._probes))
        world.call_later(PROBE_INTERVAL_NS, self._probe)

    def _on_probe_done(self, number: int, outcome: RequestOutcome) -> None:
        if number == self._probes and isinstance(outcome, Answer) and isinstance(outcome.result, bytes):
            self._completed = number

    async def _run_calls(self, client: _FailoverClient) -> None:
        world, calls = self._world, client.calls
        query = encode_query(ValueQuery(BUCKET, PROBE_KEY))
        writes, reads = f"the writer of {client.name}", f"the reader of {client.name}"
        await client.ready()
        self._record_progress(writes, CONNECTION_BOUND_NS)
        self._record_progress(reads, CONNECTION_BOUND_NS)
        count = 0
        while self._is_running:
            count += 1
            command = encode_command(Set(BUCKET, client.name.encode(), b"%d" % count))
            if await client.call(partial(calls.write, world.now, command)) is not None:
                self._record_progress(writes, CONNECTION_BOUND_NS)
            if await client.call(partial(calls.request, world.now, partial(QueryRequest, query=query))) is not None:
                self._record_progress(reads, CONNECTION_BOUND_NS)
            await _sleep(world, world.rng.between(1, THINK_NS, "think", client.name, count))

    async def _run_watch(self, client: _FailoverClient) -> None:
        world, label = self._world, f"the watch of {client.name}"
        await client.ready()
        self._record_progress(label, CONNECTION_BOUND_NS)
        revision = 0

        def request(id: int) -> NodeRequest:
            return NodeRequest(id, "changes", b"%d" % revision)

        while self._is_running:
            reply = await client.call(partial(client.calls.request, world.now, request))
            if reply is None:
                await _sleep(world, POLL_NS)
            elif int(reply) > revision:
                revision = int(reply)
                self._record_progress(label, CONNECTION_BOUND_NS)

    async def _follow_streams(self, attempt: int) -> None:
        world, label = self._world, f"the stream that began at {self._world.all_names[attempt]}"
        # Wait for the first leader, so that the member on which this stream should start does not reject it.
        while not self._completed:
            await _sleep(world, POLL_NS)
        self._record_progress(label, STREAM_BOUND_NS)
        timeout_ns = world.options.request_timeout_ns
        # If the members can change, a single voter may be the whole quorum.
        can_change = world.options.spares or world.options.operators
        outsiders = len(world.all_names) - 1 if can_change else world.options.nodes // 2
        bound_ns_max = STREAM_BOUND_NS + outsiders * timeout_ns
        revision = 0
        while self._is_running:
            await _sleep(world, POLL_NS)
            member = world.members[world.all_names[attempt % len(world.all_names)]]
            attempt += 1
            if member.replica is None or member.paused_until > world.now:
                continue
            cursor = WatchCursor(ProcessBackend(world, member), BUCKET, PROBE_KEY, revision, stream=True)
            # Each member that is cut off from the quorum may take one request timeout to reject the stream.
            self._bounds[label] = min(self._bounds[label] + timeout_ns, bound_ns_max)
            if not await _open_stream(world, member, cursor):
                continue
            try:
                # A real client detects a paused process by the missing keep-alives.
                while member.paused_until <= world.now:
                    if (last := last_change(cursor)) > revision:
                        revision = last
                        self._record_progress(label, STREAM_BOUND_NS)
                    await _sleep(world, POLL_NS)
            except ProcessDied, NoLeader:
                pass
            finally:
                cursor.close()


# ---------------------------------------------------------------------- the client


class _FailoverClient:
    """A simulated client that switches between members with the production ``Failover`` class.

    It is the simulator's counterpart of ``huton._runtime.rpc.endpoints``. The client starts with the address of one
    member, or with the addresses of all members in random order.
    """

    def __init__(self, world: BaseWorld, streams: SimTcp, name: str) -> None:
        self.name: Final = name
        self.calls: Final = PendingCalls(world.options.request_timeout_ns, world.options.session_idle_ns)
        self._world = world
        self._streams = streams
        addresses = [address_of(member) for member in world.rng.shuffled(world.all_names, "addresses", name)]
        self._knows_all = world.rng.chance(0.5, "knows all", name)
        self._failover = Failover(self.calls, KnownMembers(addresses if self._knows_all else addresses[:1]), self)
        self._sockets: dict[MemberLink, SimSocket | None] = {}
        self._dialed_at = self._probed_at = self._not_searching_at = -IDLE_TICK_NS
        self._failed_at: dict[str, int] = {}
        world.call_later(TICK_NS, self._tick)

    async def ready(self) -> None:
        """Return once the client knows the addresses of all members."""
        while not self._knows_all and self._failover.welcome is None:
            await _sleep(self._world, POLL_NS)

    async def call(self, start: Callable[[Callable[[Result], object]], object]) -> bytes | None:
        """Send a request and return its reply, or None if the request fails.

        *start* sends the request. Its argument is the callback that receives the result.
        """

        def send(resume: Callable[[Result], object]) -> None:
            start(lambda result: self._world.call_later(0, lambda: resume(result)))
            self._failover.flush()

        try:
            return await CallbackFuture[bytes](send)
        except RequestError:
            return None

    def _tick(self) -> None:
        failover, now, pending = self._failover, self._world.now, len(self.calls)
        link, was_searching = failover.current, failover.is_searching
        probe_deadline = None if link is None else link.probe_deadline
        self._not_searching_at = self._not_searching_at if was_searching else now
        delay_ns = failover.tick(now)
        has_reason = link is None or len(self.calls) < pending or now >= (probe_deadline or now + 1)
        self._require(failover.is_searching == (was_searching or has_reason), "a search starts exactly at a timeout")
        is_probing = link is not None and link.probe_deadline is not None
        if link is not None and probe_deadline is None:
            self._require(is_probing or not failover.is_searching, "a search must test the current member too")
            if is_probing and not failover.is_searching:
                self._require(now >= self._probed_at + PROBE_AFTER_NS, "a member that serves needs no probe")
                self._probed_at = now
        is_idle = not (len(self.calls) or is_probing or failover.is_searching)
        self._require((delay_ns == IDLE_TICK_NS) == is_idle, "exactly an idle client may tick slowly")
        self._require(all(now < each.deadline for each in self._sockets if each is not link), "a dial must time out")
        self._world.call_later(TICK_NS, self._tick)

    def _require(self, holds: bool, rule: str) -> None:
        if not holds:
            raise Violation("pacing", f"the client {self.name} breaks a rule: {rule}")

    def _check_dial(self, address: str, now: int) -> None:
        self._require(self._failover.is_searching, "only a search may dial")
        is_first = all(each is self._failover.current for each in self._sockets)
        self._require(is_first or now >= self._dialed_at + STAGGER_NS, "dials must be staggered until one ends")
        self._require(now >= self._failed_at.get(address, -REDIAL_NS) + REDIAL_NS, "a failed address must get a pause")
        for other in [each for each in self._sockets if each.address == address]:
            is_last_resort = other is self._failover.current and now >= self._not_searching_at + LAST_RESORT_NS
            self._require(is_last_resort, "a second connection to a member is the last resort")
        self._dialed_at = now

    def dial(self, link: MemberLink) -> None:
        world, failover = self._world, self._failover
        self._check_dial(link.address, world.now)
        self._sockets[link] = None

        def on_failed(reason: str) -> None:
            if link in self._sockets:
                self._failed_at[link.address] = world.now
            failover.on_failed(world.now, link, reason)

        def on_connected(sock: SimSocket) -> None:
            if link not in self._sockets:
                self._streams.close(sock)
                return
            self._sockets[link] = sock
            sock.on_data = lambda data: failover.on_received(world.now, link, data)
            sock.on_closed = on_failed
            failover.on_opened(link)

        self._streams.connect(self.name, link.address, on_connected, on_failed)

    def send(self, link: MemberLink, data: bytes) -> None:
        sock = self._sockets[link]
        assert sock is not None, "the link is open"
        self._streams.write(sock, data)

    def close(self, link: MemberLink) -> None:
        self._dialed_at = self._probed_at = -IDLE_TICK_NS
        sock = self._sockets.pop(link)
        if sock is not None:
            self._streams.close(sock)
