"""Django system checks for the task backends that use huton. They open no node and create no file."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from huton.contrib.django.checks import check_directory, valid_caches
from huton.contrib.django.options import CacheOptions
from huton.contrib.django.task_backend.options import TaskOptions, parse_task_options

BACKEND: Final = "huton.contrib.django.HutonTaskBackend"


def check_task_backends(**_: object) -> list[checks.CheckMessage]:
    """Return the problems in the ``TASKS`` entries that use ``HutonTaskBackend``."""
    entries = {
        f"TASKS[{alias!r}]": params
        for alias, params in getattr(settings, "TASKS", {}).items()
        if _uses_huton(params.get("BACKEND", ""))
    }
    if not entries:
        return []
    messages: list[checks.CheckMessage] = []
    others: dict[str, CacheOptions | TaskOptions] = {f"CACHES[{alias!r}]": it for alias, it in valid_caches().items()}
    for name, params in entries.items():
        try:
            options = parse_task_options(params)
            import_string(BACKEND)(name, params)._check_tasks()
        except ImproperlyConfigured as error:
            messages.append(checks.Error(str(error), obj=name, id="huton.E001"))
            continue
        if (directory := options.nodes.location.directory) is not None:
            messages.extend(check_directory(name, directory))
        messages.extend(_check_against_others(name, options, others))
        others[name] = options
    return messages


def valid_task_backends(on_invalid: Callable[[str, Exception], None]) -> list[TaskOptions]:
    """Return the options of the task backends that use ``HutonTaskBackend`` and have valid settings.

    *on_invalid* is called with the name and the error of each backend that has an invalid setting.
    """
    valid = []
    for alias, params in getattr(settings, "TASKS", {}).items():
        if _uses_huton(params.get("BACKEND", "")):
            try:
                valid.append(parse_task_options(params))
            except ImproperlyConfigured as error:
                on_invalid(f"TASKS[{alias!r}]", error)
    return valid


def _uses_huton(path: str) -> bool:
    if path == BACKEND:
        return True
    try:
        backend = import_string(path)
    except ImportError:
        return False  # Django reports this error.
    return isinstance(backend, type) and issubclass(backend, import_string(BACKEND))


def _check_against_others(
    name: str, options: TaskOptions, others: Mapping[str, CacheOptions | TaskOptions]
) -> Iterator[checks.CheckMessage]:
    location = options.nodes.location
    for other_name, other in others.items():
        if str(other.nodes.location) != str(location):
            continue
        if other.bucket == options.bucket:
            problem = f"This task backend shares the bucket {options.bucket!r} with {other_name}."
            yield checks.Error(problem, "Give each backend its own 'bucket' in OPTIONS.", name, "huton.E005")
        if location.directory is not None and other.nodes.location != location:
            problem = f"This task backend shares its directory with {other_name}, but has other settings for the node."
            yield checks.Error(problem, "Give both the same node settings in OPTIONS.", name, "huton.E004")
