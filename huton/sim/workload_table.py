"""The table of all workloads, with the option, the clients and the checks of each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, Final

import attrs

from huton._runtime.backend.interface import TransactionBackend
from huton.core.replica.applier import AppliedState
from huton.sim.base_check import Check
from huton.sim.base_world import BaseWorld
from huton.sim.checks.app import AppModelCheck
from huton.sim.checks.autopilot import AutopilotFinishes, AutopilotRules
from huton.sim.checks.clients import Linearizability, LogOrderCheck
from huton.sim.checks.consumers import GroupDelivery
from huton.sim.checks.indexes import IndexLookups
from huton.sim.checks.limiters import RateLimitSafety, SemaphoreSafety
from huton.sim.checks.locks import LockLossDetected, LockSafety
from huton.sim.checks.membership import QuorumPreserved, RemovalNoticeTimely, ReplicatesOnlyToMembers
from huton.sim.checks.pops import PopConservation
from huton.sim.checks.size_limits import SizeLimits
from huton.sim.checks.state_machine import SnapshotEqualsReplay
from huton.sim.checks.transactions import Serializability, TransactionRevisionCheck
from huton.sim.checks.watching import WatchCompleteness
from huton.sim.checks.whole_state import WholeStateEqualsReplay
from huton.sim.model.member import SimMember
from huton.sim.options import Options
from huton.sim.process_backend import SimWriteBackend
from huton.sim.tcp.member import TcpNetwork
from huton.sim.tcp.streams import SimTcp
from huton.sim.workloads.app.client import AppClient
from huton.sim.workloads.archive import ArchiveWorkload
from huton.sim.workloads.backup_check import BackupScheduleCheck
from huton.sim.workloads.backups import BackupClient
from huton.sim.workloads.bank import BankClient, local_backend
from huton.sim.workloads.bitmaps import BitmapClient
from huton.sim.workloads.cache import CacheClient
from huton.sim.workloads.consumers import make_consumers
from huton.sim.workloads.datatypes.check import ValueModelCheck
from huton.sim.workloads.fleet import Fleet
from huton.sim.workloads.indexes import IndexClient
from huton.sim.workloads.jobs import make_job_clients
from huton.sim.workloads.kv import KeyValueClient
from huton.sim.workloads.limiters import LimiterClient
from huton.sim.workloads.locks import LockClient
from huton.sim.workloads.membership import OperatorClient
from huton.sim.workloads.messages import MessageClient
from huton.sim.workloads.pops import make_pop_clients
from huton.sim.workloads.queues.check import JobsCheck
from huton.sim.workloads.queues.lease_check import JobLeaseCheck
from huton.sim.workloads.queues.tries_check import JobTriesCheck
from huton.sim.workloads.remote.failover import ClientProgressCheck
from huton.sim.workloads.remote.redis_client import RedisClient
from huton.sim.workloads.remote.redis_guarantees import RedisGuaranteesClient
from huton.sim.workloads.remote.rpc import SimRpcClient
from huton.sim.workloads.remote.rpc_transactions import RpcTransactionBackend
from huton.sim.workloads.scripts import ScriptClient
from huton.sim.workloads.tenants import TenantClient
from huton.sim.workloads.value_types import CollectionClient
from huton.sim.workloads.watch import WatchClient


@attrs.frozen(kw_only=True)
class Workload:
    """One kind of simulated client.

    Attributes:
        option: the path in ``Options`` of the number of clients, or of a flag that adds them.
        label, guarantee: what the summary of a run calls the clients, and what it says is checked.
        start: takes the world and the number of clients, and returns the running clients.
        checks: a run has these checks only if it has a workload that lists them.
        violations: the names of the violations that the clients raise themselves.
        needs_tcp: whether the clients exist only in tier "wire".
        is_awaited: whether the run goes on until ``open``, each client's count of unfinished operations, is 0.
    """

    option: str
    label: str
    guarantee: str
    start: Callable[[BaseWorld, int], Sequence[Any]]
    checks: tuple[type[Check], ...] = ()
    violations: tuple[str, ...] = ()
    needs_tcp: bool = False
    is_awaited: bool = True

    def count(self, options: Options) -> int:
        """Return the number of clients in a run with *options*."""
        return 0 if self.needs_tcp and options.tier != "wire" else int(attrgetter(self.option)(options))


def _numbered(client: Callable[[BaseWorld, int], object]) -> Callable[[BaseWorld, int], Sequence[object]]:
    return lambda world, count: [client(world, number + 1) for number in range(count)]


def _key_value_client(world: BaseWorld, number: int) -> KeyValueClient:
    # The offset makes the values that the client writes differ from those in the initial state.
    return KeyValueClient(world, number + 99 if world.has_initial_state else number)


def _bank_client(world: BaseWorld, number: int) -> BankClient:
    return BankClient(world, number, partial(_bank_backend, world))


def _bank_backend(world: BaseWorld, number: int, member: SimMember) -> tuple[SimWriteBackend, TransactionBackend]:
    """Return the recorder of commands and the backend for the transaction client with the given *number*.

    If there is an RPC client with the same number, the transactions go through it. Otherwise they call the replica of
    *member* directly.
    """
    rpc_clients = world.workloads_of(SimRpcClient)
    if number > len(rpc_clients):
        return local_backend(world, number, member)
    backend = RpcTransactionBackend(world, rpc_clients[number - 1])
    return backend, backend


def _compare_archived(world: BaseWorld, state: AppliedState) -> None:
    data, whole = world.checks.find(SnapshotEqualsReplay), world.checks.find(WholeStateEqualsReplay)
    if data is not None and whole is not None:
        data.compare(next(iter(world.members.values())), state.index, state.overlay, "found in the archive")
        whole.compare_restored("a restore from the archive has", state)


def _streams(world: BaseWorld) -> SimTcp:
    assert isinstance(world.network, TcpNetwork)
    return world.network.streams


WORKLOADS: Final = (
    Workload(
        option="workload.clients",
        label="key-value client",
        guarantee="linearizability",
        start=_numbered(_key_value_client),
        checks=(LogOrderCheck, Linearizability),
    ),
    Workload(
        option="failover",
        label="failover test",
        guarantee="client progress",
        start=lambda world, _: [ClientProgressCheck(world, _streams(world))],
        violations=("client-progress",),
        needs_tcp=True,
        is_awaited=False,
    ),
    Workload(
        option="programs",
        label="remote client",
        guarantee="linearizability",
        start=_numbered(lambda world, number: SimRpcClient(world, _streams(world), number)),
        checks=(LogOrderCheck, Linearizability),
        violations=("program-reads",),
        needs_tcp=True,
    ),
    Workload(
        option="redis",
        label="Redis client",
        guarantee="linearizability",
        start=_numbered(lambda world, number: RedisClient(world, _streams(world), number)),
        checks=(LogOrderCheck, Linearizability),
        violations=("replies", "replies-kept", "client-gone"),
        needs_tcp=True,
    ),
    Workload(
        option="redis_guarantees",
        label="Redis transaction client",
        guarantee="WATCH isolation",
        start=lambda world, _: [RedisGuaranteesClient(world, _streams(world))],
        violations=("replies",),
        needs_tcp=True,
    ),
    Workload(
        option="workload.traders",
        label="transaction client",
        guarantee="serializability",
        start=_numbered(_bank_client),
        checks=(TransactionRevisionCheck, Serializability),
    ),
    Workload(
        option="workload.lockers",
        label="lock client",
        guarantee="mutual exclusion",
        start=_numbered(LockClient),
        checks=(LockSafety, LockLossDetected),
    ),
    Workload(
        option="workload.limiters",
        label="semaphore and rate limit client",
        guarantee="semaphore and rate limits",
        start=_numbered(LimiterClient),
        checks=(SemaphoreSafety, RateLimitSafety),
    ),
    Workload(
        option="workload.poppers",
        label="blocking pop client",
        guarantee="delivery of popped elements",
        start=lambda world, _: make_pop_clients(world),
        checks=(PopConservation,),
        violations=("pop-idle", "pop-order", "pop-timeout", "pop-wakeup"),
    ),
    Workload(
        option="workload.consumers",
        label="consumer group client",
        guarantee="delivery of stream entries",
        start=lambda world, _: make_consumers(world),
        checks=(GroupDelivery,),
    ),
    Workload(
        option="workload.workers",
        label="work queue client",
        guarantee="job delivery and retries",
        start=lambda world, _: make_job_clients(world),
        checks=(JobsCheck, JobLeaseCheck, JobTriesCheck),
        violations=("job-api",),
    ),
    Workload(
        option="workload.apps",
        label="random API client",
        guarantee="API results against a model",
        start=_numbered(AppClient),
        checks=(AppModelCheck, LockSafety),
    ),
    Workload(
        option="workload.cachers",
        label="cache client",
        guarantee="size limits and eviction order",
        start=_numbered(CacheClient),
        checks=(SizeLimits,),
    ),
    Workload(
        option="workload.collection_users",
        label="collection client",
        guarantee="collections against a model",
        start=_numbered(CollectionClient),
        checks=(ValueModelCheck,),
        is_awaited=False,
    ),
    Workload(
        option="workload.messengers",
        label="pub/sub client",
        guarantee="message delivery",
        start=_numbered(MessageClient),
        violations=("messages",),
    ),
    Workload(
        option="workload.scripters",
        label="Lua script client",
        guarantee="script results",
        start=_numbered(ScriptClient),
        violations=("scripts",),
    ),
    Workload(
        option="workload.bitmap_writers",
        label="bitmap client",
        guarantee="room for acknowledged writes",
        start=_numbered(BitmapClient),
        violations=("room",),
    ),
    Workload(
        option="workload.backup_writers",
        label="backup scheduler",
        guarantee="one backup at a time",
        start=_numbered(BackupClient),
        checks=(BackupScheduleCheck,),
    ),
    Workload(
        option="workload.tenants",
        label="tenant",
        guarantee="tenant isolation",
        start=_numbered(TenantClient),
        violations=("session-owners",),
    ),
    Workload(
        option="workload.watchers",
        label="watcher",
        guarantee="complete and ordered watches",
        start=_numbered(WatchClient),
        checks=(WatchCompleteness,),
        is_awaited=False,
    ),
    Workload(
        option="operators",
        label="operator",
        guarantee="safe membership changes",
        start=_numbered(OperatorClient),
        checks=(QuorumPreserved, RemovalNoticeTimely, ReplicatesOnlyToMembers),
    ),
    Workload(
        option="deployments",
        label="rolling deployment",
        guarantee="autopilot's decisions",
        start=lambda world, _: [Fleet(world)],
        checks=(
            AutopilotRules,
            AutopilotFinishes,
            QuorumPreserved,
            RemovalNoticeTimely,
            ReplicatesOnlyToMembers,
        ),
        is_awaited=False,
    ),
    Workload(
        option="workload.archive",
        label="continuous backup",
        guarantee="restores at any index",
        start=lambda world, _: [ArchiveWorkload(world, partial(_compare_archived, world))],
        violations=("archive",),
    ),
    Workload(
        option="workload.indexers",
        label="index client",
        guarantee="lookups and unique constraints",
        start=_numbered(IndexClient),
        checks=(IndexLookups,),
    ),
)
"""Clients start in the order of these rows, so a change of the order changes every saved run."""


def applicable_checks(checks: Sequence[type[Check]], options: Options) -> list[type[Check]]:
    """Return those of *checks* that a run with *options* needs."""
    listed = {check for workload in WORKLOADS for check in workload.checks}
    needed = {check for workload in WORKLOADS if workload.count(options) for check in workload.checks}
    return [check for check in checks if (check in needed or check not in listed) and check.applies_to(options)]
