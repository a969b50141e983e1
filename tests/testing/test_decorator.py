"""``simulate`` as a test decorator, and the second process that repeats a failed run."""

from __future__ import annotations

import os
import subprocess
import sys
import unittest
from unittest import mock

import pytest
from hypothesis import Phase, assume, given, settings
from hypothesis import strategies as st

import huton
from huton.testing import simulate

once = simulate(seeds=1, faults="", nodes=1)


class TestMethods:
    """Methods of a pytest class."""

    @once
    async def test_method(self, cluster, tmp_path) -> None:
        assert (type(self), cluster.names, tmp_path.is_dir()) == (TestMethods, ("n1",), True)

    @once
    @staticmethod
    def test_static_method(cluster) -> None:
        assert cluster.names == ("n1",)


class TestUnittest(unittest.TestCase):
    """A method of a unittest class."""

    @mock.patch("os.getlogin")
    @once
    @mock.patch("os.getcwdb")
    def test_with_patches(self, cluster, getcwdb, getlogin) -> None:
        assert (cluster.names, os.getlogin, os.getcwdb) == (("n1",), getlogin, getcwdb)


@pytest.mark.parametrize(("seeds", "only", "failure", "test", "args"), [(1, 2, 3, 4, 5)])
@once
def test_parameters_may_have_any_name(seeds, only, cluster, failure, test, args) -> None:
    assert (seeds, only, failure, test, args, cluster.names) == (1, 2, 3, 4, 5, ("n1",))


def test_arguments_of_every_kind_reach_the_test() -> None:
    seen = []
    once(lambda cluster, /, one, *more, self, **rest: seen.append((one, more, self, rest)))(1, 2, self=3, other=4)
    assert seen == [(1, (2,), 3, {"other": 4})]


@pytest.mark.slow
def test_hypothesis_shrinks_the_arguments_and_only_the_last_example_is_explained() -> None:
    @settings(database=None, derandomize=True, phases=[Phase.generate, Phase.shrink], deadline=None)
    @given(st.integers(0, 5))
    @once
    async def stores(cluster, number) -> None:
        assume(number != 2)
        assert await cluster.bucket("a").increment("n", number) < 2

    with pytest.raises(AssertionError, match="3 < 2") as caught:
        stores()
    assert "\n".join(caught.value.__notes__).count("repeatability was not checked: Hypothesis") == 1


def test_hypothesis_deadline_is_off_by_default() -> None:
    test = given(st.none())(once(lambda cluster, value: None))
    assert test._hypothesis_internal_use_settings.deadline is None


@pytest.mark.slow
def test_hypothesis_reports_a_minimal_failure_without_varying_it() -> None:
    """Its explain phase would simulate at least 100 more examples for each argument."""
    numbers = []

    @given(number=st.integers())
    @once
    def fails(cluster, number) -> None:
        numbers.append(number)
        raise LookupError

    with pytest.raises(LookupError):
        fails()
    assert len(set(numbers)) < 50


def generator(cluster):
    yield


async def coroutine(cluster) -> None:
    pass


MISUSES = {
    "seeds: expected": lambda: simulate(seeds="ten"),
    "faults: expected": lambda: simulate(faults=["crash"]),
    "allow: expected": lambda: simulate(allow="NotSimulatedWarning"),
    "nodes: expected": lambda: simulate(nodes="3"),
    "limit: expected": lambda: simulate(limit=None),
    r"as in @simulate\(seeds=10\), got 10": lambda: simulate(10),
    "expected a test function": lambda: once(TestMethods),
    "parameter named `cluster`": lambda: simulate(lambda node: None),
    "contains `yield`": lambda: once(generator),
    "put @given above": lambda: once(given(value=st.none())(lambda cluster, value: None)),
    "returned a coroutine": once(lambda cluster: coroutine(cluster)),
    "unknown member 'n7'": once(lambda cluster: cluster.kill("n7")),
}


@pytest.mark.parametrize("message", MISUSES)
def test_misuse_is_not_reported_as_a_simulated_failure(message) -> None:
    with pytest.raises(huton.InvalidRequest, match=message) as caught:
        MISUSES[message]()
    assert not hasattr(caught.value, "__notes__")


def test_missing_argument_is_reported_before_any_run() -> None:
    with pytest.raises(TypeError, match="missing a required argument: 'number'"):
        once(lambda cluster, number: None)()


CONFTEST = """
def pytest_addoption(parser):
    parser.addoption("--flavor", required=True)
"""

FAILING = """
import os

import pytest

import huton.testing


class TestOptions:
    @pytest.mark.parametrize("text", ["it's :: odd"])
    @huton.testing.simulate(seeds=1, faults="", nodes=1)
    def test_fails(self, cluster, text, request, tmp_path):
        cluster.bucket("a").set("b", request.config.option.flavor.encode())
        assert False


@huton.testing.simulate(seeds=1, faults="", nodes=1)
def test_fails_and_cannot_be_set_up_again(cluster, only_once):
    assert False


@pytest.fixture
def only_once():
    os.mkdir("created")
"""


@pytest.mark.long
@pytest.mark.real_time
def test_second_process_gets_the_options_and_says_if_it_cannot_run(tmp_path) -> None:
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_failing.py").write_text(FAILING)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [sys.executable, "-m", "pytest", "--flavor", "mint", "--basetemp", "temporary", "."]
    done = subprocess.run(
        command, cwd=tmp_path, env={**environment, "TMPDIR": str(tmp_path)}, capture_output=True, text=True
    )

    first, second = done.stdout.split("_ test_fails_and_cannot_be_set_up_again _")
    assert "reproduced step by step" in first
    assert "a second process could not run the test" in second
    assert "FileExistsError" in second
    assert "NOT REPEATABLE" not in done.stdout
    assert any((tmp_path / "temporary").glob("test_fails*"))
