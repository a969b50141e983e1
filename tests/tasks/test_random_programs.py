"""The models of ``random_deployments`` and ``native_programs`` in memory, where the gate can afford many seeds."""

from __future__ import annotations

import pytest

from tests.tasks import native_programs, random_deployments

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(20))
def test_random_edits_keep_the_promise(seed):
    assert random_deployments.check_seed(seed, in_memory=True).total() == random_deployments.ROUNDS


@pytest.mark.parametrize("seed", range(32))
def test_random_edits_within_a_block_forget_no_wait(seed):
    assert random_deployments.check_seed(seed, random_deployments.play_in_block, in_memory=True).total() == 1


@pytest.mark.parametrize("seed", range(120))
def test_a_random_native_program_keeps_its_path_unless_it_has_a_race(seed):
    has_race = any(kind in native_programs.RACES for kind, _, _ in native_programs.Program.of(seed).episodes)

    assert native_programs.check([seed], in_memory=True)[seed] in ["same", "refused", *["stopped", "warned"] * has_race]
