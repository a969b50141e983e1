"""The fixtures and helpers that run the tasks of the project ``shop``."""

from __future__ import annotations

import io
import os
import sys
from importlib import import_module
from unittest import mock

import pytest
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from django.test import override_settings
from django.utils.functional import empty

from huton.contrib.django import get_node
from huton.tasks import Tasks
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import wait_until

SHOP = "tests.contrib.django_tasks.shop"


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """Configure Django in this process and its children, until the tests of a module have ended."""
    variables = {"SHOP": str(tmp_path_factory.mktemp("shop")), "DJANGO_SETTINGS_MODULE": f"{SHOP}.settings"}
    sys.modules.pop(f"{SHOP}.settings", None)
    before, settings._wrapped = settings._wrapped, empty
    with mock.patch.dict(os.environ, variables | long_timeout_variables()):
        apps.populate(settings.INSTALLED_APPS)
        with override_settings(CACHES=settings.CACHES, TASKS=settings.TASKS):  # Django forgets the earlier backends.
            yield import_module(f"{SHOP}.tasks")
            connections.close_all()
            get_node().close()
    settings._wrapped = before


@pytest.fixture
def shop(project):
    """The project's tasks. Each test begins with empty queues."""
    project.seen.clear()
    yield project
    for name in get_node().queues():
        get_node().queue(name).purge()


def burst(*arguments):
    call_command("huton_worker", "--burst", *arguments, stderr=io.StringIO())


def run(result):
    burst("--backend", result.backend, "--queue", result.task.queue_name)
    result.refresh()
    return result


def until(result, status, attempts=1):
    def reached():
        result.refresh()
        return (result.status, result.attempts) == (status, attempts)

    wait_until(reached, lambda: result)
    return result


def with_options(**options):
    return override_settings(TASKS={"default": {**settings.TASKS["default"], "OPTIONS": options}})


def operator():
    return Tasks(get_node(), bucket="django.tasks")


def jobs():
    return sum(it.ready + it.delayed + it.leased + it.dead for it in get_node().queues().values())
