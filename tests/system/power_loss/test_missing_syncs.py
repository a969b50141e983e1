"""Each scenario fails if a sync that it needs has no effect."""

import shutil
import subprocess
import sys

import pytest

from tests.support.releases import ROOT


@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
@pytest.mark.parametrize(
    ("scenario", "pattern"),
    [
        ("writes", "journal"),
        ("compact", "snapshots/compact"),
        ("snapshot", "state.*/data.mdb"),
        ("restore", "state.1/data.mdb"),
        ("recover", "successor.new/log"),
        ("rejoin", "rejoined.new"),
        ("backup", "segments"),
    ],
)
def test_a_missing_sync_is_found(scenario, pattern, tmp_path, monkeypatch):
    monkeypatch.setenv("FAILURES_DIRECTORY", str(tmp_path))
    command = [sys.executable, "-m", "tests.system.power_loss", "--scenario", scenario, "--ignore-syncs", pattern]

    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)

    assert "The power failed at" in result.stderr, result
    assert result.returncode == 1
    assert (tmp_path / f"power-loss-{scenario}-0" / "image").is_dir()
