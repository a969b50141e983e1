"""Certificate reloading and expiry warnings."""

from __future__ import annotations

import logging
import os
import pty
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import attrs
import pytest
import trio
import trustme

from huton import sync
from huton._runtime.node.system import system_env
from huton._server import tls_reload
from huton._server.tls_reload import CertificateFiles, CertificateReloader
from huton.cli.client.http_client import HttpClient
from huton.config import Address, Config, load_client_tls
from huton.errors import HutonError
from tests.base.test_tls import handshake
from tests.server.test_revoked_certificates import AUTHORITY, member, tls_of, write_list
from tests.support.agents import free_addresses
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, asleep_at_least, until, wait_until

pytestmark = pytest.mark.real_time

DAY = timedelta(days=1)
EVERYWHERE = "0.0.0.0"


def write(directory: Path, authority: trustme.CA, left: timedelta = 365 * DAY) -> CertificateFiles:
    """Write the TLS files of node ``a``, replacing any existing ones."""
    files = CertificateFiles(directory / "a.crt", directory / "a.key", directory / "ca.crt")
    issued = authority.issue_cert(
        "a", "127.0.0.1", not_before=datetime.now(UTC) - 90 * DAY, not_after=datetime.now(UTC) + left
    )
    issued.cert_chain_pems[0].write_to_path(files.cert)
    issued.private_key_pem.write_to_path(files.key)
    authority.cert_pem.write_to_path(files.ca)
    return files


@contextmanager
def agent(
    directory: Path, files: CertificateFiles | None = None, stdin: int | None = None
) -> Iterator[tuple[subprocess.Popen[bytes], Address]]:
    """Run an agent and yield its process and HTTP address. It logs to the file ``log``."""
    peer, http = free_addresses(2)
    command = f"agent --name a --bind {peer} --resp off --http {http} --bootstrap --take-over"
    options = ["--data-dir", str(directory / "data")]
    if files is not None:
        options += ["--tls-cert", str(files.cert), "--tls-key", str(files.key), "--tls-ca", str(files.ca)]
        if files.revoked is not None:
            options += ["--revoked-certificates", str(files.revoked)]
    program = [sys.executable, "-m", "huton", *command.split(), *options]
    with (directory / "log").open("wb") as log, subprocess.Popen(program, stdin=stdin, stderr=log) as process:
        try:
            wait_until(lambda: "ready:" in (directory / "log").read_text())
            yield process, http
        finally:
            process.kill()


@pytest.mark.slow
def test_sighup_reloads_certificates(tmp_path: Path) -> None:
    """After a switch to a new CA, a client that trusts only the old CA cannot connect."""
    old, new = trustme.CA(), trustme.CA()
    files = write(tmp_path, old)
    with agent(tmp_path, files) as (process, http):
        before = HttpClient(http, load_client_tls(files.ca), timeout=DEADLINE_S)
        before.status()
        write(tmp_path, new)
        process.send_signal(signal.SIGHUP)
        wait_until(lambda: "reloaded the certificates" in (tmp_path / "log").read_text())
        HttpClient(http, load_client_tls(files.ca), timeout=DEADLINE_S).status()
        with pytest.raises(HutonError):
            before.status()
        process.send_signal(signal.SIGTERM)
        assert process.wait(DEADLINE_S) == 0


@pytest.mark.slow
def test_a_revocation_disconnects_the_certificates_holder(tmp_path: Path) -> None:
    """A list that is only renewed closes no connection, and other clients reconnect after a revocation."""
    earlier, gone, _ = (member(tmp_path, name) for name in ("earlier", "gone", "kept"))
    crl, log = write_list(tmp_path / "revoked.pem", earlier), tmp_path / "log"
    with agent(tmp_path, attrs.evolve(write(tmp_path, AUTHORITY), revoked=crl)) as (process, http):
        peer = HttpClient(http, load_client_tls(tmp_path / "ca.crt"), timeout=DEADLINE_S).members()[0]["address"]
        connect = partial(sync.connect, peer, tls=tls_of(tmp_path, "gone"), request_timeout=1)
        with (
            wait_until(connect, ignoring=HutonError) as revoked,
            sync.connect(peer, tls=tls_of(tmp_path, "kept"), request_timeout=DEADLINE_S) as kept,
        ):
            write_list(crl, earlier, until=60 * DAY)
            process.send_signal(signal.SIGHUP)
            wait_until(lambda: "reloaded the certificates" in log.read_text())
            wait_until(lambda: revoked.bucket("b").set("k", b"v"), ignoring=HutonError)
            assert "was revoked" not in log.read_text()

            write_list(crl, earlier, gone)
            process.send_signal(signal.SIGHUP)
            wait_until(lambda: "was revoked" in log.read_text())
            with pytest.raises(HutonError):
                revoked.bucket("b").get("k")
            assert wait_until(lambda: kept.bucket("b").get("k"), ignoring=HutonError) == b"v"


@pytest.mark.slow
def test_cli_accepts_the_agents_wildcard_address(tmp_path: Path) -> None:
    """``docker exec`` passes on the agent's settings, but no certificate is valid for 0.0.0.0."""
    files = write(tmp_path, trustme.CA())
    with agent(tmp_path, files) as (
        _,
        http,
    ):
        settings = {"HUTON_HTTP": f"{EVERYWHERE}:{http.port}", "HUTON_TLS_CA": str(files.ca)}
        done = huton("status", environment=settings)

    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.slow
def test_sighup_stops_the_agent_only_if_its_terminal_closed(tmp_path: Path) -> None:
    """The shutdown is clean in that case."""
    ours, theirs = pty.openpty()
    with agent(tmp_path, stdin=theirs) as (process, http):
        process.send_signal(signal.SIGHUP)
        wait_until(lambda: "no certificates to reload" in (tmp_path / "log").read_text())
        HttpClient(http, timeout=DEADLINE_S).status()
        os.close(theirs)
        os.close(ours)
        process.send_signal(signal.SIGHUP)
        assert process.wait(DEADLINE_S) == 0


@pytest.mark.anyio
async def test_changed_files_are_reloaded_once_stable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Invalid files are logged, and the old certificates stay in use."""
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(tls_reload, "POLL_INTERVAL_S", 0.05)
    old, new = trustme.CA(), trustme.CA()
    files = write(tmp_path, old)
    members, clients = files.load()

    def trusted(authority: trustme.CA) -> bool:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority.configure_trust(context)
        try:
            handshake(clients, context, "127.0.0.1")
        except ssl.SSLError:
            return False
        return True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            CertificateReloader(system_env(Config(name="a", data_dir=tmp_path)), files, members, clients).run
        )
        await asleep_at_least(0.2)
        assert "the certificates" not in caplog.text
        files.key.write_text("half of a k")
        await until(lambda: "keeping the old ones: tls_cert, tls_key" in caplog.text, "a warning")
        assert trusted(old)
        write(tmp_path, new)
        await until(lambda: "new connections use them" in caplog.text, "the reload")
        assert trusted(new)
        assert not trusted(old)
        handshake(members.accept, files.load()[0].dial, "a")
        nursery.cancel_scope.cancel()


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("left", "reported"), [(31 * DAY, None), (29 * DAY, "expires soon, on "), (-DAY, "expired on ")]
)
async def test_node_warns_about_its_expiring_certificate(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, left: timedelta, reported: str | None
) -> None:
    """Warnings start 30 days before expiry. Peers would only see an untrusted certificate."""
    files = write(tmp_path, trustme.CA(), left)

    reloader = CertificateReloader(system_env(Config(name="a", data_dir=tmp_path)), files, *files.load())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reloader.run)
        await until(lambda: reloader._expiry, "the first check")
        nursery.cancel_scope.cancel()

    assert (f"certificate {files.cert} {reported}" in caplog.text) if reported else not caplog.text
