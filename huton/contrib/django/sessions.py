"""A variant of Django's cache session engine that does not log users out during an outage.

Django's engine treats every error of the cache as a missing session, and the middleware then deletes the user's cookie.
This engine raises huton's errors instead. Both engines read and write the same keys.
"""

from __future__ import annotations

from typing import Any, Final

from django.contrib.sessions.backends import cache
from django.core.exceptions import ImproperlyConfigured

import huton

__all__ = ["SessionStore"]

OUTAGE_ERRORS: Final = (huton.HutonError, ImproperlyConfigured, OSError)
"""The errors that say nothing about the session. A node whose port is taken raises ``ImproperlyConfigured``."""


class SessionStore(cache.SessionStore):
    """The session store for ``SESSION_ENGINE = "huton.contrib.django.sessions"``."""

    def load(self) -> dict[str, Any]:  # Any: the site's data
        try:
            data = self._cache.get(self.cache_key)
        except OUTAGE_ERRORS:
            raise
        except Exception:  # For example, the session contains an object whose class no longer exists.
            data = None
        return self._or_new(data)

    async def aload(self) -> dict[str, Any]:
        try:
            data = await self._cache.aget(await self.acache_key())
        except OUTAGE_ERRORS:
            raise
        except Exception:
            data = None
        return self._or_new(data)

    def _or_new(self, data: dict[str, Any] | None) -> dict[str, Any]:
        if data is None:
            self._session_key = None
            return {}
        return data
