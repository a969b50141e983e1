"""Find the live workers of tasks, and the queues that none of them serves."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from typing import Final

import attrs
import trio

from huton._runtime.backend.submit import WatchBackend
from huton._runtime.backend.subscriber_counts import count_subscribers
from huton._runtime.worker_channels import CHANNELS_PATTERN, Announcement
from huton.core.kv.queues.reads import list_queues
from huton.core.wire.subscriber_count import CensusKind
from huton.errors import RequestError

WAITED_S: Final = 10.0
"""A queue is not reported until a job has been ready for this long, so that a worker can restart."""

OBSERVATION_S: Final = 1.0
"""A worker is not listed while it reconnects, and may be between two jobs. So a queue must stay idle this long."""

QUEUES_MAX: Final = 100

COUNT_TIMEOUT_S: Final = 1.0
"""The status page must not wait for a silent member."""


@attrs.frozen
class UnservedQueue:
    """A queue with *ready* jobs, the oldest of which has waited for *oldest_age* seconds, after *tries* in all."""

    bucket: str
    queue: str
    ready: int = attrs.field(eq=False)
    oldest_age: float = attrs.field(eq=False)
    tries: int


async def list_workers(backend: WatchBackend, bucket: str) -> list[dict[str, object]]:
    """Return the workers of *bucket* in the whole cluster. Raises the errors of ``count_subscribers``."""
    found = _parse(bucket, await count_subscribers(backend, CensusKind.CHANNELS, [CHANNELS_PATTERN]))
    return [
        {"name": name, "started_at": started_at, "concurrency": concurrency, "queues": [each.queue for each in group]}
        for (name, started_at, concurrency), group in groupby(
            found, lambda it: (it.name, it.started_at, it.concurrency)
        )
    ]


async def find_unserved_queues(backend: WatchBackend, buckets: Iterable[str]) -> list[UnservedQueue]:
    """Return the queues of *buckets* whose jobs wait for a worker. Return none if the members cannot all be asked."""
    with trio.move_on_after(COUNT_TIMEOUT_S + OBSERVATION_S), suppress(RequestError):
        if idle := [each for bucket in buckets for each in _idle_queues(backend, bucket)]:
            channels = await count_subscribers(backend, CensusKind.CHANNELS, [CHANNELS_PATTERN])
            buckets = {each.bucket for each in idle}
            served = {(bucket, worker.queue) for bucket in buckets for worker in _parse(bucket, channels)}
            if idle := [each for each in idle if (each.bucket, each.queue) not in served]:
                await trio.sleep(OBSERVATION_S)
                later = {each for bucket in buckets for each in _idle_queues(backend, bucket)}
                return [each for each in idle if each in later]
    return []


def _parse(bucket: str, channels: Iterable[bytes]) -> list[Announcement]:
    return sorted(filter(None, [Announcement.parse(bucket, channel) for channel in channels]))


def _idle_queues(backend: WatchBackend, bucket: str) -> Iterator[UnservedQueue]:
    prefix = f"{bucket}/".encode()
    for name, counts in list_queues(backend.state(), backend.cluster_time, b"", QUEUES_MAX, [prefix])[0]:
        if counts.ready and not counts.leased and counts.oldest_age >= WAITED_S:
            queue = name.removeprefix(prefix).decode(errors="backslashreplace")
            yield UnservedQueue(bucket, queue, counts.ready, counts.oldest_age, counts.finished + counts.failed)
