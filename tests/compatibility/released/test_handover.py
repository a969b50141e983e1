"""A shared directory moves from the last release to this code, and back, while programs write."""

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
from tests.support.releases import released_python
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
with open(sys.argv[1], "w") as file:
    file.write(str(count))
"""

READER = f"""
import huton.sync

with huton.sync.open("data", shared=False, request_timeout={DEADLINE_S}) as node:
    print(*[int(entry.value) for entry in node.bucket("counts").scan()])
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
    "upgrade",
    [
        "in place",
        *[pytest.param(each, marks=pytest.mark.long) for each in ("new environment", "in place, and a crash")],
    ],
)
def test_directory_is_handed_over_once(upgrade, tmp_path):
    """After the crash, the old program starts a node with the new code."""
    data, packages = tmp_path / "data", tmp_path / "packages"
    python = released_python(packages)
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


@pytest.mark.long
def test_directory_goes_to_this_code_and_back_under_writes(tmp_path):
    data, old = tmp_path / "data", released_python(tmp_path / "packages")

    def hand_over(program):
        before = owner_pid(data)
        program.communicate(timeout=DEADLINE_S)
        wait_until(lambda: owner_pid(data) != before)

    with writing(old, "first", tmp_path) as first, writing([sys.executable], "new", tmp_path) as new:
        hand_over(first)
        with writing(old, "last", tmp_path) as last:
            hand_over(new)
            last.communicate(timeout=DEADLINE_S)
    wait_until(lambda: not node_processes(data))

    log = (data / "shared.log").read_text()
    assert (log.count("handing over"), "ERROR" in log) == (2, False), log
    counts = subprocess.check_output([*old, "-c", READER], cwd=tmp_path).split()
    assert counts == [(tmp_path / name).read_bytes() for name in ("first", "last", "new")]
