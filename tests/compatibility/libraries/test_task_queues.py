"""Celery and RQ run unmodified on an agent in broker mode. ``nox -s queues -- faults`` also tests them under faults."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.compatibility.libraries.__main__ import run
from tests.compatibility.libraries.environments import SHARING, Environment
from tests.compatibility.libraries.expectations import differences, load_expectations
from tests.support.agents import make_agents, stop_on_exit


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("library", ["celery", "rq"])
def test_every_step_works_with_a_real_worker(library: str, tmp_path: Path) -> None:
    """The programs cover results, priorities, workflows, delays, retries and cancellation."""
    pytest.importorskip(library, reason="needs the dependency group `queues`")
    [expectation] = [each for each in load_expectations() if each.program == f"{library}.py"]
    [agent] = agents = make_agents("a", tmp_path)
    with stop_on_exit(agents):
        agent.command = ("/usr/bin/env", "HUTON_BROKER=1", *agent.command)
        agent.start()
        agent.wait_ready()
        environment = Environment((sys.executable, "-P"), {"PYTHONPATH": str(SHARING)})
        seen = run(expectation, environment, tmp_path, {"REDIS_PORT": str(agent.resp.port), "REDIS_DATABASE": "0"})

    assert list(differences(expectation, seen)) == []
    assert seen.verdict == "works"
