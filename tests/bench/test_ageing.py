"""The benchmark of an aged directory runs."""

import subprocess
import sys

import pytest


@pytest.mark.long
@pytest.mark.real_time
def test_end_to_end() -> None:
    command = [sys.executable, "-m", "huton.bench", "ageing", "--rounds", "1", "--limit-mib", "1"]

    ratios = [float(row.split()[-1]) for row in subprocess.check_output(command, text=True).splitlines()]

    assert len(ratios) == 3
    assert min(ratios) > 0
