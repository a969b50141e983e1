"""The ``real_time`` tests in this directory run with long default timeouts and leases."""

from tests.contrib.django_tasks.harness import project, shop
from tests.support.long_timeouts import pytest_runtest_setup, pytest_runtest_teardown

__all__ = ["project", "pytest_runtest_setup", "pytest_runtest_teardown", "shop"]
