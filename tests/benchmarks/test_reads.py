"""The benchmark of everyday reads runs."""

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
    assert len(ratios) == 17
    assert min(ratios) > 0
