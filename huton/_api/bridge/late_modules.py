"""The modules that ``huton.sync`` and ``huton.aio`` import before they open a node.

The caller's thread imports them, because it may hold a lock that an import in the trio thread would need. It imports
them together, so that an upgrade of the environment cannot mix two versions in a running program.
"""

from __future__ import annotations

from typing import Final

CLIENT_MODULES: Final = (
    "huton._api.memoize.decorator",
    "huton._api.typed_codec",
    "huton._api.within",
    "huton._runtime.backend.remote.open",
    "huton._runtime.runs.admin.changes",
    "huton._api.bridge.deferred_start",
    "huton._api.bridge.memoize",
    "huton._api.bridge.received",
)

EMBEDDED_MODULES: Final = (
    *CLIENT_MODULES,
    "huton._api.embedded",
    "huton.core.kv.scripts.redis_api",
    "huton._lmdb.storage",
)

READ_ONLY_MODULES: Final = (*EMBEDDED_MODULES, "huton._runtime.backend.remote.read_only")

SYNC_MODULES: Final = ("huton._api.bridge.sync_names", *CLIENT_MODULES)
