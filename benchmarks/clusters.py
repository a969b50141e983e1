"""Three-node clusters on loopback for benchmarks. They use default settings and sync every acknowledged write."""

from __future__ import annotations

import http.client
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from typing import Any, Protocol

import attrs

from huton._runtime.shared.directory import OWNER_FILE
from huton.cli.agent_process import AgentProcess, free_addresses, make_agents, stop_on_exit, wait_for
from huton.config import Address, Config
from huton.errors import HutonError

NAMES = ("a", "b", "c")
START_TIMEOUT_S = 30.0


class BenchError(HutonError):
    """A benchmark could not run, or its result is invalid."""


class ServerProcess(Protocol):
    """The process of one node in a benchmarked cluster."""

    @property
    def pid(self) -> int: ...

    def start(self) -> None: ...

    def stop(self) -> object: ...

    def wait(self) -> object: ...


@attrs.frozen
class BenchCluster:
    """A running cluster to benchmark.

    Attributes:
        kind: the protocol that the load generator must use: ``resp`` (Redis) or ``etcd``.
        endpoints: the nodes' client addresses.
        servers: the nodes' processes, in the same order.
        is_leader: returns whether the node with the given index is the leader.
        agents: the same processes as ``AgentProcess`` objects, for a huton cluster.
    """

    kind: str
    endpoints: tuple[str, ...]
    servers: tuple[ServerProcess, ...] = ()
    is_leader: Callable[[int], bool] = lambda _: False
    agents: tuple[AgentProcess, ...] = ()

    def follower(self) -> int:
        """Return the index of a follower."""
        return (self.leader() + 1) % len(self.servers)

    def leader(self) -> int:
        """Return the index of the leader.

        Raises:
            BenchError: there is no leader within ``START_TIMEOUT_S``.
        """
        leaders: list[int] = []

        def has_one_leader() -> bool:
            leaders[:] = [number for number in range(len(self.servers)) if self.is_leader(number)]
            return len(leaders) == 1

        if not wait_for(has_one_leader, START_TIMEOUT_S):
            raise BenchError(f"{self.kind}: the cluster has no leader")
        return leaders[0]


def cpu_seconds(pid: int) -> float:
    """Return the CPU time used by all threads of a process, in seconds."""
    # The clock id that clock_getcpuclockid(3) returns on Linux. The 10 ms ticks of /proc are too coarse for idle use.
    return time.clock_gettime(~pid << 3 | 2)


def parse_agent_command(text: str) -> tuple[str, ...]:
    """Return the command line that runs another version of huton.

    *text* is either the path of that version's Python interpreter, or a complete command.

    Raises:
        ValueError: the program does not exist.
    """
    words = [text] if shutil.which(text) else shlex.split(text)
    assignments = list(takewhile(re.compile(r"\w+=").match, words))
    command = words[len(assignments) :]
    if not command or shutil.which(command[0]) is None:
        raise ValueError(f"program not found: {command[0] if command else text!r}")
    if len(command) == 1 and Path(command[0]).name.startswith("python"):
        command += "-m", "huton.cli.demo"
    # Without PYTHONSAFEPATH, Python would import huton from the current checkout.
    return ("/usr/bin/env", "PYTHONSAFEPATH=1", *assignments, *command)


@contextmanager
def huton_cluster(directory: Path, command: tuple[str, ...] = ()) -> Iterator[BenchCluster]:
    """Run a cluster of three huton server processes (agents) for the duration of the ``with`` block.

    Args:
        directory: holds the agents' data.
        command: the command that runs another version of huton. Defaults to this version.
    """
    children = make_agents(NAMES, directory)
    for child in children:
        child.command = command or child.command
    with stop_on_exit(children):
        for child in children:
            child.start()
        for child in children:
            child.wait_ready(START_TIMEOUT_S)
        agents = tuple(children)
        endpoints = tuple(str(child.resp) for child in children)
        yield BenchCluster("resp", endpoints, agents, lambda n: _is_leader(agents[n]), agents)


@contextmanager
def embedded_member_cluster(directory: Path) -> Iterator[tuple[Config, Sequence[AgentProcess]]]:
    """Run two members of a three-member cluster as separate processes (agents) during the ``with`` block.

    Yield (config, agents). The caller uses the config to open the third member in its own process.
    """
    local, *agents = make_agents(NAMES, directory)
    config = Config(
        name=local.name, data_dir=directory / local.name, bind=local.peer, peers=local.seeds, expect=local.expect
    )
    with stop_on_exit(agents):
        for agent in agents:
            agent.start()
        yield config, agents


def stop_shared_node(data_dir: Path) -> None:
    """Stop the background process that ``shared=True`` started for *data_dir*, if there is one.

    The process would otherwise keep running for a while and disturb other measurements.
    """
    with suppress(FileNotFoundError, ProcessLookupError):
        pid = int((data_dir / OWNER_FILE).read_text())
        os.kill(pid, signal.SIGTERM)
        while True:
            os.kill(pid, 0)  # Raises ProcessLookupError once the process is gone.
            time.sleep(0.01)


def _is_leader(agent: AgentProcess) -> bool:
    try:
        return bool(agent.client.status()["role"] == "leader")
    except HutonError:
        return False


@attrs.define
class _ExternalServer:
    """An etcd or Redis server process.

    Attributes:
        client: its client address.
    """

    client: Address
    _command: Sequence[str]
    _log: Path
    _process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        assert self._process is not None, "never started"
        return self._process.pid

    def start(self) -> None:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self.wait()

    def wait(self) -> None:
        """Wait for the process to exit."""
        if self._process is not None:
            self._process.wait()


class _EtcdServer(_ExternalServer):
    """An etcd server process."""

    @property
    def is_healthy(self) -> bool:
        return self._request("GET", "/health").get("health") == "true"

    @property
    def is_leader(self) -> bool:
        status = self._request("POST", "/v3/maintenance/status")
        return "leader" in status and status["leader"] == status["header"]["member_id"]

    def _request(self, method: str, path: str) -> dict[str, Any]:
        """Return the server's JSON response, or an empty dict if the request fails."""
        connection = http.client.HTTPConnection(self.client.host, self.client.port, timeout=2)
        try:
            connection.request(method, path, "{}" if method == "POST" else None)
            document = json.loads(connection.getresponse().read())
        except OSError, http.client.HTTPException, ValueError:
            return {}
        else:
            return document if isinstance(document, dict) else {}
        finally:
            connection.close()


@contextmanager
def etcd_cluster(directory: Path, program: str = "etcd") -> Iterator[BenchCluster]:
    """Run three etcd servers for the duration of the ``with`` block.

    *program* is the etcd executable, and *directory* holds the servers' data.

    Raises:
        BenchError: etcd is not installed or does not start.
    """
    etcd = shutil.which(program)
    if etcd is None:
        raise BenchError(f"program not found: {program!r}; run apt-get install etcd-server")
    addresses = free_addresses(2 * len(NAMES))
    peers, clients = addresses[: len(NAMES)], addresses[len(NAMES) :]
    initial_cluster = ",".join(f"{name}=http://{peer}" for name, peer in zip(NAMES, peers, strict=True))
    servers = []
    try:
        for name, peer, client in zip(NAMES, peers, clients, strict=True):
            command = [etcd, "--name", name, "--data-dir", str(directory / name), "--log-level", "error"]
            command += ["--initial-cluster", initial_cluster, "--initial-advertise-peer-urls", f"http://{peer}"]
            command += ["--listen-peer-urls", f"http://{peer}", "--listen-client-urls", f"http://{client}"]
            command += ["--advertise-client-urls", f"http://{client}"]
            servers.append(_EtcdServer(client, command, directory / f"{name}.log"))
            servers[-1].start()
        if not wait_for(lambda: all(server.is_healthy for server in servers), START_TIMEOUT_S):
            raise BenchError(f"etcd did not start: {(directory / f'{NAMES[0]}.log').read_text()[-500:]}")
        yield BenchCluster("etcd", tuple(map(str, clients)), tuple(servers), lambda n: servers[n].is_leader)
    finally:
        for server in servers:
            server.stop()


@contextmanager
def redis_server(directory: Path, *options: str, program: str = "redis-server") -> Iterator[BenchCluster]:
    """Run one Redis server, with its data in *directory*, for the duration of the ``with`` block.

    *program* is the Redis executable. The server syncs every write to disk before acknowledging it.

    Raises:
        BenchError: Redis is not installed or does not start.
    """
    redis = shutil.which(program)
    if redis is None:
        raise BenchError("redis is not installed: apt-get install redis-server")
    [client] = free_addresses(1)
    command = [redis, "--bind", client.host, "--port", str(client.port), "--dir", str(directory), "--save", ""]
    server = _ExternalServer(
        client, [*command, "--appendonly", "yes", "--appendfsync", "always", *options], directory / "redis.log"
    )
    server.start()
    try:
        if not wait_for(lambda: _is_listening(client), START_TIMEOUT_S):
            raise BenchError(f"redis did not start: {(directory / 'redis.log').read_text()[-500:]}")
        yield BenchCluster("resp", (str(client),), (server,), lambda _: True)
    finally:
        server.stop()


def _is_listening(address: Address) -> bool:
    try:
        socket.create_connection((address.host, address.port)).close()
    except OSError:
        return False
    return True
