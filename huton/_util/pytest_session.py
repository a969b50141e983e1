"""The state that huton's pytest plugin shares with ``huton.testing``.

The plugin is loaded in every pytest run, so this module imports nothing else from huton.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    import pytest


configs: Final[list[pytest.Config]] = []
"""The configuration of each active pytest session, innermost last."""

running_items: Final[list[pytest.Item]] = []
"""The test that each active pytest session is running, innermost last."""

after_test: Final[list[Callable[[BaseException | None], None]]] = []
"""The functions to call with the error of each test, or None, before its teardown. They can raise to fail the test."""

SUMMARY_PROPERTY: Final = "huton_simulation"
"""The name of the pytest user property that holds the statistics of a test's runs with random faults."""
