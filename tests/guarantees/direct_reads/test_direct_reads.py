"""The short form of the check in ``tests/guarantees/direct_reads/__main__.py``."""

from __future__ import annotations

import subprocess
import sys

import pytest

from huton.sim.mutation.mutants import mutated_sources
from tests.guarantees.direct_reads.__main__ import ROOT, ROUNDS, read_safeguards
from tests.guarantees.direct_reads.scenarios import SCENARIOS


@pytest.mark.slow
@pytest.mark.real_time
def test_scenarios_and_one_random_round_find_no_violation() -> None:
    command = [sys.executable, "-m", "tests.guarantees.direct_reads", "--rounds=1", "--writes=20"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)

    assert result.returncode == 0, result.stdout + result.stderr


def test_each_broken_safeguard_still_matches_the_code() -> None:
    assert all(mutated_sources(mutant) for mutant in read_safeguards())


def test_each_safeguard_has_a_scenario_and_each_scenario_a_safeguard() -> None:
    scenarios = [set(mutant.checks) - {ROUNDS} for mutant in read_safeguards()]

    assert all(scenarios)
    assert set().union(*scenarios) == set(SCENARIOS)
