"""The nightly form of ``test_routes.py`` and ``promises/``, with new examples in each run."""

from random import Random

import pytest

from tests.routes.promises import (  # noqa: F401
    crossings,
    test_checkpoints,
    test_data,
    test_locks,
    test_queues,
    test_servers,
    test_task_options,
    test_tasks,
    test_workflows,
)
from tests.routes.test_routes import MODES, search


@pytest.mark.real_time
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mode", MODES)
def test_many_examples(tmp_path, mode):
    search(tmp_path, mode, max_examples=80, derandomize=False)


@pytest.mark.parametrize("name", crossings.SCENARIOS)
def test_many_crossings(name):
    scenario = crossings.SCENARIOS[name]
    for route in crossings.routes(scenario):
        for _ in range(3):
            crossings.run(scenario, crossings.random_example(scenario, route, Random()))


@pytest.mark.real_time
def test_many_checkpoints():
    test_checkpoints.test_another_process_reads_during_checkpoints(seed=Random().randrange(10**6), rounds=24)
