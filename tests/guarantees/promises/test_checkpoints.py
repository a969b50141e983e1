"""The short form of ``checkpoints.py``."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
@pytest.mark.real_time
def test_another_process_reads_during_checkpoints(seed=1, rounds=12):
    command = [sys.executable, "-m", "tests.guarantees.promises.checkpoints", str(seed), str(rounds)]
    result = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True)

    assert result.returncode == 0, f"{command}\n{result.stderr}"
