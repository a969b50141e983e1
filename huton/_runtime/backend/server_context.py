"""The interface through which the Redis and HTTP servers use a node: data, status and administration."""

from __future__ import annotations

import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Final, Protocol

import attrs

from huton._runtime.backend.monitoring.connection_stats import ConnectionStats
from huton._runtime.backend.monitoring.lease_ages import LeaseAges
from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.backend.monitoring.metrics_history import MetricsHistory
from huton._runtime.backend.monitoring.status import MemberReport, NodeStatus, StatusDetails, Verification
from huton._runtime.backend.replica_backend import LocalReplica
from huton._runtime.backend.submit import WatchBackend
from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.reactor import Reactor
from huton._util.log_limiter import RateLimitedLog
from huton._util.system.loggers import get_logger
from huton.config import Address
from huton.core.access.credentials import Credentials
from huton.core.kv.commands import Acquire

log: Final = get_logger("huton.frontends")


class Certificates(Protocol):
    """The parts of ``CertificateReloader`` that the servers use."""

    only_renewals: bool

    def add_server_context(self, context: ssl.SSLContext) -> None: ...

    def renewed(self, context: ssl.SSLContext) -> ssl.SSLContext: ...

    def request_reload(self) -> None: ...


class NodeAdmin(Protocol):
    """The status and administration methods of ``huton.Node``, which documents them."""

    @property
    def address(self) -> Address: ...

    def status(self) -> NodeStatus: ...

    def backup(self, *, local: bool = False) -> AsyncGenerator[bytes]: ...

    async def wait_ready(self) -> None: ...

    async def metrics(self) -> Metrics: ...

    async def report(self) -> dict[str, MemberReport]: ...

    async def add_member(self, address: str | Address, *, learner: bool = False) -> str: ...

    async def remove_member(self, name: str) -> None: ...

    async def replace_member(self, name: str, by: str) -> None: ...

    async def promote_member(self, name: str) -> None: ...

    async def transfer_leadership(self, to: str | None = None) -> None: ...


class OtherRedisPorts(Protocol):
    """The interface of ``huton._runtime.node.transport.redis_ports.RedisPorts``, which documents it."""

    has_sentinel_clients: bool
    on_announced: Callable[[str, Address], None]

    def announce(self, address: Address, *, has_sentinel_clients: bool) -> None: ...

    def serving(self) -> dict[str, Address]: ...


@attrs.frozen
class ServerContext:
    """The parts of a node that its servers use. Created by ``LocalBackend.server_context``.

    Attributes:
        admin: status and administration methods.
        backend: the backend for callers in trio tasks.
        clock, reactor: the node's clock and reactor.
        reactor_backend: the backend for coroutines that the reactor drives.
        status_details: returns human-readable status information.
        warning_log: the rate-limited log for warnings about clients.
        connection_stats: each server's counters, by protocol name.
        metrics_history: recent metrics samples; updated only while a task runs it.
        lease_ages: measures how long jobs have been running.
        acquire_lock: acquires a lock for a client; see ``ClientLockService.acquire``.
        verify_members: compares the whole states of all members, within a timeout in seconds.
        credentials: the named credentials, if the node has a credentials file.
        is_ready_but_delayed: returns whether only a long command keeps the node from serving a linearizable read.
        make_key_context: returns a TLS context for the given host names, if the node has a cluster key.
        is_in_contact: returns whether the node is open and has recently heard from its cluster.
        become_broker: makes the node keep space for the results of the jobs in Redis collections.
        redis_ports: the Redis ports of the other members.
        compact_member: has the named member compact its files, and returns their size before and after.
        certificates: reloads the node's TLS files, if it has any.
        is_fenced: returns whether a later instance has taken over the node's restore on start.
    """

    admin: NodeAdmin
    backend: LocalReplica
    clock: Clock
    reactor: Reactor
    reactor_backend: WatchBackend
    status_details: Callable[[], StatusDetails]
    warning_log: RateLimitedLog
    connection_stats: dict[str, ConnectionStats]
    metrics_history: MetricsHistory
    lease_ages: LeaseAges = attrs.field(factory=LeaseAges, kw_only=True)
    acquire_lock: Callable[[Acquire, float, Callable[[], Awaitable[object]]], Awaitable[int]]
    verify_members: Callable[[float], Awaitable[Verification]]
    credentials: Credentials | None = None
    is_ready_but_delayed: Callable[[], bool] = lambda: False
    make_key_context: Callable[[Sequence[str]], ssl.SSLContext] | None = None
    is_in_contact: Callable[[], bool] = lambda: True
    become_broker: Callable[[], None] = lambda: None
    redis_ports: OtherRedisPorts = attrs.field(kw_only=True)
    compact_member: Callable[[str], Awaitable[tuple[int, int]]] = attrs.field(kw_only=True)
    certificates: Certificates | None = None
    is_fenced: Callable[[], bool] = lambda: False
