"""Agents started with the systemd unit in docs/operate/deploy.md keep serving local clients when another agent dies."""

from __future__ import annotations

import re
import shlex
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from tests.support.pages import blocks_of
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.deployment.machines import Machine, Machines, machines

SERVERS = ("web1", "web2", "web3")


def unit() -> str:
    (text,) = (block.text for block in blocks_of("docs/operate/deploy.md") if block.language == "ini")
    return text


def settings(name: str) -> list[str]:
    """Return the values of a setting of the unit."""
    return re.findall(rf"(?m)^{name}=(.*)$", unit())


def start(hosts: Machines, server: str, manager: str) -> Machine:
    """Start the service on one of the servers, as systemd would."""
    (directory,) = settings("StateDirectory")
    places = {"%l": server, f"/var/lib/{directory}": str(hosts.secrets.parent / server)}
    places |= {"/etc/huton": str(hosts.secrets)}
    environment = {"NOTIFY_SOCKET": manager}
    for line in settings("Environment"):
        for place, here in places.items():
            line = line.replace(place, here)
        environment |= dict(variable.split("=", 1) for variable in shlex.split(line))
    (command,) = settings("ExecStart")
    assert command.startswith("/opt/huton/bin/huton ")
    return hosts.start(server, shlex.split(command)[1:], environment, secure=False)


@pytest.mark.slow
@pytest.mark.timing
def test_a_client_is_unaffected_when_another_node_dies(tmp_path: Path) -> None:
    """The client uses the agent on its own host, and gets no error when the leader is killed.

    The failover must therefore end within the unit's request timeout.
    """
    with machines(tmp_path) as hosts, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(DEADLINE_S)
        servers = {server: start(hosts, server, str(tmp_path / "notify")) for server in SERVERS}
        for _ in SERVERS:
            assert manager.recv(4096).startswith(b"READY=1\n")
        leader = wait_until(lambda: servers["web1"].client.status()["leader"])
        beside = next(server for server in SERVERS if server != leader)
        client = redis.Redis(servers[beside].address, 7421, retry=None)
        assert client.incr("visits") == 1

        servers[leader].kill()

        assert [client.incr("visits") for _ in range(100)] == [*range(2, 102)]


@pytest.mark.real_time
def test_systemd_understands_the_unit(tmp_path: Path) -> None:
    """`systemd-analyze verify` accepts every setting of the unit."""
    if shutil.which("systemd-analyze") is None:
        pytest.skip("needs systemd-analyze")
    file = tmp_path / "huton.service"
    file.write_text(unit().replace("/opt/huton/bin/huton", sys.executable) + "\n")

    checked = subprocess.run(["systemd-analyze", "verify", file], capture_output=True, text=True, timeout=DEADLINE_S)

    assert "huton.service" not in checked.stderr
