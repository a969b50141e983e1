"""The agent's startup log lines about port security, and the ``plain`` option."""

from __future__ import annotations

import logging
import ssl
from pathlib import Path

import pytest

from huton._server.agent import ListenAddresses
from huton._server.agent_ports import PortExposure, log_port_exposures, peer_port_exposure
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


@pytest.mark.parametrize("locked", [0, 1, 2])
def test_unsecured_port_gets_a_warning_if_another_is_secured(locked: int, caplog: pytest.LogCaptureFixture) -> None:
    """If no port is secured, that is assumed to be deliberate."""
    caplog.set_level(logging.INFO)
    ports = [
        PortExposure(f"port {number}", HERE, ("a key",) if number < locked else (), "--key") for number in range(2)
    ]

    log_port_exposures(ports)

    warned = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert len(caplog.records) == 2
    assert len(warned) == (1 if locked == 1 else 0)
    assert all("port 1" in line and "secure it with --key" in line for line in warned)


def test_plain_http_on_non_loopback_address_is_rejected() -> None:
    """The token would be sent in cleartext."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    with pytest.raises(ConfigError, match=r"http: 0\.0\.0\.0:1 is reachable from other machines.*configure tls"):
        ListenAddresses(resp=None, http=EVERYWHERE, tls=tls, token="t", plain=("http",))
    behind_proxy = ListenAddresses(resp=EVERYWHERE, http=HERE, tls=tls, password="p", token="t", plain=("http",))
    assert (behind_proxy.tls_for("http"), behind_proxy.tls_for("resp")) == (None, tls)
    with pytest.raises(ConfigError, match=r"plain: .*'htpp'"):
        ListenAddresses(resp=None, http=HERE, plain=("htpp",))
