"""The brokers under test, three agents or Redis with Sentinel, and the faults that a run injects into them."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Literal, Protocol

import attrs
import redis

from huton.cli.demo.tour import status_or_empty
from huton.config import Address
from huton.errors import HutonError
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.system.soak.peer_proxy import Links

__all__ = ["Broker", "Failure", "Fault", "HutonBroker", "open_huton", "open_sentinel", "start_sentinel"]


SAMPLE_S: Final = 1.0
"""How long commands are counted to find the agent that the clients use, in seconds."""

SERVER_HOST: Final = "127.0.0.2"
"""Redis servers and Sentinels connect from this address, so that a proxy can tell them from clients."""

Failure = Literal["kill", "stop", "freeze", "cut off"]
"""SIGKILL, SIGTERM, SIGSTOP, or a partition from the other servers. Clients still reach a server that is cut off."""


@attrs.frozen
class Fault:
    """The *failure* of one server. The flags choose a huton agent; with Redis, every fault strikes the primary."""

    description: str
    failure: Failure
    has_clients: bool
    is_leader: bool


class Broker(Protocol):
    """A broker into which a run can inject faults."""

    @property
    def sentinel_ports(self) -> Sequence[int]: ...

    def wait_ready(self) -> None:
        """Wait until the broker has recovered from all faults."""

    def prepare(self, fault: Fault) -> AbstractContextManager[None]:
        """Choose a server while the clients are busy, and return a block during which that server has failed."""


# ------------------------------------------------------------------ huton


@attrs.define
class HutonBroker:
    """Agents in broker mode, which are also the clients' Sentinels."""

    agents: dict[str, Agent]
    links: Links

    @property
    def sentinel_ports(self) -> Sequence[int]:
        return [agent.resp.port for agent in self.agents.values()]

    def wait_ready(self) -> None:
        for agent in self.agents.values():
            agent.wait_ready(DEADLINE_S)

    def prepare(self, fault: Fault) -> AbstractContextManager[None]:
        before = {name: self._count_commands(name) for name in self.agents}
        sleep_at_least(SAMPLE_S)
        idle, *_, busy = sorted(self.agents, key=lambda name: self._count_commands(name) - before[name])
        victim, other = (busy, idle) if fault.has_clients else (idle, busy)
        self.move_leader(victim if fault.is_leader else other)
        return self.failed(victim, fault.failure)

    def _count_commands(self, name: str) -> int:
        with redis.Redis("127.0.0.1", self.agents[name].resp.port, socket_timeout=DEADLINE_S) as client:
            return client.info("stats")["total_commands_processed"]

    def move_leader(self, leader: str) -> None:
        def leads() -> bool:
            if status_or_empty(self.agents[leader]).get("role") == "leader":
                return True
            self.agents[leader].client.transfer_leadership(leader)
            return False

        wait_until(leads, f"{leader} to lead", ignoring=HutonError)

    @contextmanager
    def failed(self, name: str, failure: Failure) -> Iterator[None]:
        """Make the agent *name* fail during the block."""
        agent = self.agents[name]
        if failure == "cut off":
            with self.links.silent(*(frozenset((name, other)) for other in self.agents if other != name)):
                yield
        elif failure == "freeze":
            with _frozen(agent.pid):
                yield
        else:
            agent.signal(signal.SIGKILL if failure == "kill" else signal.SIGTERM)
            agent.wait()
            yield
            agent.start()


@contextmanager
def _frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def open_huton(
    directory: Path,
    *,
    with_proxies: bool,
    names: Sequence[str] = "abc",
    command: Sequence[str] = (),
    settings: Sequence[str] = ("HUTON_BROKER=1",),
) -> Iterator[HutonBroker]:
    """Start an agent for each of *names*, with another *command* if one is given. Do not wait for the agents.

    A partition needs *with_proxies*, which routes the agents' traffic through this process.
    """
    directory.mkdir(exist_ok=True)
    # Clients leave an agent that is cut off when its requests time out, so the agents keep their default timeout.
    agents, links = make_agents(names, directory, request_timeout=None), Links()
    with ExitStack() as stack:
        stack.callback(links.close)
        stack.enter_context(stop_on_exit(agents))
        for agent in agents:
            variables = list(settings)
            if with_proxies:
                # The agent has not bound its own ports yet, so they could be chosen again.
                proxy = _free_address_except([agent.peer for agent in agents])
                links.open(agent.name, proxy, agent.peer)
                variables.append(f"HUTON_ADVERTISE={proxy}")
            agent.command = ("/usr/bin/env", *variables, *(command or agent.command))
            agent.start()
        yield HutonBroker(dict(zip(names, agents, strict=True)), links)


def _free_address_except(reserved: Sequence[Address]) -> Address:
    while (address := free_addresses(1)[0]) in reserved:
        pass
    return address


# ------------------------------------------------------------------ Redis


class _Proxy:
    """Forwards TCP connections from a loopback port to the port *target*."""

    def __init__(self, target: int) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._target = target
        self._is_cut = False
        self._from_servers: list[socket.socket] = []
        self._lock = threading.Lock()
        threading.Thread(target=self._accept, daemon=True).start()

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """During the block, close all connections from ``SERVER_HOST``."""
        with self._lock:
            self._is_cut = True
            while self._from_servers:
                with suppress(OSError):
                    self._from_servers.pop().shutdown(socket.SHUT_RDWR)
        yield
        self._is_cut = False

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with self._listener, suppress(OSError):
            while True:
                client, (host, _) = self._listener.accept()
                self._connect(client, is_server=host == SERVER_HOST)

    def _connect(self, client: socket.socket, *, is_server: bool) -> None:
        with self._lock:
            server = socket.socket()
            if (is_server and self._is_cut) or server.connect_ex(("127.0.0.1", self._target)):
                client.close()
                server.close()
                return
            if is_server:
                self._from_servers += (client, server)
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

    @property
    def pid(self) -> int:
        return self._process.pid

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


def start_sentinel(directory: Path, primary_port: int, stack: ExitStack, *settings: str) -> _RedisProcess:
    """Start a Sentinel that runs until *stack* closes. It knows the primary under the name that the page uses."""
    port = free_addresses(1)[0].port
    monitor = f"sentinel monitor huton 127.0.0.1 {primary_port} 2"
    sentinel = _RedisProcess(directory / f"sentinel-{port}", port, (monitor, *settings), "--sentinel")
    stack.callback(sentinel.kill)
    return sentinel


class SentinelBroker:
    """A Redis primary and a replica with ``appendfsync always``, and three Sentinels."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        ports = [address.port for address in free_addresses(2)]
        # Each server is reached only through its proxy.
        self._links = {port: _Proxy(port) for port in ports}
        first = self._links[ports[0]].port
        source = f"bind-source-addr {SERVER_HOST}"
        for proxy in self._links.values():
            stack.callback(proxy.close)
        self._servers: dict[int, _RedisProcess] = {}
        for port, link in self._links.items():
            settings = [source, 'save ""', "appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"]
            settings += [f"replica-announce-port {link.port}", *[f"replicaof 127.0.0.1 {first}"] * (link.port != first)]
            self._servers[link.port] = _RedisProcess(directory / f"redis-{port}", port, settings)
            stack.callback(self._servers[link.port].kill)
        settings = [
            source,
            "sentinel announce-ip 127.0.0.1",
            "sentinel down-after-milliseconds huton 1000",
            "sentinel failover-timeout huton 5000",
        ]
        self._sentinels = [start_sentinel(directory, first, stack, *settings) for _ in range(3)]
        self.sentinel_ports = [sentinel.port for sentinel in self._sentinels]

    @property
    def _primary(self) -> _RedisProcess:
        return self._servers[self._sentinels[0].client.sentinel_get_master_addr_by_name("huton")[1]]

    def wait_ready(self) -> None:
        def is_healthy() -> bool:
            return self._primary.client.info("replication").get("slave0", {}).get("state") == "online" and all(
                sentinel.client.sentinel_master("huton")["num-other-sentinels"] == 2
                and any(
                    replica["flags"] == "slave" and replica["master-link-status"] == "ok"
                    for replica in sentinel.client.sentinel_slaves("huton")
                )
                for sentinel in self._sentinels
            )

        wait_until(is_healthy, "the replica and the Sentinels", ignoring=redis.RedisError)

    @contextmanager
    def prepare(self, fault: Fault) -> Iterator[None]:
        primary = self._primary
        if fault.failure == "kill":
            primary.kill()
            yield
            primary.start()
        else:
            with _frozen(primary.pid) if fault.failure == "freeze" else self._links[primary.port].cut_off():
                yield


@contextmanager
def open_sentinel(directory: Path) -> Iterator[SentinelBroker]:
    """Start the servers and the Sentinels. Do not wait for them."""
    with ExitStack() as stack:
        yield SentinelBroker(directory, stack)
