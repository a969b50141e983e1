"""gunicorn's workers are upgraded from the last release one at a time, under load."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

import huton
from huton.cli.agent_process import free_addresses
from huton.raft.types import DATA_VERSION
from huton.rpc.deployments import RESTART_GRACE_S
from tests.support.releases import RELEASED, released_python
from tests.workers.server import TIMEOUT_S, Client, Server, node_processes, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

RELEASE = "8d4e31dd"

APPLICATION = """
import json, os, sys
sys.path.insert(0, os.path.realpath("current"))
import huton
from huton.raft.types import DATA_VERSION

node = huton.sync.open("data", timeout=120, request_timeout=120, max_value_bytes=1000 * DATA_VERSION)
bucket = node.bucket("counters")
open(f"ready-{os.getpid()}", "w").close()

def app(environ, start_response):
    if (key := environ["PATH_INFO"]) == "/":
        result = [node.status().data_version, node._inner._backend.value_bytes_max]
    else:
        result = bucket.increment(key)
        assert int(bucket.get(key)) == result
    start_response("200 OK", [])
    return [json.dumps(result).encode()]
"""


@contextmanager
def gunicorn(directory: Path) -> Iterator[Server]:
    (directory / "shop.py").write_text(APPLICATION)
    (bind,) = free_addresses(1)
    command = [sys.executable, "-m", "gunicorn", "--workers=2", "--timeout=0", f"--bind={bind}", "shop:app"]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            assert wait_for(lambda: len(list(directory.glob("ready-*"))) == 2)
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
    """The node gets the new code at once, and the new setting and data version after the last old worker has left."""
    old, current = tmp_path / "old", tmp_path / "current"
    released_python(RELEASE, old)
    current.symlink_to(old)

    def has_version_and_setting(version: int) -> bool:
        with urlopen(f"http://{server.bind}/", timeout=TIMEOUT_S) as response:
            return json.load(response) == [version, 1000 * version]

    with gunicorn(tmp_path) as server, load(server):
        assert wait_for(lambda: len(node_processes(tmp_path)) == 2)
        old_processes, (first, second) = set(node_processes(tmp_path)), server.workers()
        current.unlink()
        current.symlink_to(Path(huton.__file__).parents[1])

        os.kill(first, signal.SIGTERM)
        assert wait_for(lambda: time.sleep(0.1) or old_processes.isdisjoint(node_processes(tmp_path)))
        time.sleep(RESTART_GRACE_S + 2)  # Nothing may change in this time.
        assert has_version_and_setting(RELEASED[RELEASE])
        assert (server.path / "format").read_text() == f"huton-data {RELEASED[RELEASE]}\n"

        os.kill(second, signal.SIGTERM)
        assert wait_for(lambda: second not in server.workers())
        shutil.rmtree(old)
        assert wait_for(lambda: time.sleep(0.2) or has_version_and_setting(DATA_VERSION))

    assert wait_for(lambda: time.sleep(0.1) or not node_processes(tmp_path))
