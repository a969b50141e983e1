"""The short form of ``checkpoints.py``."""

import pytest

from tests.guarantees.promises.checkpoints import run_as_program


@pytest.mark.slow
@pytest.mark.real_time
def test_another_process_reads_during_checkpoints():
    run_as_program(seed=1, rounds=12)
