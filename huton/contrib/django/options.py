"""Parse one entry of Django's ``CACHES`` setting."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs
from django.core.exceptions import ImproperlyConfigured

from huton.contrib.django.locations import parse_location
from huton.contrib.django.nodes import NodeSource

__all__ = ["IGNORED_OPTIONS", "CacheOptions", "parse_options"]

BUCKET: Final = "django"
SIZE_LIMIT: Final = 256 << 20

SESSIONS_SUFFIX: Final = ".sessions"
BUCKET_BYTES_MAX: Final = 64 - len(SESSIONS_SUFFIX)

IGNORED_OPTIONS: Final = ("MAX_ENTRIES", "CULL_FREQUENCY")
"""Django's options for limiting a cache by its number of keys."""

OWN_OPTIONS: Final = ("bucket", "size_limit", *IGNORED_OPTIONS)


@attrs.frozen(eq=False)
class CacheOptions:
    """The validated settings of one cache.

    Attributes:
        nodes: provides the node.
        bucket: the name of the bucket for cached values.
        size_limit: that bucket's limit in bytes; None for no limit.
    """

    nodes: NodeSource
    bucket: str
    size_limit: int | None

    @property
    def sessions_bucket(self) -> str:
        """The name of the bucket for sessions, which has no size limit."""
        return self.bucket + SESSIONS_SUFFIX


def parse_options(location: object, params: Mapping[str, object]) -> CacheOptions:
    """Validate a cache's ``LOCATION`` and its other settings, *params*, without opening anything.

    Raises:
        ImproperlyConfigured: a setting is invalid.
    """
    options, test = params.get("OPTIONS", {}), params.get("TEST", {})
    if not isinstance(options, Mapping):
        raise ImproperlyConfigured(f"OPTIONS: expected a dict, got {type(options).__name__}")
    bucket, size_limit = options.get("bucket", BUCKET), options.get("size_limit", SIZE_LIMIT)
    if not isinstance(bucket, str) or not bucket.isprintable() or not 0 < len(bucket.encode()) <= BUCKET_BYTES_MAX:
        raise ImproperlyConfigured(f"OPTIONS: bucket: expected a name of 1 to {BUCKET_BYTES_MAX} bytes, got {bucket!r}")
    if bucket.endswith(SESSIONS_SUFFIX):
        raise ImproperlyConfigured(f"OPTIONS: bucket: names that end in {SESSIONS_SUFFIX!r} are reserved for sessions")
    if size_limit is not None and (type(size_limit) is not int or not 0 < size_limit < 1 << 63):
        raise ImproperlyConfigured(
            f"OPTIONS: size_limit: expected a positive number of bytes or None, got {size_limit!r}"
        )
    site = parse_location(location, options, OWN_OPTIONS)
    if test == {}:
        return CacheOptions(NodeSource(site), bucket, size_limit)
    if (
        not isinstance(test, Mapping)
        or test.keys() - {"OPTIONS"} != {"LOCATION"}
        or not isinstance(test.get("OPTIONS", {}), Mapping)
    ):
        raise ImproperlyConfigured("TEST: expected a dict with LOCATION, and optionally OPTIONS")
    try:
        test_site = parse_location(test["LOCATION"], test.get("OPTIONS", {}))
    except ImproperlyConfigured as error:
        raise ImproperlyConfigured(f"TEST: {error}") from None
    return CacheOptions(NodeSource(site, test_site), bucket, size_limit)
