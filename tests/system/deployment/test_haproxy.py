"""The HAProxy configuration in docs/operate/deploy.md routes clients to healthy nodes."""

from __future__ import annotations

import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis
from redis.backoff import ExponentialBackoff
from redis.retry import Retry

from huton.config import Address
from tests.support.agents import free_addresses
from tests.support.pages import blocks_of
from tests.support.waiting import DEADLINE_S
from tests.system.deployment.machines import Machine, Machines, machines

pytestmark = pytest.mark.real_time

NODES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}


def start(hosts: Machines, name: str) -> Machine:
    hosts.issue_certificate(name, name)
    keys = {"TLS_CERT": f"{name}.crt", "TLS_KEY": f"{name}.key", "TLS_CA": "ca.crt"}
    keys |= {"PASSWORD_FILE": "password", "TOKEN_FILE": "token"}
    environment = {
        "HUTON_NAME": name,
        "HUTON_DATA_DIR": str(hosts.secrets.parent / name),
        "HUTON_EXPECT": "3",
        "HUTON_REQUEST_TIMEOUT": str(DEADLINE_S),
        "HUTON_PEERS": "a:7420,b:7420,c:7420",
        "HUTON_ALLOW_MEMBERS": "a,b,c",
        "HUTON_ADVERTISE": f"{name}:7420",
        "HUTON_BIND": "0.0.0.0:7420",
        "HUTON_RESP": "0.0.0.0:7421",
        "HUTON_HTTP": "0.0.0.0:7422",
        **{f"HUTON_{key}": str(hosts.secrets / file) for key, file in keys.items()},
    }
    return hosts.start(name, ["agent"], environment)


@contextmanager
def proxy(hosts: Machines) -> Iterator[Address]:
    """Run HAProxy in front of *hosts* with the documented configuration, and yield its address."""
    haproxy = shutil.which("haproxy")
    assert haproxy is not None
    (text,) = (block.text for block in blocks_of("docs/operate/deploy.md") if block.language == "haproxy")
    (proxy_address,) = free_addresses(1)
    text = text.replace("127.0.0.1:6379", str(proxy_address)).replace("/etc/haproxy", str(hosts.secrets))
    for name, address in NODES.items():
        text = text.replace(address, hosts.address_of(name))
    file = hosts.secrets.parent / "haproxy.cfg"
    file.write_text(text + "\n")
    with subprocess.Popen([haproxy, "-db", "-f", file]) as process:
        try:
            yield proxy_address
        finally:
            process.terminate()


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("haproxy") is None, reason="needs haproxy")
def test_clients_fail_over_to_a_healthy_node(tmp_path: Path) -> None:
    """After a node is paused or killed, the next connection goes to another node."""
    with machines(tmp_path) as hosts:
        nodes = {name: start(hosts, name) for name in NODES}
        for node in nodes.values():
            node.wait_ready()
        with proxy(hosts) as proxy_address:
            client = redis.Redis(
                proxy_address.host,
                proxy_address.port,
                password="password of the tests",
                retry=Retry(ExponentialBackoff(cap=1), int(DEADLINE_S)),
                retry_on_error=[redis.ConnectionError],
            )
            for number in (signal.SIGSTOP, signal.SIGKILL):
                client.set("greeting", number.name)
                served_by = client.info("huton")["name"]

                nodes[served_by].process.send_signal(number)

                assert client.get("greeting") == number.name.encode()
                assert client.info("huton")["name"] != served_by
                nodes[served_by].process.send_signal(signal.SIGCONT)
