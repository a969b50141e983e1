"""The names of ``sync_names``, imported when ``huton.sync`` first uses one of them (PEP 562)."""

from __future__ import annotations

from huton._api.bridge.late_modules import SYNC_MODULES
from huton._util.system.imports import import_late


def __getattr__(name: str) -> object:
    if not name.startswith("_"):
        import_late(*SYNC_MODULES)
        from huton._api.bridge import sync_names

        if hasattr(sync_names, name):
            return globals().setdefault(name, getattr(sync_names, name))
    raise AttributeError(f"module 'huton.sync' has no attribute {name!r}")
