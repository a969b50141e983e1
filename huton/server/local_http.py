"""Serve the HTTP routes to clients of a node's Unix sockets; see ``huton.backend.remote.local_clients``."""

from __future__ import annotations

from typing import Final

import trio

from huton.backend.local import LocalBackend
from huton.backend.server_context import NodeAdmin, ServerContext
from huton.node.core import NodeCore
from huton.server.http.server import serve_trusted_stream

__all__ = ["serve_local_http"]

_contexts: Final[dict[NodeCore, ServerContext]] = {}
"""The context of each running node that has had a local HTTP client."""


async def serve_local_http(backend: LocalBackend, admin: NodeAdmin, stream: trio.abc.Stream) -> None:
    """Serve the HTTP client on *stream*. The permissions of the socket have already authorized it."""
    core = backend.core
    if not core.guard.is_open:
        return
    if core not in _contexts:
        _contexts[core] = backend.server_context(admin)
        core.start_soon(_sample_metrics, core)
    await serve_trusted_stream(_contexts[core], core.env.clock, stream)


async def _sample_metrics(core: NodeCore) -> None:
    """Record the history for the status page until the node stops."""
    try:
        await _contexts[core].metrics_history.run()
    finally:
        del _contexts[core]
