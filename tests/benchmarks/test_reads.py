"""The benchmarks of everyday reads, and of scans and transactions, run."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest


@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_end_to_end() -> None:
    printed = subprocess.check_output([sys.executable, "-m", "benchmarks", "reads", "--rounds", "1"], text=True)

    ratios = [float(row.split("|")[-2]) for row in printed.splitlines()[2:]]
    assert len(ratios) == 15
    assert min(ratios) > 0


@pytest.mark.long
@pytest.mark.real_time
def test_comparison_with_sqlite() -> None:
    command = [sys.executable, "-m", "benchmarks", "sqlite", "--rounds", "1", "--seconds", "0.1"]
    ratios = [float(row.split("|")[-2]) for row in subprocess.check_output(command, text=True).splitlines()[2:]]

    assert len(ratios) == 24
    assert min(ratios) > 0
