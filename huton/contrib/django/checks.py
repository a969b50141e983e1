"""Django system checks for the caches that use huton. They open no node and create no file."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from huton.contrib.django.cache import SESSION_PREFIX, HutonCache
from huton.contrib.django.options import IGNORED_OPTIONS, CacheOptions, parse_options


def check_caches(**_: object) -> list[checks.CheckMessage]:
    """Return the problems in the ``CACHES`` entries that use ``HutonCache``, and in the session settings."""
    messages: list[checks.CheckMessage] = []
    valid: dict[str, CacheOptions] = {}
    for alias, params in settings.CACHES.items():
        if not _uses_huton(params):
            continue
        name = f"CACHES[{alias!r}]"
        try:
            options = parse_options(params.get("LOCATION", ""), params)
        except ImproperlyConfigured as error:
            messages.append(checks.Error(str(error), obj=name, id="huton.E001"))
            continue
        if (directory := options.nodes.location.directory) is not None:
            is_read_only = options.nodes.location.settings.get("read_only", False)
            messages.extend(check_directory(name, directory, is_read_only=is_read_only))
        messages.extend(_check_against_others(name, options, valid))
        if ignored := [option for option in IGNORED_OPTIONS if option in params.get("OPTIONS", {})]:
            hint = "Set 'size_limit' to a number of bytes instead."
            messages.append(checks.Warning(f"huton ignores {' and '.join(ignored)}.", hint, name, "huton.W002"))
        if alias == settings.SESSION_CACHE_ALIAS:
            messages.extend(_check_sessions(name, options))
        valid[alias] = options
    return messages


def valid_caches(on_invalid: Callable[[str, Exception], None] = lambda _name, _error: None) -> dict[str, CacheOptions]:
    """Return the options of the caches that use ``HutonCache`` and have valid settings, by alias.

    *on_invalid* is called with the name and the error of each cache that has an invalid setting.
    """
    valid = {}
    for alias, params in settings.CACHES.items():
        if _uses_huton(params):
            try:
                valid[alias] = parse_options(params.get("LOCATION", ""), params)
            except ImproperlyConfigured as error:
                on_invalid(f"CACHES[{alias!r}]", error)
    return valid


def _uses_huton(params: Mapping[str, Any]) -> bool:  # Any: the site's settings
    try:
        backend = import_string(params.get("BACKEND", ""))
    except ImportError:
        return False  # Django reports this error.
    return isinstance(backend, type) and issubclass(backend, HutonCache)


def check_directory(name: str, directory: Path, *, is_read_only: bool = False) -> Iterator[checks.CheckMessage]:
    """Yield the problems with *directory*, the ``LOCATION`` of the backend *name*."""
    if not directory.is_absolute():
        problem = "LOCATION is a relative path, so processes with different working directories use different data."
        yield checks.Warning(problem, 'Use an absolute path, such as BASE_DIR / "huton".', name, "huton.W001")
    resolved = Path(os.path.realpath(directory))
    existing = next(path for path in (resolved, *resolved.parents) if os.path.exists(path))  # noqa: PTH110  # no errors
    # A warning, because an image may be built by another user, or before its volume is mounted.
    if not is_read_only and not (existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)):
        problem = f"huton cannot use LOCATION, because {existing} is not a directory that this user can write to."
        yield checks.Warning(problem, "Choose another directory, or change its permissions.", name, "huton.W003")
    for setting, public in _public_directories():
        if resolved.is_relative_to(os.path.realpath(public)):
            problem = f"LOCATION is inside {setting}, so visitors could download the data or upload files into it."
            yield checks.Error(problem, "Choose a directory that is not served.", name, "huton.E002")


def _public_directories() -> Iterator[tuple[str, str | Path]]:
    for setting in ("MEDIA_ROOT", "STATIC_ROOT"):
        if directory := getattr(settings, setting):
            yield setting, directory
    for entry in settings.STATICFILES_DIRS:
        yield "STATICFILES_DIRS", entry[1] if isinstance(entry, list | tuple) else entry


def _check_against_others(
    name: str, options: CacheOptions, others: Mapping[str, CacheOptions]
) -> Iterator[checks.CheckMessage]:
    location = options.nodes.location
    for alias, other in others.items():
        if str(other.nodes.location) != str(location):
            continue
        if other.bucket == options.bucket and other.size_limit != options.size_limit:
            problem = f"This cache shares the bucket {options.bucket!r} with {alias!r}, but has another size_limit."
            yield checks.Error(problem, "Give each cache its own 'bucket' in OPTIONS.", name, "huton.E003")
        if location.directory is not None and other.nodes.location != location:
            problem = f"This cache shares its directory with {alias!r}, but has other settings for the node."
            hint = "Apart from 'bucket' and 'size_limit', give both caches the same OPTIONS."
            yield checks.Error(problem, hint, name, "huton.E004")


def _check_sessions(name: str, options: CacheOptions) -> Iterator[checks.CheckMessage]:
    try:
        store = import_module(settings.SESSION_ENGINE).SessionStore
    except ImportError, AttributeError:
        return  # The session middleware reports this error.
    if issubclass(store, SessionStore) and not store.cache_key_prefix.startswith(SESSION_PREFIX):
        problem = (
            f"SESSION_ENGINE has its own cache_key_prefix, so its sessions are stored in the bucket {options.bucket!r} "
            "as cached values, which can be evicted or cleared."
        )
        yield checks.Warning(problem, f"Start cache_key_prefix with {SESSION_PREFIX!r}.", name, "huton.W004")
    if issubclass(store, SessionStore) and store.load is SessionStore.load:
        problem = "SESSION_ENGINE treats a failed read as a missing session, so an outage logs users out."
        hint = "Use 'huton.contrib.django.sessions', or derive your engine from it. The existing sessions remain valid."
        yield checks.Warning(problem, hint, name, "huton.W006")
