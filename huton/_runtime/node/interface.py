"""``LocalNodeProtocol``: the part of ``LocalNode`` that the simulated nodes of ``huton.testing`` implement too."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random  # noqa: TID251  # used only as a type
from typing import Protocol

import trio

from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton._runtime.node.read_snapshots import ReadSnapshot
from huton.config import Config
from huton.core.raft.types import Member, NodeId
from huton.core.replica import Replica


class _Env(Protocol):
    @property
    def clock(self) -> Clock: ...

    @property
    def random(self) -> Random: ...


class _Driver(Protocol):
    @property
    def replica(self) -> Replica: ...

    def confirm_read(self) -> Awaitable[object]: ...


class _Peers(Protocol):
    def address(self, node: NodeId, /) -> str | None: ...

    def is_reachable(self, node: NodeId, /) -> bool: ...


class _VersionHold(Protocol):
    def held_until(self, version: int, /) -> float | None: ...


class LocalNodeProtocol(Protocol):
    """A node that runs in this process. ``LocalNode`` documents the methods and attributes."""

    @property
    def config(self) -> Config: ...

    @property
    def env(self) -> _Env: ...

    @property
    def guard(self) -> ThreadGuard: ...

    @property
    def me(self) -> Member: ...

    @property
    def cluster_id(self) -> bytes | None: ...

    @property
    def version_hold(self) -> _VersionHold | None: ...

    @property
    def bootstrapped(self) -> trio.Event: ...

    @property
    def driver(self) -> _Driver | None: ...

    @property
    def peers(self) -> _Peers: ...

    async def run(
        self, listeners: list[trio.abc.Listener[trio.abc.Stream]], *, task_status: trio.TaskStatus[None]
    ) -> None: ...

    async def transfer_before_shutdown(self) -> None: ...

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None: ...

    async def wait_for_driver(self) -> _Driver: ...

    def report_not_ready(self) -> str: ...

    def open_read_snapshot(self) -> ReadSnapshot: ...
