"""The backend of a node that runs in this process; see ``huton._runtime.backend.interface``."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import trio

from huton._runtime.backend.backup_stream import stream_backup
from huton._runtime.backend.interface import Confirmation, Membership
from huton._runtime.backend.leases.client_locks import ClientLockService
from huton._runtime.backend.leases.lock_lease import LockLease, local_lease
from huton._runtime.backend.leases.lock_tasks import HeldLeases, TaskSleeper
from huton._runtime.backend.monitoring.connection_stats import ConnectionStats
from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.backend.monitoring.metrics_history import MetricsHistory
from huton._runtime.backend.monitoring.status import MemberReport, NodeStatus
from huton._runtime.backend.monitoring.status_builder import (
    add_storage_metrics,
    build_member_reports,
    build_status,
    build_status_details,
    collect_metrics,
)
from huton._runtime.backend.replica_backend import LocalReplica, ReplicaBackend
from huton._runtime.backend.server_context import Certificates, NodeAdmin, ServerContext, log
from huton._runtime.backend.verify import verify_members
from huton._runtime.backend.waiting.job_waiter import JobWaiter
from huton._runtime.backend.waiting.waiters import Waiter
from huton._runtime.eventloop.interrupts import finish_despite_ctrl_c, run_in_background
from huton._runtime.eventloop.slices import TaskRunner
from huton._runtime.node.admin import MembershipAdmin
from huton._runtime.node.backend import ReactorBackend, TaskBackend
from huton._runtime.node.interface import LocalNodeProtocol
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.read_snapshots import ReadSnapshot
from huton._runtime.node.thread_writes import WriteInbox
from huton._util.declined import DECLINED, Declined
from huton._util.log_limiter import RateLimitedLog
from huton.config import Address, parse_address
from huton.core.kv.commands import Acquire
from huton.core.kv.limits import check_revision
from huton.core.kv.queries import FindQuery, PageQuery, Query, ReadContext, ReadPoint
from huton.core.statemachine import StateReader
from huton.errors import Fenced, NoLeader, Overloaded


class InProcessBackend(ReplicaBackend, ABC):
    """The part of ``NodeBackend`` that a real and a simulated node have in common."""

    has_direct_queries = False

    def __init__(self, node: LocalNodeProtocol, replica: LocalReplica) -> None:
        super().__init__(replica)
        self.name: Final = node.config.name
        self.guard: Final = node.guard
        self.clock: Final = node.env.clock
        self.random: Final = node.env.random
        self.held_leases: Final = HeldLeases()
        self.start_soon: Final = node.start_soon
        self.on_backup: Callable[[], None] = lambda: None
        self._node = node
        self._confirmation = Confirmation()

    @asynccontextmanager
    async def run(
        self, listeners: list[trio.abc.Listener[trio.abc.Stream]], finish: Callable[[], Awaitable[None]] | None = None
    ) -> AsyncIterator[None]:
        """Run the node in the background during the block.

        At the end, even after a cancellation, release its locks, call *finish*, and transfer its leadership.
        """
        async with run_in_background(partial(self._node.run, listeners)):
            try:
                yield
            finally:
                try:
                    await finish_despite_ctrl_c(self._release_leases)
                finally:
                    try:
                        if self.guard.is_open and finish is not None:
                            await finish()
                    finally:
                        await self._node.transfer_before_shutdown()

    async def _release_leases(self) -> None:
        if self.guard.is_open:
            await self.held_leases.release_all(lambda: self.guard.is_open and self.status().leader)

    @property
    def last_write(self) -> int:
        """See ``Revisions.last_write``."""
        driver = self._node.driver
        return 0 if driver is None else driver.replica.revisions.last_write

    @property
    def is_disputed(self) -> bool:
        """Whether this member's state differs from another member's, and no majority confirms it."""
        driver = self._node.driver
        return driver is not None and driver.replica.comparison.is_disputed

    @property
    def address(self) -> Address:
        return parse_address(self._node.me.address)

    @property
    def cluster_id(self) -> str | None:
        cluster_id = self._node.cluster_id
        return None if cluster_id is None else cluster_id.hex()

    async def query[R](self, query: Query[R], min_revision: int | None = None) -> R:
        started_at = self.clock.now()
        result = await super().query(query, min_revision)
        if min_revision is None:
            self._confirmation = Confirmation(started_at, self.replica.revision)
        return result

    def try_get_recent(self, bucket: bytes, key: bytes, staleness_ns: int) -> bytes | Declined | None:
        return self.try_get(bucket, key, self._recent_revision(staleness_ns))

    def _recent_revision(self, staleness_ns: int) -> int | None:
        """Return the ``min_revision`` for ``try_get_recent``."""
        driver = self._node.driver
        if driver is None or driver.replica.lags_acknowledged_writes:
            return None
        return self._confirmation.min_revision(self.clock.now() - staleness_ns)

    def was_delayed_since(self, time: int) -> bool:
        driver = self._node.driver
        return driver is not None and driver.replica.long_entries.was_delayed_since(time)

    def new_lease(self, command: Acquire, on_lost: Callable[[], object]) -> LockLease:
        return local_lease(self.replica, TaskSleeper(self.replica, self.clock), command, on_lost)

    def new_waiter(self, bucket: bytes, keys: Sequence[bytes], kind: int) -> Waiter:
        return Waiter(self.replica, bucket, keys, kind)

    def new_job_waiter(self, name: bytes) -> JobWaiter:
        return JobWaiter(self.replica, name)

    def new_snapshot(self) -> _LocalSnapshot:
        return _LocalSnapshot(self._node, self)

    def backup(self, *, local: bool) -> AsyncGenerator[bytes]:
        return stream_backup(self._node, local=local, on_start=self.on_backup)

    async def wait_ready(self) -> None:
        node = self._node
        node.guard.check_task()
        try:
            await node.bootstrapped.wait()
            while True:
                driver = await node.wait_for_driver()
                try:
                    await driver.confirm_read()
                except Fenced:
                    raise
                except NoLeader, Overloaded:
                    await trio.sleep(node.config.heartbeat_interval)
                else:
                    if not driver.replica.autopilot.delays_readiness:
                        return
                    await trio.sleep(node.config.heartbeat_interval / 4)
        except trio.Cancelled as cancelled:
            cancelled.add_note(f"still waiting for {node.report_not_ready()}")
            raise

    def status(self) -> NodeStatus:
        self.guard.check_process()
        status = build_status(self._node)
        # In another thread the state can change while the status is built, so repeat until two results agree.
        while not self.guard.in_loop_thread and status != (again := build_status(self._node)):
            status = again
        return status

    @abstractmethod
    async def metrics(self) -> Metrics: ...

    @abstractmethod
    async def report(self) -> dict[str, MemberReport]: ...

    @abstractmethod
    async def membership(self) -> Membership: ...


class LocalBackend(InProcessBackend):
    """The backend of *node*, a real (not simulated) node that runs in this process.

    Attributes:
        thread_writer: accepts the writes of other threads.
        warning_log, connection_stats, certificates: used by the node's Redis and HTTP servers, if there are any.
    """

    has_direct_queries = True

    def __init__(self, node: LocalNode) -> None:
        super().__init__(node, TaskBackend(node))
        self._runner = TaskRunner()
        self.core: Final = node
        self.thread_writer: Final = WriteInbox(node)
        self.warning_log: Final = RateLimitedLog(log.warning)
        self.connection_stats: Final[dict[str, ConnectionStats]] = {}
        self.certificates: Certificates | None = None
        self.try_get = node.direct_reads.try_get  # type: ignore[method-assign]  # a wrapper would add a call
        self.try_query: Final = node.direct_reads.try_query

    async def query[R](self, query: Query[R], min_revision: int | None = None) -> R:
        since = None if min_revision is None else check_revision(min_revision)
        is_short_scan = type(query) is FindQuery or (type(query) is PageQuery and query.limit is not None)
        result = self.try_query(query, since, may_scan=is_short_scan and self.guard.in_loop_thread)
        if result is DECLINED:
            return await super().query(query, min_revision)
        await self.checkpoint()
        return result

    def try_read_point(self) -> ReadPoint | None:
        """Return the point of the latest committed state, or None if only the event loop can. For any thread."""
        reads = self.core.direct_reads
        grant = reads.grant
        if grant is None or not (grant.is_linearizable or reads.is_leased(grant)):
            return None
        return grant.revision, grant.cluster_time

    def server_context(self, admin: NodeAdmin) -> ServerContext:
        """Return the interface to this node that the Redis and HTTP servers use."""
        node = self.core
        return ServerContext(
            admin,
            self.replica,
            self.clock,
            node.reactor,
            ReactorBackend(node),
            partial(build_status_details, node),
            self.warning_log,
            self.connection_stats,
            MetricsHistory(self.clock, self.collect_metrics),
            ClientLockService(node, self.replica).acquire,
            partial(verify_members, node, self.replica),
            node.credentials,
            lambda: node.driver is not None and node.driver.is_ready_but_delayed,
            None if node.keys is None else node.keys.make_server_context,
            self._is_in_contact,
            partial(setattr, node, "is_broker", True),
            redis_ports=node.redis_ports,
            compact_member=node.compact_member,
            certificates=self.certificates,
            is_fenced=lambda: node.fence is not None,
        )

    def _is_in_contact(self) -> bool:
        driver = self.core.driver
        return driver is not None and driver.is_open and driver.replica.contact.is_in_contact(self.clock.now())

    async def metrics(self) -> Metrics:
        return await add_storage_metrics(self.core, self.collect_metrics())

    def collect_metrics(self) -> Metrics:
        """Return the node's counters, without accessing its disk or data."""
        return collect_metrics(self.core, self.connection_stats, self.warning_log)

    async def report(self) -> dict[str, MemberReport]:
        return build_member_reports(await (await self.membership()).query_progress())

    async def membership(self) -> MembershipAdmin:
        await self.core.wait_for_driver()
        return self.core.members


class _LocalSnapshot:
    """Holds the point-in-time state that a ``View`` reads from *node*, a node in this process."""

    is_remote = False

    def __init__(self, node: LocalNodeProtocol, backend: InProcessBackend) -> None:
        self.revision = 0
        self._node = node
        self._backend = backend
        self._snapshot: ReadSnapshot | None = None
        self._token: trio.lowlevel.TrioToken | None = None

    def open(self) -> None:
        self._snapshot = self._node.open_read_snapshot()
        self._token = trio.lowlevel.current_trio_token()
        self.revision = self._snapshot.revision

    def state(self) -> StateReader:
        assert self._snapshot is not None, "the snapshot was opened"
        return self._snapshot.state()

    def query_local[R](self, query: Query[R]) -> R:
        assert self._snapshot is not None, "the snapshot was opened"
        return query.evaluate(ReadContext(self._snapshot.state(), self._snapshot.cluster_time))

    def try_current[R](self, query: Query[R]) -> R | Declined:
        if self._snapshot is None or not self._snapshot.is_open or not isinstance(self._backend, LocalBackend):
            return DECLINED
        return self._backend.try_query(query, self.revision)

    def close(self, error: Exception | None = None) -> None:
        if self._snapshot is not None:
            self._snapshot.close(error)

    def close_soon(self) -> None:
        guard = self._node.guard

        def close() -> None:
            if guard.is_open:
                self.close()

        if guard.is_open and self._token is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(close)
