"""The decorated functions of a script work in process pools, whether pickle names them or cloudpickle copies them."""

import pytest

from tests.api.pickled_functions import run_in


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize(
    "engine", ["joblib", *(pytest.param(each, marks=pytest.mark.long) for each in ("futures", "fork", "forkserver"))]
)
def test_memoized_functions_and_tasks_work_in_a_pool(engine, tmp_path):
    run_in(engine, tmp_path)
