"""Fixed seeds of the model. ``python -m tests.guarantees.fencing`` tries others."""

from __future__ import annotations

import sys

import pytest

from huton.sim.mutation.mutants import read_mutants
from tests.guarantees.fencing.broken import MUTANTS
from tests.guarantees.fencing.model import Setup, check_history, draw_history

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="the simulated host needs Linux")]


@pytest.mark.parametrize("seed", [*range(3), *[pytest.param(each, marks=pytest.mark.long) for each in range(3, 15)]])
def test_every_acknowledged_write_is_restorable_at_every_instant(seed):
    check_history(*draw_history(seed))


def test_a_start_that_is_fenced_just_before_it_is_ready_ends():
    steps = (
        "start:169 lose_replies:555 start:770 wait:991 start:87 wait:58 repair:863 close:389 lose_replies:108 "
        "deliver:617 repair:194 suspend:162 wait:685 start:419"
    )
    check_history(Setup(merge_after=3, seed=4220), steps)


def test_a_directory_that_closed_during_its_first_write_is_restored():
    steps = (
        "start:939 settle:906 delay_uploads:766 start:465 start:67 kill:603 deliver:740 start:478 close:54 start:892"
    )
    check_history(Setup(storage="directory", merge_after=8, seed=30368403), steps)


@pytest.mark.parametrize("seed", [2, 6])
def test_a_reader_that_runs_again_neither_hides_a_write_nor_keeps_production_fenced(seed):
    check_history(Setup(storage="directory", merge_after=3, seed=seed), f"repeat_report:{seed}")


def test_each_mutant_applies_to_the_code():
    assert read_mutants(MUTANTS)
