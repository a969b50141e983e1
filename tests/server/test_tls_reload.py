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
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import attrs
import pytest
import trustme

from huton import open as open_directory
from huton import sync
from huton._runtime.node import tls_reload
from huton.cli.client.http_client import HttpClient
from huton.config import Address, Tls, load_client_tls, load_tls
from huton.errors import ConfigError, HutonError, NoLeader, NotCertified
from tests.server.certificates import AUTHORITY, member, tls_of, write_list
from tests.support.agents import free_addresses
from tests.support.command import huton
from tests.support.tls import handshake
from tests.support.waiting import DEADLINE_S, until, wait_until

pytestmark = pytest.mark.real_time

DAY = timedelta(days=1)
EVERYWHERE = "0.0.0.0"


@attrs.frozen
class CertificateFiles:
    """The arguments of ``load_tls``."""

    cert: Path
    key: Path
    ca: Path
    revoked: Path | None = None

    def load(self) -> Tls:
        return load_tls(self.cert, self.key, self.ca, self.revoked)


def write(
    directory: Path, authority: trustme.CA, left: timedelta = 365 * DAY, name: str = "a", **options
) -> CertificateFiles:
    """Write the TLS files of the node *name*, replacing any existing ones."""
    files = CertificateFiles(directory / "a.crt", directory / "a.key", directory / "ca.crt")
    issued = authority.issue_cert(
        name, "127.0.0.1", not_before=datetime.now(UTC) - 90 * DAY, not_after=datetime.now(UTC) + left, **options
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


# ------------------------------------------------------------------ nodes of programs


@pytest.fixture
def polls_often(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(tls_reload, "POLL_INTERVAL_S", 0.05)


def renew(files: CertificateFiles) -> None:
    """Issue the certificate from a new CA, and add that to the trusted ones."""
    trusted = files.ca.read_bytes()
    write(files.ca.parent, trustme.CA())
    files.ca.write_bytes(trusted + files.ca.read_bytes())


def issuer_is(context: ssl.SSLContext, files: CertificateFiles) -> bool:
    """Return whether the server *context* and the current *files* trust each other."""
    try:
        handshake(context, files.load().dial, "a")
    except ssl.SSLError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.usefixtures("polls_often")
def test_an_embedded_node_reloads_its_files_for_all_ports(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Invalid files are logged, and the old certificates stay in use. The working directory may change."""
    files, (http,) = write(tmp_path, trustme.CA()), free_addresses(1)
    monkeypatch.chdir(tmp_path)
    tls = load_tls(Path("a.crt"), Path("a.key"), Path("ca.crt"))
    with sync.open(tmp_path / "data", name="a", tls=tls, http=http, shared=False):
        monkeypatch.chdir(tmp_path / "data")
        files.key.write_text("half of a k")
        wait_until(lambda: "keeping the old ones: tls_cert, tls_key" in caplog.text)
        HttpClient(http, load_client_tls(files.ca), timeout=DEADLINE_S).status()
        renew(files)
        wait_until(lambda: "new connections use them" in caplog.text)

        HttpClient(http, load_client_tls(files.ca), timeout=DEADLINE_S).status()
        assert issuer_is(tls.accept, files)


@pytest.mark.slow
@pytest.mark.usefixtures("polls_often")
@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_programs_node_disconnects_a_revoked_client(tmp_path: Path, shared: bool) -> None:
    """A shared node polls at its real interval."""
    gone, _ = member(tmp_path, "gone"), member(tmp_path, "kept")
    files = attrs.evolve(write(tmp_path, AUTHORITY), revoked=write_list(tmp_path / "revoked.pem"))
    (bind,) = free_addresses(1)
    with (
        sync.open(tmp_path / "data", name="a", bind=bind, tls=files.load(), take_over=True, shared=shared),
        sync.connect(bind, tls=tls_of(tmp_path, "kept"), request_timeout=DEADLINE_S) as kept,
        wait_until(partial(sync.connect, bind, tls=tls_of(tmp_path, "gone"), request_timeout=1)) as revoked,
    ):
        wait_until(lambda: revoked.bucket("b").set("k", b"v"), ignoring=HutonError)
        write_list(files.revoked, gone)

        def is_refused() -> bool:
            with suppress(NotCertified, NoLeader):
                return not revoked.bucket("b").get("k")
            return True

        wait_until(is_refused)
        assert wait_until(lambda: kept.bucket("b").get("k"), ignoring=HutonError) == b"v"


@pytest.mark.anyio
async def test_files_that_changed_after_load_tls_are_reloaded_before_the_node_starts(tmp_path: Path) -> None:
    files = write(tmp_path, trustme.CA())
    tls = files.load()
    for _ in range(2):
        renew(files)
        async with open_directory(tmp_path / "data", name="a", tls=tls, shared=False):
            assert issuer_is(tls.accept, files)


@pytest.mark.anyio
@pytest.mark.usefixtures("polls_often")
@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("other", ["node", "cluster"])
async def test_a_program_may_reuse_the_paths(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, other: str, is_running: bool
) -> None:
    tls = write(tmp_path, AUTHORITY).load()
    loaded = tls.accept, tls.dial
    reuse = partial(write, tmp_path, AUTHORITY, name="b") if other == "node" else partial(write, tmp_path, trustme.CA())
    if not is_running:
        reuse()
    async with open_directory(tmp_path / "data", name="a", tls=tls, shared=False):
        reuse()
        await until(lambda: "keeping the old ones" in caplog.text, "a warning")
        assert (tls.accept, tls.dial) == loaded


@pytest.mark.anyio
@pytest.mark.usefixtures("polls_often")
@pytest.mark.parametrize("is_assigned", [True, False], ids=["assigned", "configured"])
async def test_a_reload_keeps_the_programs_own_context(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, is_assigned: bool
) -> None:
    files = write(tmp_path, trustme.CA())
    tls = files.load()
    async with open_directory(tmp_path / "data", name="a", tls=tls, shared=False):
        if is_assigned:
            tls.dial = files.load().dial
        else:
            trustme.CA().configure_trust(tls.dial)
        own = tls.dial
        renew(files)
        await until(lambda: "keeps this program's own context in Tls.dial:" in caplog.text, "a warning")

        assert tls.dial is own
        assert issuer_is(tls.accept, files)


@pytest.mark.slow
def test_a_shared_node_refuses_an_assigned_context(tmp_path: Path) -> None:
    """The node would ignore the context, and any revocations in it."""
    files = write(tmp_path, trustme.CA())
    tls = files.load()
    with sync.open(tmp_path / "data", name="a", tls=tls), pytest.raises(ConfigError, match=r"context in Tls\.accept"):
        tls.accept = files.load().accept
    tls.dial = files.load().dial

    with pytest.raises(ConfigError, match=r"context in Tls\.dial.*shared=False"):
        sync.open(tmp_path / "other", name="a", tls=tls)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("left", "reported"), [(31 * DAY, None), (29 * DAY, "expires soon, on "), (-DAY, "expired on ")]
)
async def test_node_warns_about_its_expiring_certificate(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, left: timedelta, reported: str | None
) -> None:
    """Warnings start 30 days before expiry. Peers would only see an untrusted certificate."""
    files = write(tmp_path, trustme.CA(), left)

    async with open_directory(tmp_path / "data", name="a", tls=files.load(), shared=False):
        pass

    assert (f"certificate {files.cert} {reported}" in caplog.text) if reported else not caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("polls_often")
def test_the_ports_present_a_renewed_certificate_with_another_type_of_key(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    files, ports = write(tmp_path, authority := trustme.CA(), key_type=trustme.KeyType.ECDSA), free_addresses(2)
    with sync.open(tmp_path / "data", name="a", tls=files.load(), http=ports[0], resp=ports[1], shared=False):
        write(tmp_path, authority, key_type=trustme.KeyType.RSA)
        wait_until(lambda: "new connections use them" in caplog.text)

        presented = [ssl.get_server_certificate((port.host, port.port), timeout=DEADLINE_S) for port in ports]

    assert presented == [files.cert.read_text()] * 2
