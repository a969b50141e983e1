"""The short form of the check in ``tests/direct_reads/__main__.py``."""

from __future__ import annotations

import subprocess
import sys

import pytest

from huton.sim.mutants import mutated_sources
from tests.direct_reads.__main__ import ROOT, read_safeguards


@pytest.mark.slow
@pytest.mark.real_time
def test_direct_reads_are_linearizable_while_processes_are_killed_and_members_join() -> None:
    command = [sys.executable, "-m", "tests.direct_reads", "--rounds=1", "--writes=20"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)

    assert result.returncode == 0, result.stdout + result.stderr


def test_each_broken_safeguard_still_matches_the_code() -> None:
    assert all(mutated_sources(mutant) for mutant in read_safeguards())
