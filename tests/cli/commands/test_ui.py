"""``huton ui`` in front of an embedded node."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

import pytest
from click.testing import CliRunner

import huton
from huton.cli import main
from huton.cli.client.local_node import LocalNodeClient
from huton.cli.ui_server import UiServer
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

KEY = "/v1/buckets/b/keys/k"


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("ui")


@pytest.fixture(scope="module")
def db(data_dir: Path) -> Iterator[huton.sync.Node]:
    with huton.sync.open(data_dir, shared=False, request_timeout=DEADLINE_S) as node:
        node.bucket("b").set("k", b"private")
        yield node


@pytest.fixture
def server(db: huton.sync.Node, data_dir: Path) -> Iterator[UiServer]:
    with UiServer(LocalNodeClient(data_dir, timeout=DEADLINE_S), 0) as ui:
        threading.Thread(target=ui.serve_forever, args=(0.01,)).start()
        yield ui
        ui.shutdown()


def send(port: int, path: str, method: str = "GET", headers: dict[str, str] | None = None) -> HTTPResponse:
    connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
    connection.request(method, path, headers=headers or {})
    return connection.getresponse()


def fetch(server: UiServer, path: str, method: str = "GET", **headers: str) -> tuple[int, bytes]:
    headers = {"Authorization": f"Bearer {server.token}", **headers}
    with send(server.server_address[1], path, method, headers) as response:
        return response.status, response.read()


def test_token_gives_access_to_the_data(server: UiServer) -> None:
    assert server.server_address[0] == "127.0.0.1"
    assert fetch(server, KEY) == (200, b"private")
    assert json.loads(fetch(server, "/v1/overview")[1])["buckets"] == [{"name": "b", "keys": 1}]


def test_page_needs_no_token_and_sends_no_referrer(server: UiServer) -> None:
    with send(server.server_address[1], "/") as response:
        assert (response.status, response.headers["Referrer-Policy"]) == (200, "no-referrer")
        assert server.token.encode() not in response.read()


@pytest.mark.parametrize(
    ("path", "headers", "status"),
    [
        (KEY, {"Authorization": ""}, 401),
        (KEY, {"Authorization": "Bearer é"}, 401),
        ("/metrics", {"Authorization": ""}, 401),
        (f"/..{KEY}", {"Authorization": ""}, 401),
        (KEY, {"Host": "evil.example"}, 421),
        ("/", {"Host": "evil.example"}, 421),
        (KEY, {"Origin": "http://127.0.0.1:1"}, 403),
        (KEY, {"Sec-Fetch-Site": "same-site"}, 403),
    ],
)
def test_request_is_refused_and_not_logged(
    server: UiServer, path: str, headers: dict[str, str], status: int, capfd: pytest.CaptureFixture[str]
) -> None:
    assert fetch(server, path, **headers)[0] == status
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize("method", ["PUT", "DELETE", "POST", "OPTIONS"])
def test_token_does_not_allow_writes(server: UiServer, db: huton.sync.Node, method: str) -> None:
    assert fetch(server, KEY, method)[0] == 501
    assert db.bucket("b").get("k") == b"private"


@pytest.mark.slow
def test_watch_is_streamed_until_the_browser_leaves(server: UiServer, db: huton.sync.Node) -> None:
    headers = {"Authorization": f"Bearer {server.token}"}
    with send(server.server_address[1], "/v1/buckets/b/watch", headers=headers) as stream:
        assert any(b"private" in line for line in stream)
        db.bucket("b").set("later", b"streamed")
        assert any(b"streamed" in line for line in stream)
        db.bucket("b").delete("later")
        assert db.metrics().watches == 1
    wait_until(lambda: db.metrics().watches == 0)


def test_node_that_is_down_is_reported(server: UiServer, tmp_path: Path) -> None:
    server.client = LocalNodeClient(tmp_path)  # type: ignore[misc]

    assert fetch(server, KEY)[0] == 503
    assert CliRunner().invoke(main, ["ui", "--data-dir", str(tmp_path)]).exit_code == 3


@pytest.mark.slow
def test_command_prints_its_url_and_stops_on_ctrl_c(db: huton.sync.Node, data_dir: Path) -> None:
    command = [sys.executable, "-m", "huton", "ui", "--data-dir", data_dir]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            url = re.fullmatch(r"http://127\.0\.0\.1:(\d+)/#token=([\w-]{43})\n", process.stdout.readline())
            with closing(send(int(url[1]), KEY, headers={"Authorization": f"Bearer {url[2]}"})) as response:
                assert response.read() == b"private"
            process.send_signal(signal.SIGINT)
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()
