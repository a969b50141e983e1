"""gunicorn's workers are upgraded from the last release one at a time, under load."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

import huton
from huton._runtime.shared.deployments import RESTART_GRACE_S
from huton.cli.agent_process import free_addresses
from tests.support.releases import LAST_DATA_VERSION, released_python
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.system.web_servers.server import Client, Server, node_processes

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

OLD_SETTING, NEW_SETTING = 1_000, 2_000

APPLICATION = f"""
import json, os, sys
sys.path.insert(0, code := os.path.realpath("current"))
import huton

setting = {OLD_SETTING} if code == os.path.realpath("old") else {NEW_SETTING}
node = huton.sync.open("data", timeout={DEADLINE_S}, request_timeout={DEADLINE_S}, max_value_bytes=setting)
bucket = node.bucket("counters")
open(f"ready-{{os.getpid()}}", "w").close()

def app(environ, start_response):
    if (key := environ["PATH_INFO"]) == "/":
        result = [node.status().data_version, node._inner._backend.value_bytes_max]
    else:
        result = bucket.increment(key)
        assert int(bucket.get(key)) == result
    start_response("200 OK", [])
    return [json.dumps(result).encode()]
"""


def started_workers(directory: Path) -> int:
    return len(list(directory.glob("ready-*")))


@contextmanager
def gunicorn(directory: Path) -> Iterator[Server]:
    (directory / "shop.py").write_text(APPLICATION)
    (bind,) = free_addresses(1)
    command = [sys.executable, "-m", "gunicorn", "--workers=2", "--timeout=0", f"--bind={bind}", "shop:app"]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            wait_until(lambda: started_workers(directory) == 2)
            yield Server(process, bind, directory / "data")
        finally:
            process.terminate()


@contextmanager
def load(server: Server) -> Iterator[None]:
    """Send requests during the block. Each must succeed, and count exactly once."""
    done = threading.Event()

    def send(client: Client) -> None:
        while not done.wait(0.03):
            assert client.count(), client.wrong
        assert client.count()
        assert not client.wrong

    with ThreadPoolExecutor(3) as pool:
        results = pool.map(send, [Client(server, name) for name in "abc"])
        try:
            yield
        finally:
            done.set()
        list(results)


def test_workers_are_upgraded_in_turn_without_a_failed_request(tmp_path: Path) -> None:
    """The node gets the new code and the new setting after the last old worker has left, and keeps its data version."""
    old, current, version = tmp_path / "old", tmp_path / "current", LAST_DATA_VERSION
    released_python(old)
    current.symlink_to(old)

    def version_and_setting() -> list[int]:
        with urlopen(f"http://{server.bind}/", timeout=DEADLINE_S) as response:
            return json.load(response)

    def has_new_code() -> bool:
        return old_processes.isdisjoint(node_processes(tmp_path))

    with gunicorn(tmp_path) as server, load(server):
        wait_until(lambda: len(node_processes(tmp_path)) == 2)
        old_processes, (first, second) = set(node_processes(tmp_path)), server.workers()
        current.unlink()
        current.symlink_to(Path(huton.__file__).parents[1])

        os.kill(first, signal.SIGTERM)
        wait_until(lambda: started_workers(tmp_path) == 3)
        sleep_at_least(RESTART_GRACE_S + 2)  # Nothing may change in this time.
        assert not has_new_code()
        assert version_and_setting() == [version, OLD_SETTING]
        assert (server.path / "format").read_text() == f"huton-data {version}\n"

        os.kill(second, signal.SIGTERM)
        wait_until(lambda: second not in server.workers())
        wait_until(has_new_code)
        shutil.rmtree(old)
        wait_until(lambda: version_and_setting() == [version, NEW_SETTING])

    wait_until(lambda: not node_processes(tmp_path))
