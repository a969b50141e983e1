"""A program of the last release keeps running when its environment is upgraded, and starts this release's code."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

import huton
from tests.support.releases import released_python
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

APP = f"""
import huton.sync
from huton.tasks import Tasks

DEADLINE_S = {DEADLINE_S}
tasks = Tasks("data", request_timeout=DEADLINE_S)

@tasks.task(tries=1)
def is_upgraded() -> bool:
    return hasattr(huton, "IS_UPGRADED")

@tasks.task(tries=2, backoff=0)
def second_try() -> int:
    assert tasks.current().is_last
    return tasks.current().attempt
"""

PROGRAM = """
import huton, os, pathlib, shutil, signal, subprocess, sys
from app import DEADLINE_S, is_upgraded, second_try, tasks

def owner():
    return int(pathlib.Path("data/shared.owner").read_text())

options = "--pool processes --concurrency 1 --max-jobs 1".split()
worker = subprocess.Popen([sys.executable, "-m", "huton", "worker", "app:tasks", *options])
try:
    bucket = tasks.node.bucket("b", codec="json")
    bucket.set("k", 1)
    assert is_upgraded.enqueue().result(timeout=DEADLINE_S) is False

    for file in pathlib.Path("packages").rglob("*.py"):  # This leaves the old folders behind.
        file.unlink()
    shutil.copytree("new", "packages/huton", dirs_exist_ok=True)

    assert is_upgraded.enqueue().result(timeout=DEADLINE_S) is True
    assert second_try.enqueue().result(timeout=DEADLINE_S) == 2
    os.kill(killed := owner(), signal.SIGKILL)
    bucket.set("k", 2)
    assert owner() != killed
    os.kill(killed := owner(), signal.SIGKILL)  # This process has the new code.
    assert bucket.increment("k") == 3 and owner() != killed
    new_program = "import huton.sync; huton.sync.open('data').bucket('b').increment('k')"
    subprocess.run([sys.executable, "-c", new_program], check=True)
    assert bucket.increment("k") == 5
    assert is_upgraded.enqueue().result(timeout=DEADLINE_S) is True
finally:
    worker.terminate()
assert worker.wait() == 0
tasks.node.close()
"""


def test_a_running_program_starts_pool_children_and_a_node_after_an_upgrade(tmp_path: Path) -> None:
    python = released_python(tmp_path / "packages")
    shutil.copytree(Path(huton.__file__).parent, tmp_path / "new")
    with (tmp_path / "new" / "__init__.py").open("a") as module:
        module.write("IS_UPGRADED = True\n")
    (tmp_path / "app.py").write_text(APP)

    subprocess.run([*python, "-c", f"import sys; sys.path.append('.')\n{PROGRAM}"], cwd=tmp_path, check=True)
