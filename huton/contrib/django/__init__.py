"""A Django cache backend, session store and task backend that need no server.

Add ``"huton.contrib.django"`` to ``INSTALLED_APPS``, and configure the backends as docs/guide/django.md shows.

A web server opens the backends' data directories when it loads the site. It waits for up to 5 seconds, logs any error,
and keeps trying at intervals of up to 30 seconds. Under uWSGI or gunicorn's ``--preload``, each worker does so after
the fork, and the master does not. With ``"shared": False``, only a member of a cluster starts with the server.
For this, huton wraps Django's request handlers and gunicorn's worker. The setting ``HUTON_AUTOSTART = False`` disables
that; a node then opens on first use, or when you call ``start_nodes``.

Any test runner that calls Django's ``setup_test_environment`` gets temporary directories in place of the locations.

``manage.py check`` reports the problems below. If the application is not installed, only invalid settings are found,
and they raise ``ImproperlyConfigured``, as each use of such a backend does.

- ``huton.E001``: ``LOCATION``, ``OPTIONS`` or ``TEST`` is invalid.
- ``huton.E002``: the directory is among the static or media files.
- ``huton.E003``: two caches share a bucket, but have different size limits.
- ``huton.E004``: two backends share a directory, but have different settings for its node.
- ``huton.E005``: a task backend shares its bucket with another backend.
- ``huton.W001``: the path is relative.
- ``huton.W002``: ``MAX_ENTRIES`` or ``CULL_FREQUENCY`` is set, and has no effect.
- ``huton.W003``: this user cannot write to the directory.
- ``huton.W004``: a custom session engine has its own key prefix, so its sessions can be evicted.
- ``huton.W005``: the application is not installed, so there is no worker command.
- ``huton.W006``: the session engine is Django's ``cache`` engine, which logs users out during an outage.

Names are loaded when they are first used, so that this package can be imported without Django.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from huton.contrib.django.cache import HutonCache, aget_node, get_node
    from huton.contrib.django.startup import start_nodes
    from huton.contrib.django.task_backend.backend import HutonTaskBackend

__all__ = ["HutonCache", "HutonTaskBackend", "aget_node", "get_node", "start_nodes"]

if not TYPE_CHECKING:  # Hidden from type checkers, so that they reject names that are not imported above.

    def __getattr__(name: str) -> object:
        if name == "HutonTaskBackend":
            return import_module(f"{__name__}.task_backend.backend").HutonTaskBackend
        if name == "start_nodes":
            return import_module(f"{__name__}.startup").start_nodes
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.cache"), name)
