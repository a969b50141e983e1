"""The brokers under test, three agents or Redis with Sentinel, and the faults that a run injects into them."""

from __future__ import annotations

import socket
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Literal, Protocol

import attrs
import redis

from huton.cli.agent_process import AgentProcess, free_addresses, make_agents, stop_on_exit, wait_for
from huton.cli.demo.tour import status_or_empty
from huton.config import Address
from huton.errors import HutonError
from tests.soak.peer_proxy import Links

__all__ = ["Broker", "HutonBroker", "Place", "SentinelBroker", "open_huton", "open_sentinel"]

TIMEOUT_S: Final = 180.0
"""How long a broker may take to start or to recover, in seconds."""

Place = Literal["producers", "workers", "other"]
"""A machine, named after the clients that run on it."""

PLACES: Final[Sequence[Place]] = ("producers", "workers", "other")


class Broker(Protocol):
    """A broker into which a run can inject faults."""

    def port(self, place: Place) -> int:
        """Return the Redis port for the clients at *place*."""

    def prepare(self, leader: Place) -> None:
        """Wait until the broker has recovered from all faults. If possible, move the leader to *leader*."""

    def killed(self, place: Place) -> AbstractContextManager[None]:
        """Kill the server of the clients at *place* with SIGKILL, and restart it after the block."""

    def cut_off(self, place: Place) -> AbstractContextManager[None]:
        """During the block, separate the clients at *place* and their server from all other servers and clients."""


# ------------------------------------------------------------------ huton


@attrs.define
class HutonBroker:
    """Three agents in broker mode. Each client uses the agent at its own place, and never another one."""

    agents: dict[Place, AgentProcess]
    links: Links

    def port(self, place: Place) -> int:
        return self.agents[place].resp.port

    def prepare(self, leader: Place) -> None:
        for agent in self.agents.values():
            agent.wait_ready(TIMEOUT_S)

        def leads() -> bool:
            if status_or_empty(self.agents[leader]).get("role") == "leader":
                return True
            with suppress(HutonError):
                self.agents[leader].client.transfer_leadership(leader)
            return False

        assert wait_for(leads, TIMEOUT_S, interval=0.2), f"{leader} did not become the leader"

    @contextmanager
    def killed(self, place: Place) -> Iterator[None]:
        self.agents[place].kill()
        yield
        self.agents[place].start()

    def cut_off(self, place: Place) -> AbstractContextManager[None]:
        return self.links.silent(*(frozenset((place, other)) for other in PLACES if other != place))


@contextmanager
def open_huton(
    directory: Path, *, with_proxies: bool, places: Sequence[Place] = PLACES, command: Sequence[str] = ()
) -> Iterator[HutonBroker]:
    """Start an agent at each of *places*, with another *command* if one is given.

    ``cut_off`` needs *with_proxies*, which routes the agents' traffic through this process.
    """
    directory.mkdir(exist_ok=True)
    agents, links = make_agents(places, directory), Links()
    with ExitStack() as stack:
        stack.callback(links.close)
        stack.enter_context(stop_on_exit(agents))
        for agent in agents:
            variables = ["HUTON_BROKER=1"]
            if with_proxies:
                # The agent has not bound its own ports yet, so they could be chosen again.
                proxy = _free_address_except([agent.peer for agent in agents])
                links.open(agent.name, proxy, agent.peer)
                variables.append(f"HUTON_ADVERTISE={proxy}")
            agent.command = ("/usr/bin/env", *variables, *(command or agent.command))
            agent.start()
        broker = HutonBroker(dict(zip(places, agents, strict=True)), links)
        broker.prepare(places[-1])
        yield broker


def _free_address_except(reserved: Sequence[Address]) -> Address:
    while (address := free_addresses(1)[0]) in reserved:
        pass
    return address


# ------------------------------------------------------------------ Redis


class _Proxy:
    """Forwards TCP connections from a loopback port to a target port that can change."""

    def __init__(self, target: int | None) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._target = target
        self._sockets: list[socket.socket] = []
        self._lock = threading.Lock()
        threading.Thread(target=self._accept, daemon=True).start()

    def route(self, target: int | None) -> None:
        """Close all connections if the target changes. With None, also close new connections."""
        with self._lock:
            if target != self._target:
                self._target = target
                while self._sockets:
                    with suppress(OSError):
                        self._sockets.pop().shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.route(None)
        self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with self._listener, suppress(OSError):
            while True:
                self._connect(self._listener.accept()[0])

    def _connect(self, client: socket.socket) -> None:
        with self._lock:
            server = socket.socket()
            if self._target is None or server.connect_ex(("127.0.0.1", self._target)):
                client.close()
                server.close()
                return
            self._sockets += (client, server)
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for source, sink in ((client, server), (server, client)):
            threading.Thread(target=_forward, args=(source, sink), daemon=True).start()


def _forward(source: socket.socket, sink: socket.socket) -> None:
    with source:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class _RedisProcess:
    """A Redis server or a Sentinel. It has a configuration file, because Sentinel records a failover there."""

    def __init__(self, directory: Path, port: int, settings: Sequence[str], *options: str) -> None:
        self.port = port
        self.client = redis.Redis.from_url(f"redis://127.0.0.1:{port}", protocol=2)
        directory.mkdir()
        common = ("bind 127.0.0.1", f"port {port}", f"dir {directory}", "logfile log")
        (directory / "redis.conf").write_text("\n".join((*common, *settings, "")))
        self._command = ("redis-server", str(directory / "redis.conf"), *options)
        self.start()

    def start(self) -> None:
        self._process = subprocess.Popen(self._command)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


class SentinelBroker:
    """A Redis primary and a replica with ``appendfsync always``, and three Sentinels.

    Clients connect through a proxy that follows the Sentinels, so the applications are the same as with huton. All
    clients use the primary, so every fault strikes the primary.
    """

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        ports = [address.port for address in free_addresses(5)]
        # The servers and the Sentinels reach each server only through its proxy.
        self._links = {port: _Proxy(port) for port in ports[:2]}
        first = self._links[ports[0]].port
        self._fronts = {place: _Proxy(None) for place in PLACES[:2]}
        for proxy in (*self._links.values(), *self._fronts.values()):
            stack.callback(proxy.close)
        self._servers: dict[int, _RedisProcess] = {}
        for port, link in self._links.items():
            settings = ['save ""', "appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"]
            settings += [f"replica-announce-port {link.port}", *[f"replicaof 127.0.0.1 {first}"] * (link.port != first)]
            self._servers[link.port] = _RedisProcess(directory / f"redis-{port}", port, settings)
            stack.callback(self._servers[link.port].kill)
        settings = [
            f"sentinel monitor main 127.0.0.1 {first} 2",
            "sentinel down-after-milliseconds main 1000",
            "sentinel failover-timeout main 5000",
        ]
        self._sentinels = [_RedisProcess(directory / f"sentinel-{n}", n, settings, "--sentinel") for n in ports[2:]]
        for sentinel in self._sentinels:
            stack.callback(sentinel.kill)
        self._primary = self._servers[first]
        self._cut: tuple[Place, _RedisProcess] | None = None
        self._closing = threading.Event()
        follower = threading.Thread(target=self._follow_sentinels)
        follower.start()
        stack.callback(follower.join)
        stack.callback(self._closing.set)

    def port(self, place: Place) -> int:
        return self._fronts[place].port

    def prepare(self, leader: Place) -> None:
        def is_healthy() -> bool:
            try:
                return self._primary.client.info("replication").get("slave0", {}).get("state") == "online" and all(
                    sentinel.client.sentinel_master("main")["num-other-sentinels"] == 2
                    and any(
                        replica["flags"] == "slave" and replica["master-link-status"] == "ok"
                        for replica in sentinel.client.sentinel_slaves("main")
                    )
                    for sentinel in self._sentinels
                )
            except redis.RedisError:
                return False

        assert wait_for(is_healthy, TIMEOUT_S, interval=0.2), "the replica or the Sentinels did not recover"

    @contextmanager
    def killed(self, place: Place) -> Iterator[None]:
        primary = self._primary
        primary.kill()
        yield
        primary.start()

    @contextmanager
    def cut_off(self, place: Place) -> Iterator[None]:
        primary = self._primary
        self._cut = place, primary
        self._links[primary.port].route(None)
        yield
        self._links[primary.port].route(primary.port)
        self._cut = None

    def _follow_sentinels(self) -> None:
        while not self._closing.wait(0.05):
            with suppress(redis.RedisError):
                _, port = self._sentinels[0].client.sentinel_get_master_addr_by_name("main")
                self._primary = self._servers[port]
            cut_place, cut_server = self._cut or (None, None)
            for place, front in self._fronts.items():
                if place != cut_place:
                    front.route(None if self._primary is cut_server else self._primary.port)


@contextmanager
def open_sentinel(directory: Path) -> Iterator[SentinelBroker]:
    """Start the servers and the Sentinels, and wait until they can fail over."""
    with ExitStack() as stack:
        broker = SentinelBroker(directory, stack)
        broker.prepare("other")
        yield broker
