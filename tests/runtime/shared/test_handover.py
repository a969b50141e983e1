"""A shared node moves to the code and settings of its programs, without a failed call."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import huton
from huton._runtime.shared import directory as shared_directory
from huton._runtime.shared.directory import HANDOVER_FILE, LOG_FILE, SharedDirectory
from tests.support.shared_nodes import open_directory, owner_pid
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.web_servers.server import node_processes

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@contextmanager
def busy(node: huton.sync.Node) -> Iterator[None]:
    """Use *node* during the block. A view is open most of the time."""
    done, bucket = threading.Event(), node.bucket("busy")

    def work() -> None:
        count, is_last = 0, False
        with node.lock("busy", ttl=600) as lock, node.subscribe("busy") as messages:
            while not is_last:
                is_last, count = done.wait(0.005), count + 1
                assert bucket.increment("n", holding=lock) == count
                node.publish("busy", b"%d" % count)
                assert messages.next().data == bucket.get("n") == b"%d" % count
                with node.view() as view:
                    done.wait(0.1)
                    assert view.bucket("busy").get("n") == b"%d" % count

    with ThreadPoolExecutor() as pool:
        result = pool.submit(work)
        try:
            yield
        finally:
            done.set()
        result.result()


def test_node_and_standby_get_the_new_settings(tmp_path: Path) -> None:
    with open_directory(tmp_path, max_value_bytes=1000) as old, open_directory(tmp_path, max_value_bytes=3000) as new:
        first = owner_pid(tmp_path)
        with SharedDirectory(tmp_path).connect(HANDOVER_FILE) as invalid:
            invalid.sendall(b"\xff{\n")
        with busy(new):
            old.close()
            wait_until(lambda: owner_pid(tmp_path) != first)
        new.bucket("b").set("k", bytes(2000))
        wait_until(lambda: len(set(node_processes(tmp_path)) - {first}) == 2)
        os.kill(owner_pid(tmp_path), signal.SIGKILL)
        new.bucket("b").set("k", bytes(2000))

    assert (tmp_path / LOG_FILE).read_text().count("handing over") == 1
    wait_until(lambda: not any(path.is_socket() for path in tmp_path.iterdir()))


def test_old_environment_of_the_same_version_can_be_deleted(tmp_path: Path) -> None:
    """The old release also reaches the data through a link in its own directory."""
    release, data = tmp_path / "release", tmp_path / "data"
    shutil.copytree(Path(huton.__file__).parent, release / "huton")
    data.mkdir()
    (release / "data").symlink_to(data)
    settings = f"timeout={DEADLINE_S}, request_timeout={DEADLINE_S}, view_age_max={DEADLINE_S}"
    program = f"import huton, sys\nwith huton.sync.open('data', {settings}): print(flush=True); sys.stdin.read()"
    environment = {**os.environ, "PYTHONPATH": str(release)}
    with subprocess.Popen(
        [sys.executable, "-c", program], cwd=release, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as old:
        old.stdout.readline()
        first = owner_pid(data)
        with open_directory(data) as node, busy(node):
            old.communicate()
            (release / "data").unlink()
            wait_until(lambda: owner_pid(data) != first)
            shutil.rmtree(release)
            assert bytes(release) not in Path(f"/proc/{owner_pid(data)}/environ").read_bytes()

    assert "ERROR" not in (data / LOG_FILE).read_text()


@pytest.mark.parametrize("reason", ["ConfigError", "exited"])
def test_node_stays_if_its_successor_fails(
    tmp_path: Path, reason: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The successor finds its port taken, or crashes."""
    with socket.create_server(("127.0.0.1", 0)) as taken, open_directory(tmp_path) as old:
        first = owner_pid(tmp_path)
        if reason == "exited":
            code = "import huton._server.shared.process as m; m.system_env = lambda *_, **__: os._exit(1); m.main()"
            monkeypatch.setattr(shared_directory, "NODE_PROCESS_CODE", code)
        with open_directory(tmp_path, bind=f"127.0.0.1:{taken.getsockname()[1]}"), busy(old):
            wait_until(lambda: "keeps its previous code and settings" in caplog.text)

        assert reason in caplog.text
        assert owner_pid(tmp_path) == first
