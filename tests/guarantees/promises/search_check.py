"""The nightly form of ``test_routes.py`` and ``promises/``, with new examples in each run, or for each seed."""

from random import Random

import pytest

from tests.guarantees.bucket_model.test_routes import MODES, search
from tests.guarantees.promises import (  # noqa: F401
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


@pytest.fixture
def random(request):
    seed = request.config.getoption("--hypothesis-seed")
    return Random(seed and f"{seed} {request.node.name}")


@pytest.mark.real_time
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mode", MODES)
def test_many_examples(tmp_path, mode):
    search(tmp_path, mode, max_examples=80, derandomize=False)


@pytest.mark.parametrize("name", crossings.SCENARIOS)
def test_many_crossings(name, random):
    scenario = crossings.SCENARIOS[name]
    for route in crossings.routes(scenario):
        for _ in range(3):
            crossings.run(scenario, crossings.random_example(scenario, route, random))


@pytest.mark.real_time
def test_many_checkpoints(random):
    test_checkpoints.test_another_process_reads_during_checkpoints(seed=random.randrange(10**6), rounds=24)
