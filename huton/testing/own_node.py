"""The node that the test itself uses, and the methods that ``Cluster`` and ``SyncCluster`` take from it.

It belongs to no member, so faults only delay its calls.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import wraps
from random import Random
from typing import Any, Concatenate, Final, NoReturn

import trio

from huton import aio, sync
from huton._api.node import Node
from huton._runtime.backend.interface import Cursor
from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton._runtime.node.read_snapshots import ReadSnapshot, ReadSnapshots
from huton.config import Config
from huton.core.kv.queries import Query
from huton.core.raft.types import Member
from huton.errors import Conflict
from huton.testing.leader_replica import FollowingMessageCursor, FollowingWatchCursor, LeaderReplica
from huton.testing.runtime.cooperative_thread import CooperativeThread
from huton.testing.runtime.network import TEST_HOST
from huton.testing.simulated_node import BaseSimulatedBackend, SimulatedEnv, SimulatedPeers, VirtualClock
from huton.testing.simulation import Simulation

CONFIG: Final = Config(name=TEST_HOST, data_dir="simulated", expect=1)


def open_own_node(simulation: Simulation, thread: CooperativeThread) -> Node:
    """Return a node for the test. Call this function in the trio loop of *thread*; the node ends with that loop."""
    return Node(_OwnBackend(_OwnLocalNode(simulation, thread)))


class _OwnLocalNode:
    """Implements ``LocalNodeProtocol`` on the member that is the most recent at the moment."""

    config: Final = CONFIG
    version_hold: Final = None

    def __init__(self, simulation: Simulation, thread: CooperativeThread) -> None:
        members = tuple(simulation.world.members.values())
        self.driver: Final = LeaderReplica(members, thread, simulation.requests)
        self.guard: Final = ThreadGuard()
        self.env: Final = SimulatedEnv(VirtualClock(thread), Random(f"{simulation.seed} {TEST_HOST}"))
        self.bootstrapped: Final = trio.Event()
        self.bootstrapped.set()
        cluster_info = members[0].storage.cluster_info
        self.cluster_id: Final = None if cluster_info is None else cluster_info.cluster_id
        # No task expires the views, because a fault can delay the test for any time.
        self._read_snapshots = ReadSnapshots(self.env.clock, 0, self.guard)

    @property
    def me(self) -> Member:
        member = self.driver.member
        return Member(member.world.ids[member.name], f"{member.name}:7420")

    @property
    def peers(self) -> SimulatedPeers:
        return SimulatedPeers(self.driver.member)

    async def run(self, listeners: object, *, task_status: trio.TaskStatus[None]) -> NoReturn:
        raise AssertionError("the test's node is never started")

    async def transfer_before_shutdown(self) -> None:
        """Do nothing: this node is no member."""

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None:
        # A nursery around the test would wrap its errors in groups.
        trio.lowlevel.spawn_system_task(work, *args, context=copy_context())

    async def wait_for_driver(self) -> LeaderReplica:
        return self.driver

    def report_not_ready(self) -> str:
        return "a leader to answer"

    def open_read_snapshot(self) -> ReadSnapshot:
        replica = self.driver.replica
        return self._read_snapshots.open(replica.state, replica.revision, replica.cluster_time)


class _OwnBackend(BaseSimulatedBackend):
    def __init__(self, node: _OwnLocalNode) -> None:
        super().__init__(node, node.driver)
        self._leader: Final = node.driver

    def query_at[R](self, query: Query[R], revision: int) -> R:
        if not self._leader.is_any_running or self._leader.revision < revision:
            raise Conflict("the member that served this transaction has crashed; nothing was written")
        return super().query_at(query, revision)

    def was_delayed_since(self, time: int) -> bool:
        return False

    def new_cursor(  # type: ignore[override]  # a ``Backend`` may return any ``Cursor``
        self, bucket: bytes, prefix: bytes, since: int, *, previous: bool, cluster_id: str | None
    ) -> Cursor:
        replica = self._leader.pinned()
        cursor = WatchCursor(replica, bucket, prefix, since, previous=previous, cluster_id=cluster_id)
        return FollowingWatchCursor(cursor, replica)

    def new_message_source(self, channels: tuple[bytes, ...], patterns: tuple[bytes, ...]) -> FollowingMessageCursor:
        return FollowingMessageCursor(self._leader.pinned(), channels, patterns)


class NodeOwner(ABC):
    """An object that has the methods of its node."""

    @abstractmethod
    def _node(self) -> Node | aio.Node | sync.Node: ...


def _delegate(method: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method of a ``NodeOwner`` that calls its node's version of *method*."""

    @wraps(method, assigned=("__name__",))  # The node's docstring would describe errors that are retried here.
    def call(self: NodeOwner, /, *args: object, **kwargs: object) -> object:
        __tracebackhide__ = True
        return getattr(self._node(), method.__name__)(*args, **kwargs)

    return call


def _delegate_typed[**P, R](method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """Like ``_delegate``, and keep the types. That needs a method without overloads, for only one runtime."""
    return _delegate(method)


class AsyncNodeMethods(NodeOwner):
    """The methods of a node on trio or asyncio, except ``bucket`` and ``queue``."""

    backup = _delegate_typed(Node.backup)
    buckets = _delegate_typed(Node.buckets)
    lead = _delegate(Node.lead)
    lock = _delegate(Node.lock)
    members = _delegate_typed(Node.members)
    publish = _delegate_typed(Node.publish)
    queues = _delegate_typed(Node.queues)
    rate_limit = _delegate_typed(Node.rate_limit)
    semaphore = _delegate(Node.semaphore)
    subscribe = _delegate(Node.subscribe)
    transact = _delegate(Node.transact)
    transaction = _delegate(Node.transaction)
    view = _delegate(Node.view)
    view_local = _delegate(Node.view_local)
    wait_ready = _delegate_typed(Node.wait_ready)


class SyncNodeMethods(NodeOwner):
    """The methods of a node of ``huton.sync``, except ``bucket`` and ``queue``."""

    backup = _delegate_typed(sync.Node.backup)
    buckets = _delegate_typed(sync.Node.buckets)
    lead = _delegate_typed(sync.Node.lead)
    lock = _delegate_typed(sync.Node.lock)
    members = _delegate_typed(sync.Node.members)
    publish = _delegate_typed(sync.Node.publish)
    queues = _delegate_typed(sync.Node.queues)
    rate_limit = _delegate_typed(sync.Node.rate_limit)
    semaphore = _delegate_typed(sync.Node.semaphore)
    subscribe = _delegate(sync.Node.subscribe)
    transact = _delegate(sync.Node.transact)
    transaction = _delegate_typed(sync.Node.transaction)
    view = _delegate_typed(sync.Node.view)
    view_local = _delegate_typed(sync.Node.view_local)
    wait_ready = _delegate_typed(sync.Node.wait_ready)
