"""A pytest plugin for the option ``--share``, with which a nightly search goes through many tests in several rounds."""

from __future__ import annotations

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", default="0/1", metavar="K/N", help="Run every Nth selected test, from index K.")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    first, step = map(int, config.option.share.split("/"))
    if step > 1:
        config.hook.pytest_deselected(items=[item for index, item in enumerate(items) if index % step != first])
        items[:] = items[first::step]
