"""The benchmark of concurrent transactions runs."""

import subprocess
import sys

import pytest


@pytest.mark.long
@pytest.mark.real_time
def test_end_to_end() -> None:
    command = [sys.executable, "-m", "huton.bench", "concurrent-transactions", "--rounds", "1", "--seconds", "0.2"]

    rows = [row.split(" | ") for row in subprocess.check_output(command, text=True).splitlines()[2:]]

    assert [row[1] for row in rows] == ["plain", "within"] * 3
    assert min(float(row[3]) for row in rows) > 0
