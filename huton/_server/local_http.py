"""Serve the HTTP routes on a node's Unix sockets and its peer port.

See ``huton._runtime.backend.remote.local_clients``.
"""

from __future__ import annotations

from typing import Final

import trio

from huton._runtime.backend.local import LocalBackend
from huton._runtime.backend.server_context import NodeAdmin, ServerContext
from huton._runtime.node.local_node import LocalNode
from huton._server.http.auth import AccessPolicy
from huton._server.http.server import serve_stream
from huton.core.access.policy import DATA_ACCESS

_contexts: Final[dict[LocalNode, ServerContext]] = {}
"""The context of each running node that has had a local HTTP client."""


async def serve_local_http(backend: LocalBackend, admin: NodeAdmin, stream: trio.abc.Stream) -> None:
    """Serve the HTTP client on *stream*. The permissions of the socket have already authorized it."""
    await _serve(backend, admin, stream, AccessPolicy(None, None))


async def serve_peer_port_http(backend: LocalBackend, admin: NodeAdmin, stream: trio.abc.Stream) -> None:
    """Serve an HTTP client that has a client key. As for ``connect``, that key alone gives at most data access."""
    config = backend.core.config
    token, admin_token = (None if each is None else each.encode() for each in (config.client_token, config.admin_token))
    anonymous = DATA_ACCESS if config.peer_secret is None else None
    await _serve(backend, admin, stream, AccessPolicy(token, None, admin_token, backend.core.credentials, anonymous))


async def _serve(backend: LocalBackend, admin: NodeAdmin, stream: trio.abc.Stream, policy: AccessPolicy) -> None:
    node = backend.core
    if not node.guard.is_open:
        return
    if node not in _contexts:
        _contexts[node] = backend.server_context(admin)
        node.start_soon(_sample_metrics, node)
    await serve_stream(_contexts[node], node.env, stream, policy)


async def _sample_metrics(node: LocalNode) -> None:
    """Record the history for the status page until the node stops."""
    try:
        await _contexts[node].metrics_history.run()
    finally:
        del _contexts[node]
