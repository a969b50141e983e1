"""A new user's first steps work as on macOS: without ``/proc``, with ``spawn``, and in long temporary paths.

nox -s tests -- macos
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.files import find_files
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S
from tests.system.macos.like_macos import LIKE_MACOS

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

ROOT = Path(__file__).parents[3]

WORKER = """
import multiprocessing, os, subprocess, sys
from concurrent.futures import ProcessPoolExecutor
from huton.tasks import Tasks
import huton

tasks = Tasks(os.environ["TMPDIR"] + "/jobs")

@tasks.task
def add(a: int, b: int) -> int:
    return a + b

def increment(bucket):
    return bucket.increment("n")

def main():
    assert multiprocessing.get_start_method() == "spawn" and not os.listdir("/proc")
    huton_command = [sys.executable, "-m", "huton"]
    with subprocess.Popen([*huton_command, *"worker jobs:tasks --pool processes --concurrency 1".split()]) as worker:
        try:
            assert add.enqueue(1, 2).result(timeout=120) == 3
        finally:
            worker.terminate()
    assert worker.returncode == 0
    with huton.sync.open(os.environ["TMPDIR"] + "/jobs") as node, ProcessPoolExecutor(1) as pool:
        assert pool.submit(increment, node.bucket("b")).result() == 1
    with huton.sync.open("own", shared=False):
        subprocess.run([*huton_command, "status", "--data-dir", "own"], check=True)
"""

HIDE_PROC = ["unshare", "--map-root-user", "--mount", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh"]


@pytest.fixture
def run_like_macos(tmp_path: Path) -> Callable[..., str]:
    """Runs Python without ``/proc``. Its working and temporary directory is too long for the path of a socket."""
    if sys.platform != "linux":
        pytest.skip("imitates macOS on Linux")
    if subprocess.run([*HIDE_PROC, "true"], capture_output=True, check=False).returncode:
        pytest.skip("a file system can't be mounted")
    (directory := tmp_path / ("long" * 30)).mkdir()
    variables = long_timeout_variables(tmp_path, *sys.path)
    # Python imports only one module of this name.
    timeouts = ROOT / "tests/support/long_timeouts_site/sitecustomize.py"
    (tmp_path / "sitecustomize.py").write_text(timeouts.read_text() + LIKE_MACOS)

    def run(*arguments: str | Path, cwd: Path = directory) -> str:
        result = subprocess.run(
            [*HIDE_PROC, sys.executable, *arguments],
            cwd=cwd,
            # As on macOS, the tests that need Linux may skip.
            env={**os.environ, **variables, "TMPDIR": str(directory), "FORBID_SKIPS": ""},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=5 * DEADLINE_S,
            check=False,
        )
        assert result.returncode == 0, result.stdout
        return result.stdout

    return run


def test_the_quick_start(run_like_macos: Callable[..., str]) -> None:
    program = (ROOT / "tests/support/quick_start.py").read_text()

    assert run_like_macos("-c", program) == "{'year': 1815}\n"


def test_djangos_test_runner(run_like_macos: Callable[..., str]) -> None:
    site = ROOT / "examples/django_site"

    output = run_like_macos(site / "manage.py", "test", site, "--parallel", "2")

    assert ("Ran 2 tests" in output, "Traceback" in output) == (True, False), output


def test_a_worker_a_process_pool_and_the_command_line(run_like_macos: Callable[..., str], tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(WORKER)

    assert "Traceback" not in run_like_macos("-c", "import jobs; jobs.main()")


def test_the_workflows_tests_need_no_proc(run_like_macos: Callable[..., str], tmp_path: Path) -> None:
    """The macOS job runs ``nox``. This runs its tests in each module that names ``/proc`` or a helper that reads it."""
    reads_proc = re.compile(r"/proc\b|node_processes|wait_for_node_exit|kill_node|open_files|LossySyncOs")
    modules = [path for path in find_files(ROOT, "tests/**/test_*.py") if reads_proc.search(path.read_text())]
    options = f"--basetemp={tmp_path / 'inner'}", "-pno:cacheprovider"
    # The namespace has only one user, so root cannot give a file away.
    waiting = "real_time and (bridge or not api)"
    selection = "-m", "not slow and not long", "-k", f"not ({waiting}) and not created_by_root"

    run_like_macos("-m", "pytest", "-q", *options, *selection, *modules, cwd=ROOT)
