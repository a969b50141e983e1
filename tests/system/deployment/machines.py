"""Emulated hosts on one machine. Each has host names, its own loopback address, and huton's default ports."""

from __future__ import annotations

import json
import os
import random
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs
import trustme

from huton._util.security.key_certificates import authorities_of
from huton._util.security.keys import CLUSTER_KEY, encode_key
from huton.cli.client.http_client import HttpClient
from huton.config import Address, load_client_tls
from huton.errors import HutonError
from tests.support.waiting import DEADLINE_S, wait_until

ROOT = Path(__file__).parents[3]
KEY = encode_key(CLUSTER_KEY, bytes(32))


@attrs.define
class Machine:
    """One emulated host and the agent that runs on it.

    Attributes:
        address: the loopback address of the host.
        client: a client for the agent's HTTP port.
    """

    address: str
    log: Path
    client: HttpClient
    process: subprocess.Popen[bytes]
    environment: Mapping[str, str]

    def is_serving(self) -> bool:
        assert self.process.poll() is None, self.log.read_text()
        try:
            self.client.get("0", b"ready?")
        except HutonError:
            return False
        return True

    def wait_ready(self) -> None:
        wait_until(self.is_serving, lambda: self.log.read_text())

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Machines:
    """The emulated hosts of a test.

    Args:
        directory: holds the logs and the hosts file. Its ``secrets/`` has the certificates, password and tokens.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._hosts = directory / "hosts.json"
        self._names: dict[str, str] = {}
        self._net = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
        self.running: list[Machine] = []
        self.secrets = directory / "secrets"
        self.secrets.mkdir()
        self.authority = trustme.CA()
        self.authority.cert_pem.write_to_path(self.secrets / "ca.crt")
        for name in ("password", "token", "admin-token"):
            (self.secrets / name).write_text(f"{name} of the tests\n")
        (self.secrets / "cluster.key").write_text(KEY)
        self._hosts.write_text("{}")

    def issue_certificate(self, stem: str, *names: str) -> None:
        """Write a certificate for *names* to ``secrets/STEM.crt``, and its key to ``secrets/STEM.key``."""
        issued = self.authority.issue_cert(*names)
        (self.secrets / f"{stem}.crt").write_bytes(b"".join(pem.bytes() for pem in issued.cert_chain_pems))
        issued.private_key_pem.write_to_path(self.secrets / f"{stem}.key")

    def address_of(self, name: str) -> str:
        """Return the address of the host *name*, assigning one if needed."""
        return self._names.setdefault(name, f"{self._net}.{len(self._names) + 1}")

    def alias(self, alias: str, *names: str) -> None:
        """Make *alias* resolve to the machines *names*."""
        new = self._hosts.with_suffix(".new")
        new.write_text(json.dumps({**json.loads(self._hosts.read_text()), alias: [*map(self.address_of, names)]}))
        new.replace(self._hosts)

    def start(
        self, name: str, arguments: Sequence[str], environment: Mapping[str, str], *, secure: bool = True
    ) -> Machine:
        """Start ``huton`` on the host *name*, and make that name resolvable.

        Args:
            secure: whether its clients need TLS and a token.
        """
        address = self.address_of(name)
        self.alias(name, name)
        log = self._directory / f"{name}.log"
        tls = {"tls": self._client_tls(), "token": "token of the tests"} if secure else {}
        with log.open("ab") as output:
            process = subprocess.Popen(
                [sys.executable, "-m", "tests.system.deployment.machine", address, str(self._hosts), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=ROOT,
                env={"PATH": os.environ["PATH"], **environment},
            )
        machine = Machine(
            address, log, HttpClient(Address(address, 7422), timeout=DEADLINE_S, **tls), process, environment
        )
        self.running.append(machine)
        return machine

    def _client_tls(self) -> Any:
        tls = load_client_tls(self.secrets / "ca.crt")
        tls.load_verify_locations(cadata=authorities_of(KEY)[0].certificate)
        # The certificates name the real hosts, not their loopback addresses.
        tls.check_hostname = False
        return tls

    def stop(self) -> None:
        for machine in self.running:
            machine.process.send_signal(signal.SIGTERM)
        for machine in self.running:
            try:
                machine.process.wait(DEADLINE_S)
            except subprocess.TimeoutExpired:
                machine.kill()


@contextmanager
def machines(directory: Path) -> Iterator[Machines]:
    """Provide emulated hosts, and stop all their processes on exit."""
    if not Path("/proc/net").exists():
        import pytest

        pytest.skip("needs all of 127.0.0.0/8, which only Linux provides")
    found = Machines(directory)
    try:
        yield found
    finally:
        found.stop()
