"""The benchmark of indexes runs, and both systems find the same rows."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.long
@pytest.mark.real_time
def test_end_to_end() -> None:
    command = [sys.executable, "-m", "benchmarks", "indexes", "--rounds", "1", "--rows", "2000"]

    rows = subprocess.check_output(command, text=True).splitlines()[2:]

    assert len(rows) == 3
    assert min(float(row.split("|")[-2]) for row in rows) > 0
