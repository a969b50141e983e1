"""What one program of a shared directory does reaches another only as far as it should."""

from __future__ import annotations

import os
import signal
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import trio
import trustme

import huton
from huton._runtime.backend.remote.leave import release_directory
from huton._runtime.shared.directory import LOG_FILE, SharedDirectory
from huton.config import load_tls, make_directory_config
from tests.guarantees.mode_parity.cases import PATIENT, address
from tests.guarantees.mode_parity.other_program import other_program
from tests.support.shared_nodes import owner_pid
from tests.support.waiting import sleep_at_least, wait_until
from tests.system.web_servers.server import node_processes

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_program_does_not_get_the_error_of_other_settings(caplog):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        settings = {"bind": f"127.0.0.1:{taken.getsockname()[1]}", "request_timeout": 1}
        SharedDirectory(Path("data")).ensure_process(make_directory_config("data", settings))
        with huton.sync.open("data", **PATIENT) as node:
            assert node.bucket("b").increment("n") == 1

    assert "ConfigError" in Path("data", LOG_FILE).read_text()
    assert "ConfigError" not in caplog.text


def test_timeout_of_open_says_what_the_node_waits_for():
    settings = {"name": "b", "bind": address(), "join": address()}
    with huton.sync.open_node(huton.Config(data_dir="data", shared=True, **settings, **PATIENT)) as node:

        def reason():
            with pytest.raises(TimeoutError) as raised:
                node.wait_ready(timeout=0.5)
            return str(raised.value)

        wait_until(lambda: settings["join"] in reason())


def test_calls_outlast_the_shorter_timeout_of_the_first_program():
    first = {"name": "a", "bind": address()}
    second = {"name": "b", "bind": address(), "join": first["bind"], "shared": False, **PATIENT}
    with other_program("a", request_timeout=0.5, **first), huton.sync.open("a", **first, **PATIENT) as node:
        bucket = node.bucket("b")
        with huton.sync.open("b", **second):
            wait_until(lambda: all(member.role == "voter" for member in node.members()))
            bucket.increment("n")
        with ThreadPoolExecutor() as pool:
            calls = [pool.submit(bucket.increment, "n")]
            wait_until(lambda: node.status().leader is None)
            calls += [
                pool.submit(bucket.increment, "n"),
                pool.submit(bucket.get, "n"),
                pool.submit(lambda: node.view().__enter__()),
            ]
            sleep_at_least(2)
            with huton.sync.open("b", **second):
                assert sorted([call.result() for call in calls][:2]) == [2, 3]


@pytest.mark.skipif(sys.platform == "win32", reason="deletes the working directory")
def test_node_restarts_after_the_working_directory_is_deleted(monkeypatch, tmp_path):
    monkeypatch.syspath_prepend("")
    Path("release").mkdir()
    config = huton.Config(name="a", data_dir="data", bind=address(), expect=1, shared=True, **PATIENT)
    with huton.sync.open_node(config) as node:
        node.bucket("b").increment("n")
        monkeypatch.chdir("release")
        (tmp_path / "release").rmdir()
        os.killpg(os.getpgid(owner_pid(tmp_path / "data")), signal.SIGKILL)
        assert node.bucket("b").increment("n") == 2
    monkeypatch.chdir(tmp_path)
    trio.run(release_directory, config)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="finds the standby in /proc")
def test_standby_takes_over_with_the_last_valid_certificate(tmp_path):
    authority, bind, file = trustme.CA(), address(), Path("main.pem")
    authority.cert_pem.write_to_path("ca.pem")
    client = ssl.create_default_context(cafile="ca.pem")
    authority.issue_cert("client").configure_cert(client)

    def renew():
        authority.issue_cert("main").private_key_and_cert_chain_pem.write_to_path(file)

    def read_serial():
        host, port = bind.split(":")
        with client.wrap_socket(socket.create_connection((host, int(port))), server_hostname="main") as connection:
            return connection.getpeercert()["serialNumber"]

    renew()
    with huton.sync.open("data", bind=bind, tls=load_tls(file, file, Path("ca.pem")), **PATIENT) as node:
        first, old = set(node_processes(tmp_path)), read_serial()
        renew()
        wait_until(lambda: set(node_processes(tmp_path)) - first)
        new = read_serial()
        sleep_at_least(10)  # The new standby loads the files.
        file.write_text("invalid")
        os.kill(owner_pid(Path("data")), signal.SIGKILL)
        node.bucket("b").increment("n")

        assert read_serial() == new != old
