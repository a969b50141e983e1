"""The nightly form of the bucket model and the promises, with new examples in each run: ``nox -s tests -- routes``.

That check collects this directory's test modules first, which fills ``crossings.SCENARIOS``.
"""

from random import Random

import pytest

from tests.guarantees.bucket_model.machine import MODES, search
from tests.guarantees.promises import checkpoints, crossings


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
    checkpoints.run_as_program(seed=random.randrange(10**6), rounds=24)
