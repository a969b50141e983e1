"""The tenant workload: remote clients whose credentials are each limited to one bucket.

A session caches the results of its writes, so a member must accept a session only from the credential that opened it.
A difference is a violation with the name ``session-owners``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton._runtime.rpc.server_protocol import RpcRequestHandler
from huton.core.access.policy import Permissions, Role
from huton.core.kv.commands import decode_result, encode_command
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.results import CallResult
from huton.core.replica import Replica
from huton.core.replica.sessions.table import SESSION_OWNERS_SINCE
from huton.core.wire.rpc import EndSession, WriteRequest
from huton.errors import RequestError
from huton.sim.option_types import MS
from huton.sim.violation import Violation
from huton.sim.workloads.app.arguments import Draw
from huton.sim.workloads.app.history import AppHistory
from huton.sim.workloads.app.remote import RemoteWriter

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


PAUSE_NS: Final = 500 * MS
"""The longest pause between two writes. Tenants write seldom, so that they leave a run's events to other clients."""


class TenantClient:
    """A client that increments a counter in its own bucket, and tries the sessions of all tenants.

    Attributes:
        name: o1, o2, ... It is also the name of the client's credential and bucket.
        open: the number of the client's writes in progress.
        writer: the client's RPC session.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self.name: Final = f"o{number}"
        self.open = 0
        self._world = world
        self._permissions = Permissions(self.name, Role.WRITE, frozenset({self.name.encode()}))
        self.writer: Final = RemoteWriter(world, self._permissions)
        self._count = 0
        self._last_reply = 0
        # Older clusters have sessions without owners.
        if world.options.data_version >= SESSION_OWNERS_SINCE:
            start_coroutine(self._run_forever(), lambda _: None)

    async def _pause(self) -> None:
        world = self._world
        delay_ns = world.rng.between(1, PAUSE_NS, "tenant pause", self.name, self._count)
        await CallbackFuture[None](lambda resume: world.call_later(delay_ns, lambda: resume(None)))

    async def _run_forever(self) -> None:
        world = self._world
        while True:
            self._count += 1
            await self._pause()
            if world.now >= world.ends_at:
                return
            store = world.checks.run_state.shared(AppHistory).states[-1]
            draw = Draw(world.rng, ("tenant", self.name, self._count), store, SESSION_OWNERS_SINCE)
            member = world.members[draw.choice(world.serving_members())]
            # The seed makes the command unique, as the checks require.
            command = encode_command(Call(self.name.encode(), (b"INCR", b"count"), seed=self._count))
            self._try_sessions(member, command)
            self.open += 1
            await self._increment(draw, member, command)
            self.open -= 1

    async def _increment(self, draw: Draw, member: SimMember, command: bytes) -> None:
        try:
            result = decode_result(await self.writer.write(draw, member, command))
        except RequestError:
            return
        reply = decode_reply(result.reply) if isinstance(result, CallResult) else result
        if not isinstance(reply, int) or not self._last_reply < reply <= self._count:
            expected = f"from {self._last_reply + 1} to {self._count}"
            raise Violation("session-owners", f"the counter of {self.name} is {reply!r}, expected {expected}")
        self._last_reply = reply

    def _try_sessions(self, member: SimMember, command: bytes) -> None:
        """Check that *member* lets this client use and close the latest session of a tenant only if it is its own."""
        for tenant in self._world.workloads_of(TenantClient):
            session = tenant.writer.last_session
            if session is None or member.replica is None:
                continue
            for request in (WriteRequest(1, session, 1, 1, command), EndSession(session)):
                node = _RecordingNode(member.replica)
                RpcRequestHandler(node, lambda _: None, permissions=self._permissions).handle(request)
                if node.has_request != (tenant is self):
                    raise Violation(
                        "session-owners",
                        f"{member.name} {'accepts' if node.has_request else 'refuses'} a {type(request).__name__} "
                        f"from {self.name} for the session {session}, which {tenant.name} has opened",
                    )


class _RecordingNode:
    """A ``RequestTarget`` that only notes whether it has received a request."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.has_request = False

    def start_write(self, command: object, callback: object) -> None:
        self.has_request = True

    def start_read(self, callback: object) -> None:
        self.has_request = True
