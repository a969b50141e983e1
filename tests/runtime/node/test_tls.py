"""Mutual TLS between nodes."""

from __future__ import annotations

import logging
import ssl
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
import trio.testing
import trustme

from huton._api.open import open_node
from huton._runtime.node.transport.connections import tls_failure_reason
from huton.config import Config, Tls, load_tls
from huton.errors import ConfigError
from tests.runtime.node.cluster import LocalCluster, free_address, local_cluster
from tests.support.tls import AUTHORITY, make_tls
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

OTHER_AUTHORITY = trustme.CA()

LONG_AGO = datetime(2001, 1, 1, tzinfo=UTC)
SINCE = datetime(2002, 1, 1, tzinfo=UTC)


def certify(cluster: LocalCluster, name: str, tls: Tls | None) -> None:
    cluster.configs[name] = attrs.evolve(cluster.configs[name], tls=tls)


@pytest.mark.slow
async def test_cluster_works_over_tls(tmp_path: Path) -> None:
    """Bootstrap, elections, writes and a snapshot transfer all use TLS."""
    tiny: dict[str, Any] = {"checkpoint_bytes": 50_000, "log_entries_kept": 10, "log_bytes_kept": 0}
    async with local_cluster(tmp_path, start=False, **tiny) as cluster:
        for name in cluster.names:
            certify(cluster, name, make_tls(tmp_path / f"tls-{name}", name))
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        away = next(name for name in cluster.names if name != leader)
        await cluster.stop(away)
        bucket = cluster.node(leader).bucket("b")

        async def write(first: int) -> None:
            for number in range(first, 1500, 50):
                await bucket.set(b"%05d" % number, b"value %d" % number * 15)

        async with trio.open_nursery() as nursery:
            for first in range(50):
                nursery.start_soon(write, first)
        await cluster.start(away)
        await until(lambda: not (tmp_path / away / "state.0").exists(), "a snapshot")
        await until(lambda: cluster.node(away).bucket("b").count_local() == 1500, "an equal copy")


@pytest.mark.slow
async def test_joining_requires_a_trusted_certificate(tmp_path: Path) -> None:
    """A certificate from the cluster's CA is accepted, and one from another CA is not."""
    async with local_cluster(tmp_path, start=False) as cluster:
        for name in cluster.names:
            certify(cluster, name, make_tls(tmp_path / f"tls-{name}", name))
        await cluster.start()
        await cluster.ready()
        known = cluster.configs["n1"]

        def joining_config(name: str, **tls: Any) -> Config:
            keys = make_tls(tmp_path / f"tls-{name}", name, **tls)
            return attrs.evolve(
                known,
                name=name,
                data_dir=tmp_path / name,
                bind=free_address(),
                peers=(),
                expect=None,
                join=(known.bind,),
                tls=keys,
            )

        async with open_node(joining_config("n4")) as node:
            await node.wait_ready()
            await node.bucket("b").set(b"k", b"v")
            assert "n4" in {member.name for member in cluster.node("n1").members()}
        async with open_node(joining_config("n5", authority=OTHER_AUTHORITY)) as node:
            with trio.move_on_after(1) as waited:
                await node.wait_ready()
            assert waited.cancelled_caught
            assert "n5" not in {member.name for member in cluster.node("n1").members()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("intruder", "warning"),
    [
        ("another name", "certificate for other.example, not for 'n3'"),
        ("another authority", "TLS: "),
        ("no TLS", "TLS: "),
    ],
)
async def test_member_without_valid_certificate_is_refused(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, intruder: str, warning: str
) -> None:
    """The other two members log the reason, and continue without it."""
    caplog.set_level(logging.WARNING)
    # The failing handshakes of all three nodes share one thread with the election.
    async with local_cluster(tmp_path, start=False, election_timeout=1) as cluster:
        for name in cluster.names:
            certify(cluster, name, make_tls(tmp_path / f"tls-{name}", name))
        await cluster.start()
        await cluster.ready()
        await cluster.stop("n3")
        wrong = {
            "another name": make_tls(tmp_path / "other", "other.example"),
            "another authority": make_tls(tmp_path / "foreign", "n3", authority=OTHER_AUTHORITY),
            "no TLS": None,
        }[intruder]
        certify(cluster, "n3", wrong)
        caplog.clear()
        await cluster.start("n3")
        await until(lambda: warning in caplog.text, warning)

        await cluster.node("n1").bucket("b").set(b"k", b"v")
        assert cluster.node("n3").bucket("b").get_local(b"k") is None
        assert cluster.node("n3").status().leader is None


async def test_expired_certificate_is_refused(tmp_path: Path) -> None:
    """The standard TLS checks apply, including the validity period."""
    expired = tmp_path / "expired"
    expired.mkdir()
    issued = AUTHORITY.issue_cert("n1", not_before=LONG_AGO, not_after=SINCE)
    issued.cert_chain_pems[0].write_to_path(expired / "member.crt")
    issued.private_key_pem.write_to_path(expired / "member.key")
    AUTHORITY.cert_pem.write_to_path(expired / "ca.crt")
    theirs = load_tls(expired / "member.crt", expired / "member.key", expired / "ca.crt")
    ours = make_tls(tmp_path / "ours", "n2")
    client_end, server_end = trio.testing.memory_stream_pair()
    server = trio.SSLStream(server_end, ours.accept, server_side=True)

    async def dial() -> None:
        with suppress(trio.BrokenResourceError):
            await trio.SSLStream(client_end, theirs.dial).do_handshake()

    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(dial)
            with pytest.raises(trio.BrokenResourceError) as refused:
                await server.do_handshake()
            nursery.cancel_scope.cancel()

    assert tls_failure_reason(refused.value) == "TLS: certificate has expired"


def test_tls_context_without_verification_is_rejected() -> None:
    """An application may pass its own SSL contexts, but they must require certificates."""
    lax = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    strict = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    with pytest.raises(ConfigError, match="'accept'"):
        Tls(accept=lax, dial=strict)
    lax.verify_mode = ssl.CERT_REQUIRED
    Tls(accept=lax, dial=strict)


@pytest.mark.usefixtures("steady_clock")
async def test_a_dialer_that_hangs_up_causes_no_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """TCP health checks do so, and so does a member that no longer needs the connection."""
    config = Config(name="a", data_dir=tmp_path / "a", bind="127.0.0.1:0", expect=1, tls=make_tls(tmp_path, "a"))
    async with open_node(config) as node, await trio.open_tcp_stream("127.0.0.1", node.address.port) as stream:
        await stream.send_eof()
        with trio.fail_after(DEADLINE_S):
            while await stream.receive_some():
                pass

    assert "a peer error" not in caplog.text
