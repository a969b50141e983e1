"""A program that adopts orphans, as PID 1 does, is left with no zombies of a shared directory's processes."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.real_time

PROGRAM = """
import ctypes, os, signal, subprocess, sys
from pathlib import Path
import huton

sys.path.append(sys.argv[2])
from tests.support.waiting import wait_until

assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # PR_SET_CHILD_SUBREAPER
config = huton.Config(name="one", data_dir="d", bind="127.0.0.1:0", expect=1, shared=True, request_timeout=120)
own = subprocess.Popen(["sh", "-c", "exit 7"])

def owner():
    return int(Path("d/shared.owner").read_text())

if sys.argv[1] == "worker":
    (opened, say_opened), (done, say_done) = os.pipe(), os.pipe()
    if not (worker := os.fork()):
        with huton.sync.open_node(config):
            os.write(say_opened, b"1")
            os.read(done, 1)
        os._exit(0)
    os.read(opened, 1)
    os.getpid = lambda: 1

with huton.sync.open_node(config) as node:
    if sys.argv[1] == "worker":
        os.write(say_done, b"1")
        os.waitpid(worker, 0)
    node.wait_ready()
    owners = [owner()]
    os.kill(owners[0], signal.SIGKILL)
    node.bucket("b").set("k", b"1")
    owners.append(owner())
    os.kill(owners[1], signal.SIGTERM)

wait_until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in owners), f"the end of {owners}")
assert own.wait() == 7
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs a subreaper")
@pytest.mark.slow
@pytest.mark.parametrize("launcher", ["program", "worker"])
def test_ended_processes_are_reaped(launcher: str, tmp_path: Path) -> None:
    """The first process and its standby are reaped, and the program still gets its own child's exit status."""
    command = [sys.executable, "-c", PROGRAM, launcher, str(Path(__file__).parents[3])]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=240, check=False)

    assert result.returncode == 0, result.stderr
