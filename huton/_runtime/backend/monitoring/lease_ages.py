"""Measure how long jobs have been running. A job does not store when it was taken, so the node notes when it saw it."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import trio

from huton._runtime.backend.submit import ReadWriteBackend
from huton.core.kv.queues.reads import QueueCounts
from huton.core.kv.queues.state import LEASED, read_queue
from huton.core.statemachine import StateReader
from huton.errors import NoLeader

LEASES_MAX: Final = 1_000
"""The number of leases of one queue that are followed. Others are noticed as these end."""


class LeaseAges:
    """The cluster time at which ``measure`` first saw each current lease, by queue, job id and fence."""

    def __init__(self) -> None:
        self._seen: dict[bytes, dict[tuple[int, int], int]] = {}

    async def measure(self, backend: ReadWriteBackend, queues: Mapping[bytes, QueueCounts]) -> dict[bytes, float]:
        """Return the seconds since the oldest lease was first seen, for those of *queues* that have leased jobs."""
        seen, ages = {}, {}
        with suppress(NoLeader):  # The node is receiving a snapshot.
            for name in [name for name, counts in queues.items() if counts.leased]:
                now = backend.cluster_time
                seen[name] = self._current_leases(backend.state(), name, now)
                ages[name] = (now - min([now, *seen[name].values()])) / 1e9
                await trio.lowlevel.checkpoint()
            self._seen = seen
        return ages

    def _current_leases(self, reader: StateReader, name: bytes, now: int) -> dict[tuple[int, int], int]:
        if (queue := read_queue(reader, name)) is None:
            return {}
        earlier = self._seen.get(name, {})
        leases = {lease: at for lease, at in earlier.items() if queue.get_leased(*lease, reader.cluster_time)}
        for job in map(queue.get_indexed, queue.index(LEASED).keys(0, LEASES_MAX)):
            if len(leases) < LEASES_MAX:
                leases.setdefault((job.id, job.fence), now)
        return leases
