"""Apply a client's permissions to the backend and the metrics through which a server answers that client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import cast

import attrs

from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.backend.submit import ReadWriteBackend
from huton.core.access.policy import Permissions, Role
from huton.core.kv.commands import decode_command
from huton.core.replica import CommandSource


def restrict_backend[B: ReadWriteBackend](backend: B, get_permissions: Callable[[], Permissions]) -> B:
    """Return a proxy for *backend* that refuses any command that touches a bucket or a lock of another client.

    The servers check a request's role and its first bucket beforehand. The proxy finds the other buckets and the locks
    that the request names, such as the target of ``MOVE`` or a fencing token, so that no handler can overlook them.
    """
    return cast("B", _RestrictedBackend(backend, get_permissions))


class _RestrictedBackend:
    def __init__(self, backend: ReadWriteBackend, get_permissions: Callable[[], Permissions]) -> None:
        self._backend = backend
        self._get_permissions = get_permissions

    def __getattr__(self, name: str) -> object:
        return getattr(self._backend, name)

    def submit(self, command: CommandSource) -> Awaitable[bytes]:
        permissions = self._get_permissions()
        if permissions.buckets is not None:
            # Check only the buckets: a reader's MULTI block is submitted as a command too.
            writer = Permissions(permissions.name, Role.WRITE, permissions.buckets)
            writer.check_declared(decode_command(command if isinstance(command, bytes) else command()))
        return self._backend.submit(command)


def restrict_metrics(metrics: Metrics, permissions: Permissions) -> Metrics:
    """Return *metrics* without the buckets and queues that the client may not use."""
    buckets = permissions.buckets
    if buckets is None:
        return metrics
    return attrs.evolve(
        metrics,
        keys={bucket: count for bucket, count in metrics.keys.items() if bucket in buckets},
        evicted_keys={bucket: count for bucket, count in metrics.evicted_keys.items() if bucket in buckets},
        queues={name: each for name, each in metrics.queues.items() if permissions.allows_queue(Role.MONITOR, name)},
    )
