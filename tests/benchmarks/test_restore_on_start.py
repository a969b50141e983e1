"""The benchmark of restore on start runs."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.long
@pytest.mark.real_time
def test_each_write_waits_for_two_requests() -> None:
    pytest.importorskip("obstore")
    command = [sys.executable, "-m", "benchmarks", "restore-on-start", "--seconds", "2", "--replayed", "600"]

    lines = subprocess.check_output(command, text=True).splitlines()

    rows = {name: cells for name, *cells in (line.strip("| ").split(" | ") for line in lines)}
    assert float(rows["S3, 30 ms"][1].split(" / ")[0]) >= 60
    assert float(rows["600"][0]) > 0
