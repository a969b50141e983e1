"""Settings for Django's test suite: its defaults, plus a cache on a huton agent."""

from __future__ import annotations

from sitecustomize import PORT
from test_sqlite import *  # noqa: F403  # The default settings of Django's test suite.

CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://127.0.0.1:{PORT}"}
}
