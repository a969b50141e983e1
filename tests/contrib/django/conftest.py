"""Fixtures that configure Django for one test module, and close the backend's nodes afterwards."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from django.conf import settings
from django.utils.functional import empty

from huton.contrib.django import nodes


@pytest.fixture(scope="module", autouse=True)
def django_settings() -> Iterator[None]:
    before, settings._wrapped = settings._wrapped, empty
    settings.configure(SECRET_KEY="for tests", INSTALLED_APPS=["huton.contrib.django"])
    yield
    settings._wrapped = before
    slots = nodes._current_process()._slots
    while slots:
        if (node := slots.popitem()[1].node) is not None:
            node.close()
