"""A fixture for the tests that unpickle nodes and their handles."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from huton._api.bridge.received import _Connection


@pytest.fixture(autouse=True)
def close_received_connections() -> Iterator[None]:
    """Close the connections that would otherwise stay open until the test process exits."""
    yield
    while _Connection._by_handle:
        if (opened := _Connection._by_handle.popitem()[1].opened) is not None:
            opened[0].release()
