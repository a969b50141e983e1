"""A Django cache backend, session store and task backend that need no server.

Add ``"huton.contrib.django"`` to ``INSTALLED_APPS``, and configure a cache and the sessions::

    CACHES = {"default": {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": BASE_DIR / "huton"}}
    SESSION_ENGINE = "huton.contrib.django.sessions"

With Django 6.0 or later, configure the task backend, and run ``manage.py huton_worker``::

    TASKS = {"default": {"BACKEND": "huton.contrib.django.HutonTaskBackend", "LOCATION": BASE_DIR / "huton"}}

Names are loaded when they are first used, so that this package can be imported without Django.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from huton.contrib.django.cache import HutonCache, aget_node, get_node

    # Not in ``__all__``, because it cannot be imported with Django 5.2.
    from huton.contrib.django.task_backend.backend import HutonTaskBackend as HutonTaskBackend

__all__ = ["HutonCache", "aget_node", "get_node"]

if not TYPE_CHECKING:  # Hidden from type checkers, so that they reject names that are not imported above.

    def __getattr__(name: str) -> object:
        if name == "HutonTaskBackend":
            return import_module(f"{__name__}.task_backend.backend").HutonTaskBackend
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.cache"), name)
