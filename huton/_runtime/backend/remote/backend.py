"""The backend of a node that runs in another process; see ``huton._runtime.backend.interface``."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import attrs
import msgspec
import trio
from msgspec.structs import replace

from huton._runtime.backend.fencing import Fence
from huton._runtime.backend.interface import Confirmation
from huton._runtime.backend.leases.lock_lease import LockLease
from huton._runtime.backend.leases.lock_tasks import HeldLeases, TaskSleeper
from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.backend.monitoring.status import MemberReport, NodeStatus
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.backend.remote.subscriptions import RpcMessageSource
from huton._runtime.backend.remote.views import RpcSnapshot
from huton._runtime.backend.remote.waiters import RpcWaiter
from huton._runtime.backend.remote.watch import RpcCursor
from huton._runtime.eventloop.thread_guard import Closed, ThreadGuard
from huton._runtime.node.system import system_clock, system_random
from huton._runtime.rpc.client import RpcClient
from huton._runtime.rpc.handshake import old_node_error
from huton._runtime.rpc.thread_writes import ThreadWriter
from huton._util.declined import DECLINED, Declined
from huton._util.version import DATA_VERSION_MIN
from huton.config import Address, parse_address
from huton.core.kv.commands import Acquire, TransactionCommand, decode_command, encode_command
from huton.core.kv.limits import INTEGER_MAX, check_revision
from huton.core.kv.queries import Query, ReadPoint, TransactionQuery, ValueQuery, encode_query
from huton.core.replica import CommandSource
from huton.core.replica.write_types import RetriedCommand
from huton.errors import Fenced, InvalidRequest, NoLeader, NotShared, Overloaded, PermissionDenied

READY_RETRY_S_MIN: Final = 0.001
READY_RETRY_S_MAX: Final = 0.1


class RpcBackend:
    """A ``NodeBackend`` that sends commands and queries to a node in another process.

    Its synchronous methods block the calling thread for a round trip, unless they can read the node's files directly.

    Attributes:
        connection: this process's connection. A forked child replaces it with its own.
    """

    is_remote: Final = True

    def __init__(self, connection: RpcConnection) -> None:
        self.connection = connection
        self.data_version = 0
        self.clock: Final = system_clock()
        self.random: Final = system_random()
        self._confirmation = Confirmation()

    @property
    def name(self) -> str:
        return self.connection.client.welcome.name

    @property
    def address(self) -> Address:
        return parse_address(self.connection.client.welcome.address)

    @property
    def cluster_id(self) -> str | None:
        # A node that had no cluster when this client connected has sent no id.
        return self.connection.client.welcome.cluster_id or self.status().cluster_id

    @property
    def guard(self) -> ThreadGuard:
        return self.connection.client.guard

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None:
        if self.guard.is_open:
            self.connection.nursery.start_soon(work, *args)

    async def checkpoint(self) -> None:
        self.guard.check_task()
        await trio.lowlevel.checkpoint()

    # ------------------------------------------------------------------ commands and queries

    @property
    def value_bytes_max(self) -> int:
        return self.connection.client.welcome.value_bytes_max

    @property
    def thread_writer(self) -> ThreadWriter | None:
        """Sends the writes of threads other than the event loop's. None if all writes must pass ``submit``."""
        return None if self.connection.held_leases.revoked else self.connection.thread_writer

    async def wait_for_cluster(self) -> None:
        self.data_version = int(await self.connection.client.query(b""))
        if self.data_version < DATA_VERSION_MIN:
            with suppress(PermissionDenied):
                await self._ask_for_version(self.data_version)  # Only a node that is too old reacts to this.

    async def request_version(self, version: int) -> None:
        await self._ask_for_version(version)
        await self.wait_for_cluster()

    async def _ask_for_version(self, version: int) -> None:
        try:
            await self.connection.call("request_version", version)
        except InvalidRequest:  # The node lacks the method. Its welcome does not show that it is too old.
            raise old_node_error(self.connection.client.welcome) from None

    def was_delayed_since(self, time: int) -> bool:
        kept_alive_at = self.connection.client.calls.kept_alive_at
        return kept_alive_at is not None and kept_alive_at >= time

    def submit(self, command: CommandSource) -> Awaitable[bytes]:
        data, revoked = command if isinstance(command, bytes) else command(), self.connection.held_leases.revoked
        data = _invalidate_fences(data, revoked) if revoked else data
        return self.connection.client.write(data, keeps_retrying=isinstance(command, RetriedCommand))

    async def query[R](self, query: Query[R], min_revision: int | None = None) -> R:
        since = None if min_revision is None else check_revision(min_revision)
        if (result := self.try_query(query, since)) is not DECLINED:
            await self.checkpoint()
            return result
        client = self.connection.client
        started_at, lag_count = self.clock.now(), client.calls.lag_count
        data = await client.query(encode_query(query), since=since)
        if since is None:
            client.calls.resolved_lag_count = max(client.calls.resolved_lag_count, lag_count)
            self._confirmation = Confirmation(started_at, client.calls.revision)
        return query.decode_result(data)

    def query_at[R](self, query: Query[R], revision: int | None) -> R:
        if (result := self.try_query(query, revision)) is not DECLINED:
            return result
        return query.decode_result(self.connection.query_blocking(encode_query(query), revision))

    def query_local[R](self, query: Query[R]) -> R:
        """Evaluate *query* on the node's local state, which includes every write that this client has already seen."""
        mapped_reader = self.connection.mapped_reader
        if mapped_reader is None:
            raise NotShared(
                "a remote client has no local copy of the data: use get instead of get_local, and likewise "
                "for other reads"
            )
        calls = self.connection.client.calls
        since, lag_count = calls.min_read_revision(), calls.lag_count
        result = self.query_at(query, None if since is None else max(since, mapped_reader.revision))
        if since is None:
            calls.resolved_lag_count = lag_count
        return result

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        connection = self.connection
        mapped_reader, client = connection.mapped_reader, connection.client
        # A forked child may make local reads at once, but needs a connection of its own for other reads.
        if mapped_reader is None or (min_revision != 0 and not client.guard.thread_id[0]):
            return DECLINED
        if min_revision is not None:
            seen = client.calls.min_read_revision()
            if seen is None:
                return DECLINED
            min_revision = max(min_revision, seen, connection.blocking_client.revision)
        return mapped_reader.try_get(bucket, key, min_revision)

    def try_get_recent(self, bucket: bytes, key: bytes, staleness_ns: int) -> bytes | Declined | None:
        return self.try_get(bucket, key, self._confirmation.min_revision(self.clock.now() - staleness_ns))

    @property
    def has_direct_queries(self) -> bool:
        return self.connection.mapped_reader is not None

    def try_query[R](self, query: Query[R], min_revision: int | None) -> R | Declined:
        """Like ``try_get``, for the result of *query*."""
        connection = self.connection
        mapped_reader, client = connection.mapped_reader, connection.client
        if mapped_reader is None or not client.guard.is_open:
            return DECLINED
        if min_revision is not None:
            if (seen := client.calls.min_read_revision()) is None:
                return DECLINED
            min_revision = max(min_revision, seen, connection.blocking_client.revision)
        return mapped_reader.try_query(query, min_revision)

    def try_read_point(self) -> ReadPoint | None:
        """Return the point of the latest committed state, or None if the event loop should ask for it."""
        if (found := self.try_query(TransactionQuery(), None)) is not DECLINED:
            return found[0]
        # The event loop can send the requests of several threads at once, and finds out the data version.
        if self.connection.blocking_client.is_busy or self.data_version < TransactionCommand.since:
            return None
        return self.query_at(TransactionQuery(), None)[0]

    def get_local(self, bucket: bytes, key: bytes) -> bytes | None:
        return self.query_local(ValueQuery(bucket, key))

    # ------------------------------------------------------------------ watches, views and backups

    def new_cursor(
        self, bucket: bytes, prefix: bytes, since: int, *, previous: bool, cluster_id: str | None
    ) -> RpcCursor:
        return RpcCursor(self.connection, (bucket, prefix, previous), since, cluster_id)

    def new_waiter(self, bucket: bytes, keys: Sequence[bytes], kind: int) -> RpcWaiter:
        return RpcWaiter(self.connection, "element", (bucket, keys, kind))

    def new_job_waiter(self, name: bytes) -> RpcWaiter:
        return RpcWaiter(self.connection, "job", (name,))

    def new_message_source(self, channels: tuple[bytes, ...], patterns: tuple[bytes, ...]) -> RpcMessageSource:
        return RpcMessageSource(self.connection, channels, patterns)

    def new_snapshot(self) -> RpcSnapshot:
        return RpcSnapshot(self.connection)

    async def backup(self, *, local: bool) -> AsyncGenerator[bytes]:
        connection = self.connection
        handle, number = connection.new_handle(), 0
        try:
            while block := await connection.call("backup", handle, number, local):
                yield block
                number += 1
        finally:
            with suppress(Closed):
                connection.close_handle(handle)

    # ------------------------------------------------------------------ locks

    @property
    def held_leases(self) -> HeldLeases:
        return self.connection.held_leases

    def new_lease(self, command: Acquire, on_lost: Callable[[], object]) -> LockLease:
        return LockLease(_LockWrites(self), TaskSleeper(None, self.clock), command, self._wait_for_lock, on_lost)

    async def _wait_for_lock(self, name: bytes, token: bytes) -> None:
        """Wait until the waiter with *token* may be able to acquire the lock *name*, or the long poll times out."""
        await self.connection.call("turn", name, token, self.connection.long_poll_ns)

    # ------------------------------------------------------------------ the node itself

    async def wait_ready(self) -> None:
        is_shared, reason, delay_s = self.connection.mapped_reader is not None, None, READY_RETRY_S_MIN
        try:
            while True:
                try:
                    # This comes first, because a node without a cluster answers nothing while a read waits.
                    if not is_shared or (reason := await self.not_ready_reason()) is None:
                        await self.wait_for_cluster()
                        # A shared node is this machine's member, so its programs also wait for autopilot.
                        if not is_shared or await self.not_ready_reason() is None:
                            return
                except Fenced:
                    raise
                except NoLeader, Overloaded:
                    reason = None
                await trio.sleep(delay_s := min(1.5 * delay_s, READY_RETRY_S_MAX))
        except trio.Cancelled as cancelled:
            if is_shared:
                cancelled.add_note(f"still waiting for {reason or 'the leader to reply'}")
            raise

    async def not_ready_reason(self) -> str | None:
        """Return what a shared node is waiting for, or None if it is ready."""
        reason: str | None = msgspec.msgpack.decode(await self.connection.call("not_ready_reason"))
        return reason

    def status(self) -> NodeStatus:
        return msgspec.msgpack.decode(self.connection.checked_blocking_client().call_node("status"), type=NodeStatus)

    async def settings(self) -> dict[str, str]:
        """Return the node's settings, as formatted by ``describe_node``."""
        return msgspec.msgpack.decode(await self.connection.call("settings"), type=dict[str, str])

    async def metrics(self) -> Metrics:
        return msgspec.msgpack.decode(await _call_admin(self.connection.client, "metrics"), type=Metrics)

    async def report(self) -> dict[str, MemberReport]:
        return msgspec.msgpack.decode(await _call_admin(self.connection.client, "report"), type=dict[str, MemberReport])

    async def membership(self) -> _RpcMembership:
        self.connection.client.check_writable()
        return _RpcMembership(self.connection.client)


def _invalidate_fences(data: bytes, revoked: set[int]) -> bytes:
    """Replace the *revoked* fencing tokens in the command *data* with one that the cluster never issues."""
    command = decode_command(data)
    if not isinstance(command, TransactionCommand):
        return data
    conditions = [
        replace(each, fence=INTEGER_MAX) if isinstance(each, Fence) and each.fence in revoked else each
        for each in command.conditions
    ]
    return encode_command(replace(command, conditions=tuple(conditions)))


@attrs.frozen
class _LockWrites:
    """Sends lock commands to a remote node.

    They have their own ``WriteBackend`` because they need a newer version of the RPC protocol than other commands.
    """

    backend: RpcBackend
    value_bytes_max: int = 0

    @property
    def data_version(self) -> int:
        return self.backend.data_version

    def wait_for_cluster(self) -> Awaitable[object]:
        return self.backend.wait_for_cluster()

    def request_version(self, version: int) -> Awaitable[object]:
        return self.backend.request_version(version)

    def submit(self, command: CommandSource) -> Awaitable[bytes]:
        return self.backend.submit(command)


@attrs.frozen
class _RpcMembership:
    """Changes the cluster's members and leader through a node in another process."""

    client: RpcClient

    async def add(self, address: str, *, learner: bool) -> str:
        return msgspec.msgpack.decode(await _call_admin(self.client, "add_member", address, learner), type=str)

    async def remove(self, name: str) -> None:
        await _call_admin(self.client, "remove_member", name)

    async def replace(self, name: str, by: str) -> None:
        await _call_admin(self.client, "replace_member", name, by)

    async def promote(self, name: str) -> None:
        await _call_admin(self.client, "promote_member", name)

    async def transfer(self, to: str | None) -> None:
        await _call_admin(self.client, "transfer_leadership", to)


def _call_admin(client: RpcClient, method: str, *arguments: str | bool | None) -> Awaitable[bytes]:
    """Call the ``Node`` method *method* in the node's process. Every RPC version supports these calls."""
    return client.call_node(method, msgspec.msgpack.encode(arguments))
