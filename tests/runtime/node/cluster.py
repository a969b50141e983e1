"""A cluster of real nodes in the test process, for tests of the node and the layers above it.

    async with local_cluster(tmp_path) as cluster:          # n1, n2, n3 on loopback, LMDB under tmp_path
        await cluster.ready()                               # all nodes serve linearizable reads
        node = cluster.node("n2")
        leader = await cluster.leader()                     # the name of the agreed leader
        await cluster.stop(leader)                          # cancels the node
        await cluster.start(leader)                         # same directory, same address

The nodes run in the caller's trio run and stop when the block ends. Election timeouts are short, so a failover takes
about 0.5 s. A cluster with several members runs on a ``SteadyClock``, so that a busy machine does not cause elections.
Other nodes that ``open_node`` starts during the block share that clock. Import it as ``tests.runtime.node.cluster``.
"""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, Final

import attrs
import pytest
import trio

from huton._api.node import Node
from huton._api.open import open_node
from huton._runtime.eventloop.env import Env
from huton.config import Address, Config
from huton.errors import MemberRemoved
from tests.support.ports import worker_ports
from tests.support.steady_clock import SteadyClock
from tests.support.waiting import DEADLINE_S, until

__all__ = [
    "LocalCluster",
    "free_address",
    "local_cluster",
    "local_contents",
    "single_node_config",
    "wait_caught_up",
    "write",
]

PORTS: Final = worker_ports(range(12_000, 20_000))
"""Ports below the ephemeral range, so that an outgoing connection cannot take one before its listener is bound."""

_numbers: Final = count(os.getpid() * 997)  # Concurrent pytest runs begin at different ports.


def free_address() -> Address:
    """Return an unused loopback address, a different one on each call."""
    for number in _numbers:
        port = PORTS[number % len(PORTS)]
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return Address("127.0.0.1", port)
    raise AssertionError("unreachable")


async def wait_caught_up(cluster: LocalCluster) -> None:
    """Return once every running node has applied the same index."""
    await until(
        lambda: len({node.status().applied_index for node in cluster.nodes.values()}) == 1, "equal applied indexes"
    )


async def write(node: Node, count: int, *, begin: int = 0) -> None:
    """Write *count* keys to the bucket ``b`` from 50 concurrent tasks."""

    async def some(first: int) -> None:
        for number in range(first, begin + count, 50):
            await node.bucket("b").set(b"%05d" % number, b"value %d" % number * 30)

    async with trio.open_nursery() as nursery:
        for first in range(begin, begin + 50):
            nursery.start_soon(some, first)


def local_contents(node: Node) -> list[tuple[bytes, bytes]]:
    """Return the contents of the bucket ``b`` in the local state of *node*."""
    return [(entry.key, entry.value) for entry in node.bucket("b").scan_local()]


def single_node_config(directory: Path, **settings: Any) -> Config:
    """Return the configuration of a single-node cluster."""
    config = Config(name="n1", data_dir=directory, bind=Address("127.0.0.1", 0), expect=1, map_size_bytes=1 << 30)
    defaults = {"election_timeout": 0.1, "heartbeat_interval": 0.02, "request_timeout": DEADLINE_S}
    return attrs.evolve(config, **(defaults | settings))


class LocalCluster:
    """Nodes n1 to nN, created by ``local_cluster``. A node that is removed from the cluster stops without an error."""

    def __init__(self, directory: Path, configs: dict[str, Config], nursery: trio.Nursery) -> None:
        self.directory = directory
        self.configs = configs
        self.clock = SteadyClock()
        self._nursery = nursery
        self._nodes: dict[str, tuple[Node, trio.CancelScope, trio.Event]] = {}

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes, running or not."""
        return tuple(self.configs)

    @property
    def nodes(self) -> dict[str, Node]:
        """The running nodes by name."""
        return {name: node for name, (node, _, _) in self._nodes.items()}

    def node(self, name: str) -> Node:
        """Return a running node."""
        return self._nodes[name][0]

    async def start(self, *names: str, env: Env | None = None) -> None:
        """Start the named nodes (default: all), and wait until they are listening."""
        for name in names or self.names:
            node, scope, gone = await self._nursery.start(self._run, self.configs[name], env)
            self._nodes[name] = (node, scope, gone)

    async def stop(self, *names: str) -> None:
        """Stop the named nodes (default: all running), and wait until they have shut down."""
        stopping = [self._nodes.pop(name) for name in names or tuple(self._nodes)]
        for _, scope, _ in stopping:
            scope.cancel()
        for _, _, gone in stopping:
            await gone.wait()

    async def ready(self) -> None:
        """Return once every running node serves linearizable reads."""
        with trio.fail_after(DEADLINE_S):
            for node in self.nodes.values():
                await node.wait_ready()

    async def leader(self) -> str:
        """Return the name of the leader that all running nodes agree on."""
        return await until(self._agreed_leader, "a leader that all agree on")

    async def sleep_at_least(self, seconds: float) -> None:
        """Let time pass on the nodes' steady clock, which can be slower than the real one."""
        await self.clock.sleep_until(self.clock.now() + round(seconds * 1e9))

    def _agreed_leader(self) -> str:
        leaders = {node.status().leader or "" for node in self.nodes.values()}
        return leaders.pop() if len(leaders) == 1 and leaders <= self._nodes.keys() else ""

    async def _run(self, config: Config, env: Env | None, *, task_status: trio.TaskStatus[Any]) -> None:
        gone = trio.Event()
        try:
            with trio.CancelScope() as scope, suppress(MemberRemoved):
                async with open_node(config, env=env) as node:
                    task_status.started((node, scope, gone))
                    await trio.sleep_forever()
        finally:
            gone.set()


@asynccontextmanager
async def local_cluster(
    directory: Path, size: int = 3, *, start: bool = True, steady: bool = True, **settings: Any
) -> AsyncIterator[LocalCluster]:
    """Run *size* nodes under *directory* during the block.

    Args:
        directory: contains one data directory per node, named after the node.
        size: the number of nodes, which are all initial members.
        start: whether to start all nodes; if not, see ``LocalCluster.start``.
        steady: whether to use the ``SteadyClock``, which falls far behind under constant writes to a slow disk.
        settings: ``Config`` fields for all nodes.
    """
    addresses = {f"n{number}": free_address() for number in range(1, size + 1)}
    defaults: dict[str, Any] = {
        "expect": size,
        "peers": tuple(addresses.values()),
        "election_timeout": 0.3,
        "heartbeat_interval": 0.05,
        "request_timeout": DEADLINE_S,
        "map_size_bytes": 1 << 30,
    }
    base = Config(name="n0", data_dir=directory, **(defaults | settings))
    configs = {
        name: attrs.evolve(base, name=name, data_dir=directory / name, bind=address)
        for name, address in addresses.items()
    }
    async with trio.open_nursery() as nursery:
        cluster = LocalCluster(directory, configs, nursery)
        with pytest.MonkeyPatch.context() as patch:
            if steady and size > 1:  # The direct reads of a sole member compare its clock with the system clock.
                patch.setattr("huton._api.embedded.system_env", cluster.clock.env)
            if start:
                await cluster.start()
            yield cluster
        nursery.cancel_scope.cancel()
