"""Run the merges of ``huton.core.archive.merge`` beside the commits of a node that has restore on start."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from io import BytesIO
from typing import BinaryIO, Final

from huton._runtime.backups.archive_store import Store
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton.core.archive.catalog import Archived
from huton.core.archive.merge import merge_group, plan_merges
from huton.core.archive.survey import Survey

REQUESTS_AT_ONCE: Final = 4


class Merger:
    """Merges segments in *store*, which the commits must not share, because they would wait for its requests.

    Args:
        release: takes a stored segment, and returns once no start can need its sources any more.
    """

    def __init__(self, env: Env, store: Store, release: Callable[[Archived], Awaitable[None]]) -> None:
        self._run_sync = env.offload.run_sync
        self._store = store
        self._release = release
        # The segments that look mergeable by their names, but have turned out not to be.
        self._finished: set[str] = set()

    async def merge(self, survey: Survey, timeline: str) -> None:
        """Merge the segments of *timeline* and its ancestors that *survey* has parsed. Raises ``OSError``."""
        self._finished.intersection_update(survey.paths)
        for group in plan_merges(survey, timeline, self._finished):
            await self._merge_group(group)

    async def _merge_group(self, group: list[Archived]) -> None:
        async def fetch(segment: Archived) -> None:
            with suppress(FileNotFoundError):  # It was pruned.
                contents[segment] = BytesIO(await self._store.read(segment.path, segment.size))

        contents: dict[Archived, BinaryIO | None] = dict.fromkeys(group)
        await _for_each(group, fetch)
        merges, finished = merge_group(contents), {each.path for each in group}
        while merge := await self._run_sync(partial(next, merges, None)):
            merged, content = await self._run_sync(merge.encode)
            if content:
                await self._store.upload(merged.path, merged.size, partial(_slice, content))
            if replaced := [each for each in merge.sources if each != merged]:
                await self._release(merged)
                await _for_each(replaced, lambda each: self._store.delete(each.path))
            finished = finished | {merged.path} if merge.is_full else finished - {merged.path}
        self._finished |= finished


def _slice(content: bytes, count: int, offset: int) -> bytes:
    return content[offset : offset + count]


async def _for_each(segments: Sequence[Archived], request: Callable[[Archived], Awaitable[None]]) -> None:
    """Make the *request* for each of the *segments*, several at once. Raise the first ``OSError``."""
    errors: list[OSError] = []

    async def work(share: Sequence[Archived]) -> None:
        try:
            for each in share:
                await request(each)
        except OSError as error:
            errors.append(error)

    async with ProtectedNursery() as nursery:
        for start in range(REQUESTS_AT_ONCE):
            nursery.start_soon(work, segments[start::REQUESTS_AT_ONCE])
    if errors:
        raise errors[0]
