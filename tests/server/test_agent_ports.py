"""The agent's startup log lines about port security, and the ``plain`` option."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from huton._server.agent import ListenAddresses
from huton._server.agent_ports import peer_port_exposure
from huton.config import Address, Config
from huton.errors import ConfigError

HERE, EVERYWHERE = Address("127.0.0.1", 1), Address("0.0.0.0", 1)


def test_peer_port_description_lists_its_credentials(tmp_path: Path) -> None:
    """The member allowlist is not a credential, because a peer can claim any name."""
    config = Config(name="a", data_dir=tmp_path, allow_members="a,b")
    locked = Config(name="a", data_dir=tmp_path, peer_secret="hush")

    names = str(peer_port_exposure(config, HERE))
    assert "(allowed members: a, b), open to any local process" in names
    assert str(peer_port_exposure(locked, HERE)).endswith("authenticated by the peer secret")
    assert "open to any host" in str(peer_port_exposure(config, EVERYWHERE))
    assert "hush" not in repr(locked)


def test_peer_port_description_says_that_no_node_can_join(tmp_path: Path) -> None:
    """The port is closed to members without being asked, so the log must say so."""
    line = str(peer_port_exposure(Config(name="a", data_dir=tmp_path, password="hush"), HERE))

    assert line.startswith("no other node can join")
    assert line.endswith("authenticated by the password")


def test_plain_http_on_non_loopback_address_is_rejected() -> None:
    """The token would be sent in cleartext."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    with pytest.raises(ConfigError, match=r"http: 0\.0\.0\.0:1 is reachable from other machines.*configure tls"):
        ListenAddresses(resp=None, http=EVERYWHERE, tls=tls, token="t", plain=("http",))
    behind_proxy = ListenAddresses(resp=EVERYWHERE, http=HERE, tls=tls, password="p", token="t", plain=("http",))
    assert (behind_proxy.tls_for("http"), behind_proxy.tls_for("resp")) == (None, tls)
    with pytest.raises(ConfigError, match=r"plain: .*'htpp'"):
        ListenAddresses(resp=None, http=HERE, plain=("htpp",))
