"""A program that has a secret never gets a shared node whose ports admit clients without one."""

from __future__ import annotations

import os
import signal
import socket
import sys
from itertools import count
from pathlib import Path

import pytest

import huton
from huton._runtime.backend.remote import deployment
from huton._runtime.shared.directory import SharedDirectory
from huton.config import Config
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

            assert "ignoring" not in caplog.text
            with huton.sync.open(tmp_path, resp=address, password="second-secret") as rotated:
                assert rotated.bucket("b").increment("n") == 2
            assert "password: ignoring" in caplog.text
            assert "-secret" not in caplog.text


@pytest.mark.skipif(sys.platform == "win32", reason="kills a process group")
def test_a_program_with_the_secret_restarts_a_node_that_has_died(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The program with the secret is the slower one: its first attempts to start the node do nothing."""
    address, ensure_process, attempts = str(make_agents("a", tmp_path)[0].resp), SharedDirectory.ensure_process, count()

    def ensure_slowly(directory: SharedDirectory, config: Config) -> bool:
        return (config.password is None or next(attempts) > 50) and ensure_process(directory, config)

    monkeypatch.setattr("huton._runtime.backend.remote.open.INSECURE_START_DELAY_S", DEADLINE_S)
    with (
        huton.sync.open(tmp_path, resp=address, request_timeout=DEADLINE_S) as old,
        huton.sync.open(tmp_path, resp=address, password="secret", request_timeout=DEADLINE_S),
    ):
        assert old.bucket("b").increment("n") == 1
        monkeypatch.setattr(SharedDirectory, "ensure_process", ensure_slowly)
        os.killpg(os.getpgid(SharedDirectory(tmp_path).owner_pid() or -1), signal.SIGKILL)
        assert old.bucket("b").increment("n") == 2
        assert ping(address).startswith(b"-NOAUTH")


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
