"""A pytest plugin for the option ``--share``, with which a nightly search goes through many tests in several rounds."""

from __future__ import annotations

from zlib import crc32

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", default="0/1", metavar="K/N", help="Run the Kth of N shares of the tests, from 0.")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """A test's share depends only on its name, so a round that is repeated after a fix has the test that failed."""
    share, count = map(int, config.option.share.split("/"))
    if count > 1:
        others = {item for item in items if crc32(item.nodeid.encode()) % count != share}
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]
