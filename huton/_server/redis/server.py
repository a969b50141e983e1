"""The Redis server: accept connections and run their handlers.

Each connection has a handler coroutine, which executes the received commands in order, writes all replies, and then
reads more input. The node's I/O loop (the reactor) resumes these coroutines directly, without waking a trio task. Each
connection also has a trio task, which performs only the operations that block; see ``huton._server.redis.client_io``.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import closing
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from itertools import count
from math import inf
from typing import Final

import trio

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.eventloop.coroutines import InTask, gather_in_order
from huton._runtime.eventloop.env import Clock, Env
from huton._runtime.eventloop.reactor import Reactor
from huton._runtime.eventloop.slices import ReactorRunner, on_long_work
from huton._server.common.lingering_close import close_gracefully
from huton._server.common.listener import AUTH_TIMEOUT_S, ClientSlot, ConnectionStats, listen
from huton._server.common.reply_budget import ReplyBudget, get_reply_budget
from huton._server.redis.client_io import PipelineBudget, StreamTransport
from huton._server.redis.commands.clients import first_client_id
from huton._server.redis.discovery import Discovery
from huton._server.redis.handler import handle_connection
from huton._server.redis.keep_alive import KeepAlives
from huton._server.redis.server_state import ServerState
from huton._server.redis.session import RedisSession
from huton._util.system.process_usage import read_process_usage
from huton.config import Address

CONNECTIONS_MAX: Final = 1_024
"""Maximum number of client connections. Further clients get an error and are disconnected."""

SETTLE_TIMEOUT_NS: Final = 6_000_000_000
"""How long a stopping server waits until its last pops are confirmed or put back."""

SETTLE_POLL_NS: Final = 5_000_000


async def serve_resp(
    context: ServerContext,
    env: Env,
    address: Address,
    *,
    tls: ssl.SSLContext | None = None,
    password: str | None = None,
    broker: bool = False,
    at_most_once_pops: bool = False,
    advertise: Address | None = None,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve Redis clients on *address* until cancelled.

    Args:
        tls: the TLS context for client connections, if any.
        password: the password that clients must first send with AUTH, if any.
        broker: whether to behave as a broker for task queues; see docs/guide/redis.md.
        at_most_once_pops: whether a blocking pop loses its element if the node fails, instead of repeating it.
        advertise: the address to name to Sentinel clients, if not *address*.
        task_status: receives the bound address, with the actual port.

    Raises:
        OSError: the address cannot be bound.
    """
    stats = context.connection_stats.setdefault("redis", ConnectionStats())
    reply_budget = _ReactorReplyBudget(get_reply_budget())
    timers = _Timers(env.clock, context.reactor)
    server = ServerState(
        context.reactor_backend,
        context.admin.status,
        env,
        stats,
        reply_budget,
        version=_version(),
        password=password,
        credentials=context.credentials,
        call_later=timers.call_later,
        is_broker=broker,
        pops_at_most_once=at_most_once_pops,
        runner=ReactorRunner(),
        read_usage=read_process_usage,
    )
    client_ids = count(first_client_id(server.random_bits))
    pipeline_budget = PipelineBudget()
    keep_alives = KeepAlives(env.clock)
    notify = partial(_notify_subscribers, server)
    discovery = Discovery(
        context, advertise or address, timers.call_later, server.deliveries, notify, has_tls=tls is not None
    )
    server.discovery = discovery

    async def handle(stream: trio.abc.Stream, slot: ClientSlot) -> None:
        session = RedisSession(server, next(client_ids), slot.warn)
        session.addresses = env.network.addresses(stream)
        with (
            slot.closing_on_change(context.credentials, session.get_permissions),
            closing(context.reactor.open_stream(stream)) as polled_stream,
            closing(StreamTransport(session, polled_stream, pipeline_budget, slot)) as transport,
            keep_alives.serving(session, transport),
            discovery.serving(partial(_disconnect_sentinel_client, env, session, stream)),
        ):
            still_connected = await context.reactor.run_coroutine(
                handle_connection(session, env.clock, transport, gather_in_order)
            )
        if still_connected and not transport.is_sending:
            await close_gracefully(stream)

    with closing(timers), on_long_work(keep_alives.send_if_due):
        try:
            await listen(
                env,
                address,
                handle,
                tls=tls,
                certificates=context.certificates,
                stats=stats,
                warning_log=context.warning_log,
                connections_max=CONNECTIONS_MAX,
                refusal=b"-ERR max number of clients reached\r\n",
                # Without a password, a pooled connection may legitimately stay idle before its first command.
                auth_timeout_s=AUTH_TIMEOUT_S if server.requires_auth else inf,
                task_status=task_status,
                on_bound=discovery.start,
            )
        finally:
            await _settle_pops(server, context)


async def _settle_pops(server: ServerState, context: ServerContext) -> None:
    """Wait for the last confirmations, even after a cancellation, so that a clean stop repeats no pop."""
    clock = server.clock
    deadline = clock.now() + SETTLE_TIMEOUT_NS
    with trio.CancelScope(shield=True):
        while server.deliveries.is_settling and context.is_in_contact() and clock.now() < deadline:
            await clock.sleep_until(clock.now() + SETTLE_POLL_NS)


def _notify_subscribers(server: ServerState, channel: bytes, describe: Callable[[str], bytes]) -> None:
    for session in list(server.sessions.values()):
        if session.subscriptions is not None:
            session.subscriptions.notify(channel, describe(session.addresses[1]))


def _disconnect_sentinel_client(env: Env, session: RedisSession, stream: trio.abc.Stream) -> None:
    session.warn("disconnected a Sentinel client", "this member has lost contact with its cluster")
    session.closing = True
    env.network.disconnect(stream)


def _version() -> str:
    try:
        return version("huton")
    except PackageNotFoundError:  # A checkout that is not installed.
        return "0.0.0"


class _Timers:
    """Calls functions in *reactor* (the node's I/O loop) after a delay on *clock*."""

    def __init__(self, clock: Clock, reactor: Reactor) -> None:
        self._clock = clock
        self._reactor = reactor
        self._is_closed = False
        self._pending: dict[trio.CancelScope, None] = {}

    def call_later(self, delay_ns: int, callback: Callable[[], object]) -> Callable[[], object]:
        """Call *callback* after *delay_ns*, and return a function that cancels the call."""
        scope = trio.CancelScope()
        if not self._is_closed:
            self._pending[scope] = None
            # A nursery would wrap the listener's errors, such as an address that is in use, in an exception group.
            trio.lowlevel.spawn_system_task(self._wait, scope, self._clock.now() + delay_ns, callback)
        return scope.cancel

    async def _wait(self, scope: trio.CancelScope, deadline_ns: int, callback: Callable[[], object]) -> None:
        with scope:
            await self._clock.sleep_until(deadline_ns)
            self._reactor.call_soon(callback)
        del self._pending[scope]

    def close(self) -> None:
        """Cancel all pending and future calls."""
        self._is_closed = True
        for scope in self._pending:
            scope.cancel()


class _ReactorReplyBudget:
    """Adapts a ``ReplyBudget`` (the memory limit for large replies) for handlers that do not run in a trio task.

    The node's I/O loop (the reactor) resumes those handlers directly, so they cannot await trio operations. This
    adapter waits on their behalf in the connection's trio task.
    """

    def __init__(self, reply_budget: ReplyBudget) -> None:
        self._reply_budget = reply_budget
        self.must_wait = reply_budget.must_wait

    @property
    def size(self) -> int:
        return self._reply_budget.size

    async def wait_turn(self) -> None:
        await InTask(self._reply_budget.wait_turn)

    async def wait_for_space(self) -> None:
        await InTask(self._reply_budget.wait_for_space)
