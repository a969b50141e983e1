"""Start, kill and restart ``huton agent`` servers as child processes, without leaving orphan processes."""

from __future__ import annotations

import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import attrs

from huton._util.system import IS_WINDOWS
from huton._util.system.processes import Process
from huton.cli.client.http_client import HttpClient
from huton.config import Address
from huton.errors import HutonError

PORT_RANGE: Final = range(20_000, 32_000, 10)
"""The range of ports on which agents listen. It lies below the operating system's ephemeral port range.

In the ephemeral range, a client that connects to an unused port can be assigned that same port as its source port. The
agent could then no longer listen on that port.
"""

STOP_TIMEOUT_S: Final = 10.0
"""Seconds to wait for a child process after SIGTERM before sending SIGKILL."""

# The callers that got these ports may not listen on them yet.
_recent_ports: Final[deque[int]] = deque(maxlen=40)


class AgentFailed(HutonError):
    """An agent exited or did not become ready in time. The message includes the end of its log."""


def free_addresses(count: int) -> list[Address]:
    """Return *count* loopback addresses with consecutive ports that are free, and were not returned recently."""
    for first in random.sample(PORT_RANGE, k=len(PORT_RANGE)):
        ports = range(first, first + count)
        if all(port not in _recent_ports and _is_port_free(port) for port in ports):
            _recent_ports.extend(ports)
            return [Address("127.0.0.1", port) for port in ports]
    raise AgentFailed(f"found no {count} consecutive free ports between {PORT_RANGE.start} and {PORT_RANGE.stop}")


def _is_port_free(port: int) -> bool:
    with socket.socket() as probe:
        # Agents set this option too, so a closed connection in TIME_WAIT does not block the port.
        # On Windows, it would allow binding a port that is in use.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, not IS_WINDOWS)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


@attrs.define
class AgentProcess:
    """An agent that runs as a child process.

    Attributes:
        name: the member's name.
        peer, resp, http: its listen addresses, which stay the same across restarts.
        seeds: the addresses of its peers.
        expect: the number of members to bootstrap the cluster with.
        directory: holds its data (``NAME/``) and its log (``NAME.log``).
        joins: whether it joins an existing cluster through *seeds* instead of bootstrapping.
        command: the program to run with the agent's arguments; may be changed between runs to switch versions.
    """

    name: str
    peer: Address
    resp: Address
    http: Address
    seeds: tuple[Address, ...]
    expect: int
    directory: Path
    joins: bool = False
    command: tuple[str, ...] = (sys.executable, "-m", "huton.cli.demo")
    _process: subprocess.Popen[bytes] | None = None

    @property
    def client(self) -> HttpClient:
        return HttpClient(self.http)

    @property
    def log(self) -> Path:
        return self.directory / f"{self.name}.log"

    @property
    def pid(self) -> int:
        """The process id of the most recent run."""
        assert self._process is not None, "never started"
        return self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """The exit code of the most recent run: None while it is running, -9 after SIGKILL."""
        return None if self._process is None else self._process.poll()

    def arguments(self) -> list[str]:
        """Return the arguments of ``huton`` that start this agent."""
        # fmt: off
        return [
            "agent",
            "--name", self.name,
            "--bind", str(self.peer),
            "--join" if self.joins else "--peers", ",".join(map(str, self.seeds)),
            *(() if self.joins else ("--expect", str(self.expect))),
            # The directory is new, so the node need not wait for members of a previous cluster.
            *(("--take-over",) if self.expect == 1 else ()),
            "--data-dir", str(self.directory / self.name),
            "--resp", str(self.resp),
            "--http", str(self.http),
        ]
        # fmt: on

    def start(self) -> None:
        """Start the agent without waiting for it to become ready."""
        assert not self.running, f"{self.name} is already running"
        if self._process is not None:
            self.wait()  # closes the pipe of the previous run
        environment = {name: value for name, value in os.environ.items() if not name.startswith("HUTON_")}
        with self.log.open("ab") as log:
            # Ctrl-C must reach only the parent, which then stops its children.
            command = [*self.command, *self.arguments()]
            self._process = Process(command, "child", stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment)

    def signal(self, signum: signal.Signals) -> None:
        """Send a signal to the agent without waiting for its effect."""
        assert self._process is not None, "never started"
        if IS_WINDOWS and signum == signal.SIGTERM and self._process.stdin is not None:
            self._process.stdin.close()  # The agent then sends the signal to itself: see ``huton.cli.demo``.
        else:
            self._process.send_signal(signum)

    def kill(self) -> None:
        """Kill the agent with SIGKILL and wait for it to exit."""
        assert self._process is not None, "never started"
        self._process.kill()
        self.wait()

    def stop(self) -> int:
        """Stop the agent with SIGTERM and return its exit code."""
        self.signal(signal.SIGTERM)
        return self.wait()

    def wait(self) -> int:
        """Wait for the agent to exit and return its exit code. Send SIGKILL after ``STOP_TIMEOUT_S`` seconds."""
        assert self._process is not None, "never started"
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        if self._process.stdin is not None:
            self._process.stdin.close()
        return self._process.returncode

    def wait_ready(self, timeout: float = 30.0) -> None:
        """Wait until the agent serves a linearizable read.

        A successful read shows that the agent is bootstrapped, has a leader and has caught up.

        Raises:
            AgentFailed: the agent exited, or was not ready within *timeout* seconds.
        """

        def is_ready() -> bool:
            if not self.running:
                raise AgentFailed(f"{self.name} exited with code {self.exit_code}; end of its log:\n{self.log_tail()}")
            try:
                self.client.get("0", b"ready?")
            except HutonError:
                return False
            return True

        if not wait_for(is_ready, timeout):
            raise AgentFailed(f"{self.name} was not ready after {timeout:g} s; end of its log:\n{self.log_tail()}")

    def log_tail(self, lines: int = 12) -> str:
        """Return the last *lines* lines of the agent's log, indented."""
        text = self.log.read_text("utf-8", errors="replace") if self.log.exists() else ""
        return "\n".join(f"    {line}" for line in text.splitlines()[-lines:])


def make_agents(names: Sequence[str], directory: Path) -> list[AgentProcess]:
    """Return the agent processes of one cluster without starting them.

    Each agent is given free ports, and keeps its data under *directory*.
    """
    addresses = free_addresses(3 * len(names))
    peers = tuple(addresses[: len(names)])
    return [
        AgentProcess(
            name,
            peers[n],
            addresses[len(names) + 2 * n],
            addresses[len(names) + 2 * n + 1],
            peers,
            len(names),
            directory,
        )
        for n, name in enumerate(names)
    ]


@contextmanager
def stop_on_exit(agents: Sequence[AgentProcess]) -> Iterator[None]:
    """Stop all running *agents* when the block exits, even on an exception."""
    try:
        yield
    finally:
        for agent in agents:
            if agent.running:
                agent.signal(signal.SIGTERM)
        for agent in agents:
            if agent.running or agent.exit_code is not None:  # An agent that has failed still has an open pipe.
                agent.wait()


def wait_for(condition: Callable[[], bool], timeout: float, *, interval: float = 0.02) -> bool:
    """Poll *condition* every *interval* seconds until it is true. Return False after *timeout* seconds."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True
