"""Parse one entry of Django's ``CACHES`` setting, and the settings that task backends have in common with caches."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import Final

import attrs
from django.core.exceptions import ImproperlyConfigured

from huton.config import hide_keys_in
from huton.contrib.django.locations import parse_location
from huton.contrib.django.nodes import NodeSource

BUCKET: Final = "django"
SIZE_LIMIT: Final = 256 << 20

SESSIONS_SUFFIX: Final = ".sessions"
BUCKET_BYTES_MAX: Final = 64 - len(SESSIONS_SUFFIX)

IGNORED_OPTIONS: Final = ("MAX_ENTRIES", "CULL_FREQUENCY")
"""Django's options for limiting a cache by its number of keys."""

OWN_OPTIONS: Final = ("bucket", "size_limit", "write_behind", "fail_open", "max_staleness", *IGNORED_OPTIONS)


@attrs.frozen(eq=False)
class CacheOptions:
    """The validated settings of one cache.

    Attributes:
        nodes: provides the node.
        bucket: the name of the bucket for cached values.
        size_limit: that bucket's limit in bytes; None for no limit.
        write_behind: whether ``set`` returns before its write has completed.
        fail_open: whether reads miss and ``set`` is skipped while the cluster has no quorum.
        max_staleness: for how many seconds a hit may lack the writes of other processes.
    """

    nodes: NodeSource
    bucket: str
    size_limit: int | None
    write_behind: bool
    fail_open: bool
    max_staleness: float = 0

    @property
    def sessions_bucket(self) -> str:
        """The name of the bucket for sessions, which has no size limit."""
        return self.bucket + SESSIONS_SUFFIX


def parse_options(location: object, params: Mapping[str, object]) -> CacheOptions:
    """Validate a cache's ``LOCATION`` and its other settings, *params*, without opening anything.

    Raises:
        ImproperlyConfigured: a setting is invalid.
    """
    options = options_of(params)
    bucket, size_limit = parse_bucket(options.get("bucket", BUCKET)), options.get("size_limit", SIZE_LIMIT)
    if size_limit is not None and (type(size_limit) is not int or not 0 < size_limit < 1 << 63):
        raise ImproperlyConfigured(
            f"OPTIONS: size_limit: expected a positive number of bytes or None, got {size_limit!r}"
        )
    write_behind, fail_open = _parse_flag(options, "write_behind"), _parse_flag(options, "fail_open")
    nodes, max_staleness = parse_nodes(location, params, OWN_OPTIONS), _parse_staleness(options.get("max_staleness", 0))
    return CacheOptions(nodes, bucket, size_limit, write_behind, fail_open, max_staleness)


def _parse_staleness(value: object) -> float:
    seconds = value.total_seconds() if isinstance(value, timedelta) else value
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < 1 << 63:
        raise ImproperlyConfigured(f"OPTIONS: max_staleness: expected seconds or a timedelta, got {value!r}")
    return seconds


def _parse_flag(options: Mapping[str, object], name: str) -> bool:
    if not isinstance(value := options.get(name, False), bool):
        raise ImproperlyConfigured(f"OPTIONS: {name}: expected True or False, got {value!r}")
    return value


def options_of(params: Mapping[str, object]) -> Mapping[str, object]:
    """Return the ``OPTIONS`` of a backend's settings, *params*. Raises ``ImproperlyConfigured`` for a wrong type."""
    options, test = params.get("OPTIONS", {}), params.get("TEST")
    # Django's debug page hides keys in the settings, but not in the local variables of a traceback.
    hide_keys_in(options)
    hide_keys_in(test.get("OPTIONS") if isinstance(test, Mapping) else None)
    if not isinstance(options, Mapping):
        raise ImproperlyConfigured(f"OPTIONS: expected a dict, got {type(options).__name__}")
    return options


def parse_bucket(bucket: object) -> str:
    """Validate the option ``bucket``. Raises ``ImproperlyConfigured`` if it is invalid."""
    if not isinstance(bucket, str) or not bucket.isprintable() or not 0 < len(bucket.encode()) <= BUCKET_BYTES_MAX:
        raise ImproperlyConfigured(f"OPTIONS: bucket: expected a name of 1 to {BUCKET_BYTES_MAX} bytes, got {bucket!r}")
    if bucket.endswith(SESSIONS_SUFFIX):
        raise ImproperlyConfigured(f"OPTIONS: bucket: names that end in {SESSIONS_SUFFIX!r} are reserved for sessions")
    return bucket


def parse_nodes(location: object, params: Mapping[str, object], own_options: Collection[str]) -> NodeSource:
    """Validate *location*, ``TEST``, and the ``OPTIONS`` other than *own_options*, without opening anything.

    Raises:
        ImproperlyConfigured: a setting is invalid.
    """
    site, test = parse_location(location, options_of(params), own_options), params.get("TEST", {})
    if test == {}:
        return NodeSource(site)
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
    return NodeSource(site, test_site)
