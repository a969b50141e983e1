"""A shared directory moves from a release to this code while programs write."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import huton
from huton._runtime.shared.deployments import RESTART_GRACE_S
from tests.support.releases import LAST_RELEASE, released_python
from tests.support.shared_nodes import owner_pid
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.system.web_servers.server import node_processes

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

WRITER = f"""
import sys, threading, huton.sync

done = threading.Event()
threading.Thread(target=lambda: (sys.stdin.read(), done.set()), daemon=True).start()
with huton.sync.open("data", request_timeout={DEADLINE_S}) as node:
    count, is_last = 0, False
    while not is_last:
        is_last, count = done.wait(0.05), count + 1
        assert node.bucket("counts").increment(sys.argv[1]) == count == int(node.bucket("counts").get(sys.argv[1]))
        if count == 60:  # By now, the program has imported all that it needs.
            print(flush=True)
"""


@contextmanager
def writing(python, name, directory):
    """Each write must succeed, and count once."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*python, "-c", WRITER, name], cwd=directory, **pipes) as program:
        assert program.stdout.readline()
        yield program
    assert program.returncode == 0


@pytest.mark.parametrize(
    ("commit", "upgrade"),
    [
        pytest.param(commit, upgrade, marks=() if (commit, upgrade) == (LAST_RELEASE, "in place") else pytest.mark.long)
        for commit in ("7a52dae2", "7cad2922", LAST_RELEASE)
        for upgrade in ("new environment", "in place", "in place, and a crash")
    ],
)
def test_directory_is_handed_over_once(commit, upgrade, tmp_path):
    """After the crash, the old program starts a node with the new code."""
    data, packages = tmp_path / "data", tmp_path / "packages"
    python = released_python(commit, packages)
    with writing(python, "old", tmp_path) as old:
        if "in place" in upgrade:
            shutil.rmtree(packages / "huton")
            shutil.copytree(Path(huton.__file__).parent, packages / "huton")
        if "crash" in upgrade:
            os.killpg(os.getpgid(killed := owner_pid(data)), signal.SIGKILL)
            wait_until(lambda: owner_pid(data) != killed and len(node_processes(data)) == 2)
            sleep_at_least(RESTART_GRACE_S)  # No successor may start in this time.
            assert not (data / "shared.new").exists()
        first = owner_pid(data)
        with writing(python if "in place" in upgrade else [sys.executable], "new", tmp_path):
            assert owner_pid(data) == first
            old.communicate(timeout=DEADLINE_S)
            wait_until(lambda: owner_pid(data) != first)

    log = (data / "shared.log").read_text()
    assert (log.count("handing over"), "ERROR" in log) == (1, False), log
