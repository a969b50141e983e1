"""The tests in this directory need Django 6. The ``real_time`` ones run with long default timeouts and leases."""

import django

from tests.support.long_timeouts import pytest_runtest_setup, pytest_runtest_teardown

if django.VERSION >= (6,):
    from tests.contrib.django_tasks.harness import project, shop
else:
    collect_ignore = ["test_backend.py"]  # The gate runs it in the session `django`.

__all__ = ["project", "pytest_runtest_setup", "pytest_runtest_teardown", "shop"]
