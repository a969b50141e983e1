"""A program that has a secret never gets a shared node whose ports admit clients without one."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

import huton
from huton._runtime.backend.remote import deployment
from tests.support.agents import make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def ping(address: object) -> bytes:
    host, port = str(address).split(":")
    with socket.create_connection((host, int(port)), DEADLINE_S) as connection:
        connection.sendall(b"PING\r\n")
        return connection.recv(100)


def test_open_returns_once_the_node_requires_the_secret(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The older program keeps working. A later change of the secret does not wait for the older programs."""
    address = str(make_agents("a", tmp_path)[0].resp)
    with huton.sync.open(tmp_path, resp=address, password=None, request_timeout=DEADLINE_S) as old:
        assert ping(address) == b"+PONG\r\n"
        with huton.sync.open(tmp_path, resp=address, password="first-secret", request_timeout=DEADLINE_S):
            assert ping(address).startswith(b"-NOAUTH")
            assert old.bucket("b").increment("n") == 1

            caplog.clear()
            with huton.sync.open(tmp_path, resp=address, password="second-secret") as rotated:
                assert rotated.bucket("b").increment("n") == 2
            assert "password: ignoring" in caplog.text
            assert "-secret" not in caplog.text


def test_open_fails_if_other_programs_keep_the_ports_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deployment, "HANDOVER_WAIT_S", 0.1)
    with (
        huton.sync.open(tmp_path, resp=str(make_agents("a", tmp_path)[0].resp)),
        pytest.raises(huton.ConfigError, match=r"^password: .* its ports are open\. Close the other programs"),
    ):
        huton.sync.open(tmp_path, password="secret").close()


def test_open_fails_if_an_agent_lacks_the_secret(tmp_path: Path) -> None:
    (agent,) = agents = make_agents("a", tmp_path)
    with stop_on_exit(agents):
        agent.command = ("sh", "-c", 'exec "$@" --shared', "sh", *agent.command)
        agent.start()
        agent.wait_ready()
        with pytest.raises(huton.ConfigError, match=r"^client_token: .* it belongs to an agent"):
            huton.sync.open(tmp_path / "a", client_token="secret").close()
