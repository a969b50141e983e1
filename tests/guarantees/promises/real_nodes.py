"""Three real nodes in one trio loop on virtual time, for the routes that a simulated member does not have.

Their directories, servers and clients are real. Only the clock, the threads and the network are replaced. A blocking
read of a remote client would stop the loop, so a transaction must read through ``within``.
"""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import attrs
import pytest
import trio
import trio.testing

import huton
from huton._runtime.node import system
from huton.config import Address
from tests.guarantees.restore_on_start.world import Clock, Network, Threads

PEER, REDIS, HTTP = range(3)
"""The last digit of a member's ports."""

CLIENT = "client"
LATENCY_S = 0.001


class RealCluster:
    """Has the methods of ``huton.testing.SyncCluster`` that a ``Trial`` uses.

    Attributes:
        on_send: called with the sender, the receiver, the data, and whether that has arrived yet.
    """

    names = ("n1", "n2", "n3")
    epoch = 1_800_000_000

    def __init__(self, seed: int) -> None:
        self.clock, self.random = trio.testing.MockClock(autojump_threshold=0), Random(seed)
        self.nodes, self.listeners, self.cuts = {}, {}, []
        self.on_send: Callable[[str, str, bytes, bool], object] = lambda *_: None

    @property
    def now(self) -> float:
        return self.clock.current_time()

    @property
    def leader(self) -> str | None:
        """The leader that a majority follows."""
        leaders = [node.status().leader for node in self.nodes.values()]
        return next((name for name in self.names if leaders.count(name) > 1), None)

    def address(self, name: str, port: int = PEER) -> Address:
        return Address("127.0.0.1", 10_000 + 10 * self.names.index(name) + port)

    def partition(self, group: str | tuple[str, ...], *, seconds: float) -> None:
        self.cuts.append(({group} if isinstance(group, str) else set(group), self.now + seconds))

    def kill(self, name: str, *, back_after: float) -> None:
        """To the other members, a cut looks like a crash."""
        self.partition(name, seconds=back_after)

    def cut_until(self, one: str, other: str) -> float:
        return max((end for group, end in self.cuts if (one in group) != (other in group)), default=0)

    def run(self, main: Callable[[], Awaitable[None]], *, has_servers: bool) -> None:
        async def run_nodes(root: Path) -> None:
            async with trio.open_nursery() as self.nursery:
                for name in self.names:
                    await self.nursery.start(self._run_node, root, name, has_servers)
                for node in self.nodes.values():
                    await node.wait_ready()
                with trio.fail_after(100):
                    await main()
                self.nursery.cancel_scope.cancel()

        with tempfile.TemporaryDirectory() as root, pytest.MonkeyPatch.context() as patch:
            patch.setattr(system, "_SystemClock", partial(Clock, self))
            patch.setattr(system, "_TcpNetwork", partial(CutNetwork, self, CLIENT))
            patch.setattr(socket, "create_connection", lambda *_: pytest.fail("a blocking read would stop the nodes"))
            # trio provides these two for pytest-trio and Hypothesis.
            patch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
            patch.setattr("trio._core._run._r", Random(self.random.random()))
            trio.run(run_nodes, Path(root), clock=self.clock)

    async def _run_node(self, root: Path, name: str, has_servers: bool, task_status: Any) -> None:
        config = huton.Config(
            name=name,
            data_dir=root / name,
            bind=self.address(name),
            peers=tuple(map(self.address, self.names)),
            expect=len(self.names),
            request_timeout=5.1,  # A Redis port would shorten the default.
            **({"resp": self.address(name, REDIS), "http": self.address(name, HTTP)} if has_servers else {}),
        )
        replaced = {"offload": Threads(), "network": CutNetwork(self, name), "random": Random(self.random.random())}
        env = attrs.evolve(system.system_env(config), **replaced)
        async with huton.open_node(config, env=env) as self.nodes[name]:
            task_status.started()
            await trio.sleep_forever()


class CutNetwork(Network):
    """The network of the host *name*."""

    def __init__(self, cluster: RealCluster, name: str) -> None:
        super().__init__(cluster.listeners)
        self._cluster, self._name = cluster, name

    async def listen(self, host, port):
        return await Network.listen(CutNetwork(self._cluster, self._name), host, port)

    def bound_port(self, listener):
        return listener._port

    def addresses(self, _):
        return "127.0.0.1:1", "127.0.0.1:2"

    def disconnect(self, stream):
        super().disconnect(stream.inner)

    async def connect(self, host, port):
        await trio.sleep(LATENCY_S)
        cluster, listener = self._cluster, self._listeners.get(port)
        if listener is None:
            raise ConnectionRefusedError
        if (delay := cluster.cut_until(self._name, listener._name) - cluster.now) > 0:
            await trio.sleep(min(delay, 1))
            raise TimeoutError
        near, far = trio.testing.memory_stream_pair()
        listener._connect.send_nowait(CutStream(cluster, far, listener._name, self._name))
        return CutStream(cluster, near, self._name, listener._name)


@attrs.define(eq=False)
class CutStream(trio.abc.HalfCloseableStream):
    """One end of a connection. A cut loses its data, and the connection breaks when that cut ends."""

    cluster: RealCluster
    inner: Any
    sender: str
    receiver: str
    is_lost: bool = False

    async def send_all(self, data):
        cluster, data = self.cluster, bytes(data)
        cluster.on_send(self.sender, self.receiver, data, False)
        await trio.sleep(LATENCY_S)
        if not self.is_lost and (end := cluster.cut_until(self.sender, self.receiver)) > cluster.now:
            self.is_lost = True
            trio.lowlevel.spawn_system_task(self._break_at, end)
        if not self.is_lost:
            await self.inner.send_all(data)
            cluster.on_send(self.sender, self.receiver, data, True)

    async def _break_at(self, time):
        await trio.sleep_until(time)
        Network.disconnect(None, self.inner)

    async def receive_some(self, max_bytes=None):
        return await self.inner.receive_some(max_bytes)

    async def wait_send_all_might_not_block(self):
        await self.inner.wait_send_all_might_not_block()

    async def send_eof(self):
        await self.inner.send_eof()

    async def aclose(self):
        await self.inner.aclose()
