"""The README's first program works whether or not Python makes all imports lazy."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

PROGRAM = f"""
import mmap, sys
import huton

with huton.sync.open(sys.argv[1], request_timeout={DEADLINE_S}) as node:
    users = node.bucket("users")
    users.set("ada", b"1815")
    # Surround the maps of the first read with inaccessible pages.
    pages = [mmap.mmap(-1, mmap.PAGESIZE, prot=0) for _ in range(3000)]
    for page in pages[:400:2]:
        page.close()
    assert [users.get("x" * length) for length in range(1, 60)] == [None] * 59
    print(users.get("ada"))
"""


@pytest.mark.parametrize("mode", ["normal", "all"])
def test_a_program_reads_present_and_missing_keys(mode, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", mode)  # The node's process inherits it.

    done = subprocess.run([sys.executable, "-c", PROGRAM, tmp_path / "data"], capture_output=True, text=True)

    assert (done.returncode, done.stdout, done.stderr) == (0, "b'1815'\n", "")
