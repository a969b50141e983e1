"""The pytest fixtures as another project uses them, the Hypothesis integration, and the history checkers."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule, run_state_machine_as_test

from huton.testing import Cluster, Inconsistent, Operation, SeenTransaction, check_linearizable, check_serializable
from huton.testing.machine import ClusterMachine
from huton.testing.strategies import Run, runs
from tests.support.long_timeouts import long_timeout_variables

ROOT = Path(__file__).parents[2]

PROJECT = """
import sys


def test_nothing_is_loaded_before_a_fixture_is_used():
    assert not {"lmdb", "huton._api", "huton.testing"} & sys.modules.keys()


async def work(node, done):
    done.append(await node.bucket("jobs").increment("done"))


def test_a_job_survives_its_node(huton_cluster):
    done = []
    huton_cluster.kill("n1", back_after=3)
    huton_cluster.start(work, done, on="n1")
    huton_cluster.finished(within=30)
    assert done == [1]
    assert huton_cluster.bucket("jobs").get("done") == b"1"
"""

PROCESSES = """
from huton.cli.client.http_client import HttpClient
from tests.support.waiting import DEADLINE_S


def test_three_processes_lose_one(huton_processes):
    one, two, three = huton_processes.names
    HttpClient(huton_processes.http(one), timeout=DEADLINE_S).set("jobs", b"a", b"b")
    huton_processes.kill(one)
    assert HttpClient(huton_processes.http(two), timeout=DEADLINE_S).get("jobs", b"a") == b"b"
"""


def run_project(directory: Path, test: str) -> str:
    """Run *test* with pytest in a separate project, and return the output."""
    (directory / "test_project.py").write_text(test)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "HUTON_"))}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "huton.fixtures"]
    done = subprocess.run(
        command, cwd=directory, env={**environment, **long_timeout_variables(ROOT)}, capture_output=True, text=True
    )
    return done.stdout


@pytest.mark.real_time
@pytest.mark.slow
def test_huton_cluster_fixture_works_in_another_project(tmp_path: Path) -> None:
    assert "2 passed" in run_project(tmp_path, PROJECT)


@pytest.mark.real_time
@pytest.mark.slow
def test_huton_processes_fixture_works_in_another_project(tmp_path: Path) -> None:
    assert "1 passed" in run_project(tmp_path, PROCESSES)


VERDICTS = """
from hypothesis import given, settings, strategies as st

from huton.tasks import Tasks
from huton.testing import simulate

tasks = Tasks("data")


@tasks.task(tries=1)
def broken():
    assert False


def test_unread_failure(huton_tasks):
    huton_tasks.start(tasks)
    broken.enqueue()
    huton_tasks.sleep(1)


@settings(max_examples=2, deadline=None, database=None)
@given(seed=st.integers())
@simulate(faults="crash", nodes=1)
def test_examples(cluster, seed):
    cluster.start(lambda node: node.bucket("a").get("b")).wait()
"""


@pytest.mark.real_time
@pytest.mark.slow
def test_plugin_fails_a_test_on_a_hidden_error_and_sums_up_the_examples_of_another(tmp_path: Path) -> None:
    output = run_project(tmp_path, VERDICTS)
    assert "1 failed, 1 passed" in output
    assert "the test did not read the failure" in output
    assert "test_examples: 6 runs passed; faults affected" in output


async def add_all(cluster: Cluster, amounts: list[int]) -> None:
    for amount in amounts:
        await cluster.bucket("sums").increment("sum", amount)
    assert int(await cluster.bucket("sums").get("sum", b"0")) == sum(amounts) != 7


@pytest.mark.slow
def test_hypothesis_shrinks_runs_and_their_arguments() -> None:
    found = []

    @settings(
        max_examples=30,
        database=None,
        derandomize=True,
        deadline=None,
        phases=[Phase.generate, Phase.shrink],
        suppress_health_check=list(HealthCheck),
    )
    @given(run=runs(faults=""), amounts=st.lists(st.integers(6, 9), max_size=2))
    def sums(run: Run, amounts: list[int]) -> None:
        found.append((run, amounts))
        run(add_all, amounts)

    with pytest.raises(AssertionError):
        sums()

    run, amounts = found[-1]
    assert (run.seed, amounts) == (0, [7])


class Sums(ClusterMachine):
    """A machine whose invariant deliberately fails once a write and a crash have both happened."""

    @rule(amount=st.integers(1, 9))
    def add(self, amount: int) -> None:
        self.cluster.bucket("sums").increment("sum", amount)

    @invariant()
    def no_crash_after_write(self) -> None:
        happened = self.cluster._simulation.world.event_counts
        assert not (happened["write_answered"] and happened["crashed"])


@pytest.mark.slow
def test_cluster_machine_shrinks_failing_steps() -> None:
    few = settings(
        max_examples=200,
        report_multiple_bugs=False,
        stateful_step_count=5,
        database=None,
        derandomize=True,
        deadline=None,
        phases=[Phase.generate, Phase.shrink],
        suppress_health_check=list(HealthCheck),
    )
    with pytest.raises(AssertionError) as caught:
        run_state_machine_as_test(Sums, settings=few)

    steps = [
        line
        for line in "\n".join(caught.value.__notes__).splitlines()
        if re.search(r"state\.(a|add|time)_?\w*\(", line)
    ]
    assert len(steps) == 2, caught.value.__notes__


def seen(kind: str, value: bytes | None, call: int, returned: int) -> Operation:
    written, output = (value, None) if kind == "set" else (None, value)
    return Operation(
        client="c", kind=kind, key=b"k", value=written, expected=None, call=call, returned=returned, output=output
    )


def test_histories_of_any_store_are_checked() -> None:
    check_linearizable([seen("set", b"a", 0, 5), seen("get", b"a", 3, 4)])
    with pytest.raises(Inconsistent, match="k"):
        check_linearizable([seen("set", b"a", 0, 1), seen("set", b"b", 2, 3), seen("get", b"a", 4, 5)])

    first = SeenTransaction("c", 0, 1, {}, {(b"bucket", b"k"): b"a"})
    check_serializable([first, SeenTransaction("d", 2, 3, {(b"bucket", b"k"): b"a"}, {})])
    with pytest.raises(Inconsistent, match="no order"):
        check_serializable([first, SeenTransaction("d", 2, 3, {(b"bucket", b"k"): None}, {})])
