"""The benchmark of several writer processes runs."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest


@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")
def test_slow_syncs_delay_both_systems() -> None:
    command = [sys.executable, "-m", "benchmarks", "writers", "--rounds", "3", "--processes", "1", "--sync-ms", "20"]

    _, _, row = subprocess.check_output(command, text=True).splitlines()

    processes, _, huton_ms, _, sqlite_ms = row.strip("| ").split(" | ")
    assert processes == "1"
    assert float(huton_ms.split(" / ")[0]) >= 20
    assert float(sqlite_ms.split(" / ")[0]) >= 20
