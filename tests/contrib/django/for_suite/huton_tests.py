"""Django's test classes, applied to ``HutonCache``. ``tests/contrib/django/suite.py`` runs them in Django's source."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Final
from unittest import skip

from cache import tests as cache_tests
from django.test import TestCase, override_settings
from sessions_tests import tests as session_tests

from tests.support.waiting import wait_until

BY_KEY_COUNT: Final = "huton limits a cache by bytes, and ignores MAX_ENTRIES and CULL_FREQUENCY"

DESELECTED: Final = {"test_cull": BY_KEY_COUNT, "test_zero_cull": BY_KEY_COUNT}
"""The tests that do not apply to huton, with the reason."""


def using(location: str, **options: Any) -> override_settings:
    base = {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": location}
    base["TEST"] = {"LOCATION": location, "OPTIONS": options}
    return override_settings(CACHES=cache_tests.caches_setting_for_tests(base))


shared = using(os.path.join(os.environ["DATA"], "shared"))  # noqa: PTH118
embedded = using(os.path.join(os.environ["DATA"], "embedded"), shared=False)  # noqa: PTH118
cluster = using(os.environ["ADDRESSES"])


class CacheTests(cache_tests.BaseCacheTests):
    """Django's tests of every cache backend, without the ones in ``DESELECTED``."""

    def repeat_until_passed(self, test: Callable[[], None]) -> None:
        """Run a *test* whose timeouts of a few seconds must not expire. A stall can only make it fail."""
        wait_until(lambda: [cache_tests.cache.clear(), test()], ignoring=AssertionError)

    def test_touch(self) -> None:
        self.repeat_until_passed(super().test_touch)

    def test_forever_timeout(self) -> None:
        self.repeat_until_passed(super().test_forever_timeout)


for name, reason in DESELECTED.items():
    setattr(CacheTests, name, skip(reason)(getattr(CacheTests, name)))


@shared
class SharedCacheTests(CacheTests, TestCase):
    """With a shared data directory."""


@embedded
class EmbeddedCacheTests(CacheTests, TestCase):
    """With a node in the test's process."""


@cluster
class ClusterCacheTests(CacheTests, TestCase):
    """As a client of three agents."""


@shared
class SharedSessionTests(session_tests.CacheSessionTests):
    """Django's cache session engine, with a shared data directory."""


@cluster
class ClusterSessionTests(session_tests.CacheSessionTests):
    """The same engine, as a client of three agents."""


@shared
class CachedDatabaseSessionTests(session_tests.CacheDBSessionTests):
    """Django's ``cached_db`` session engine."""

    @skip("huton keeps no copies of these sessions, because an outage could leave an outdated one")
    def test_exists_searches_cache_first(self) -> None: ...


@shared
class HutonSessionTests(session_tests.CacheSessionTests):
    """huton's variant of the cache session engine."""

    from huton.contrib.django.sessions import SessionStore as backend  # noqa: N813
