"""A pytest plugin for the marker ``seeds`` and the option ``--seeds``, with which a search gives a model new seeds."""

from __future__ import annotations

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seeds", metavar="FIRST..LAST", help="Run the tests that have the marker `seeds` with these.")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "seeds(usual, long): the values of the parameter `seed`; a search has others")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if not (marker := metafunc.definition.get_closest_marker("seeds")):
        return
    if metafunc.config.option.seeds:
        first, _, last = metafunc.config.option.seeds.partition("..")
        metafunc.parametrize("seed", range(int(first), int(last or first) + 1))
    else:
        long = [pytest.param(seed, marks=pytest.mark.long) for seed in marker.kwargs["long"]]
        metafunc.parametrize("seed", [*marker.args[0], *long])
