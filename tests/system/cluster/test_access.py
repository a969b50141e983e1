"""Real agents that use TLS, a peer secret and an allowlist between peers, and plain HTTP for a proxy."""

from __future__ import annotations

from pathlib import Path

import pytest
import trustme

from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


def secure_child(child: Agent, authority: trustme.CA, directory: Path) -> None:
    """Configure *child* with a certificate, the peer secret and the member allowlist."""
    issued = authority.issue_cert(child.name, "127.0.0.1")
    issued.cert_chain_pems[0].write_to_path(directory / f"{child.name}.crt")
    issued.private_key_pem.write_to_path(directory / f"{child.name}.key")
    child.command = (
        "/usr/bin/env",
        f"HUTON_TLS_CERT={directory / child.name}.crt",
        f"HUTON_TLS_KEY={directory / child.name}.key",
        f"HUTON_TLS_CA={directory / 'ca.crt'}",
        f"HUTON_PEER_SECRET_FILE={directory / 'secret'}",
        "HUTON_ALLOW_MEMBER=a,b",
        "HUTON_PLAIN=http",
        *child.command,
    )


@pytest.mark.slow
def test_secured_members_serve_plain_http(tmp_path: Path) -> None:
    """A node with a valid certificate and secret cannot join if its name is not on the allowlist."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.crt")
    (tmp_path / "secret").write_text("open sesame\n")
    children = make_agents(["a", "b"], tmp_path)
    uninvited = Agent("c", *free_addresses(3), (children[0].peer,), 0, tmp_path, joins=True)
    all_children = [*children, uninvited]
    for child in all_children:
        secure_child(child, authority, tmp_path)
    with stop_on_exit(all_children):
        for child in all_children:
            child.start()
        for child in children:
            child.wait_ready(DEADLINE_S)
        children[0].client.set("b", b"k", b"v")
        assert children[1].client.get("b", b"k") == b"v"
        wait_until(lambda: "'c' is not an allowed member name" in uninvited.log.read_text())
        assert {member["name"] for member in children[0].client.members()} == {"a", "b"}

    log = children[0].log.read_text()
    assert "authenticated by a certificate with the peer's name and the peer secret" in log
    assert f"HTTP clients are served at {children[0].http}, open to any local process" in log
    assert "open sesame" not in log
