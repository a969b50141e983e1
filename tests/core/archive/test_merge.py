"""Merges of segments, with the real ``Merger`` on storage that fails, and beside a successor."""

from __future__ import annotations

from contextlib import suppress
from io import BytesIO
from random import Random
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from huton._runtime.backups.merger import Merger
from huton.core.archive import merge
from huton.core.archive.catalog import BASE, SEGMENT, Archived, Catalog
from huton.core.archive.formats import (
    SegmentHeader,
    compress_entries,
    encode_entries,
    encode_header,
    read_entries,
    read_header,
    wall_time_ms,
)
from huton.core.archive.history import Fork, History, Timeline
from huton.core.archive.survey import Survey
from huton.core.raft.types import COMMAND, DATA_VERSION, Entry, Term

TIMELINE = Timeline(0, "ab" * 16)
WALL_OFFSET = 1_800_000_000 * 10**9


class Archive:
    """One timeline, which is also the merger's store. Each change of it checks that no entry is lost.

    Attributes:
        log: each entry with its wall-clock time. The base has the first one.
        forks: the timelines that continue this one.
    """

    def __init__(self, seed=0):
        self.random, self.failure_rate, self.requests = Random(seed), 0, 0
        self.log, self.offset, self.forks, self.is_fenced = (
            [(Entry(Term(1), COMMAND, 0, b""), 0)],
            WALL_OFFSET,
            [],
            False,
        )
        self.objects = {TIMELINE.folder + Archived(0, 0, 0, 0, WALL_OFFSET // 10**6, BASE, 0).name: b""}
        self.is_checked = True

    def append(self, count=1, size=10, repeated=0):
        """Store a segment with *count* new entries after *repeated* old ones, and return its path."""
        first = max(1, len(self.log) - repeated)
        for _ in range(count):
            entry = Entry(Term(1), COMMAND, len(self.log) * 10**8, self.random.randbytes(size))
            self.log.append((entry, wall_time_ms(entry.stamp, self.offset)))
        return self.store(first, [entry for entry, _ in self.log[first:]])

    def store(self, first, entries):
        last, previous, stamp = first + len(entries) - 1, self.log[first - 1][0].stamp, entries[-1].stamp
        header = SegmentHeader(
            bytes.fromhex(TIMELINE.cluster_id), DATA_VERSION, last, first, previous, None, self.offset
        )
        path = TIMELINE.folder + Archived(last, first, stamp, first, wall_time_ms(stamp, self.offset), SEGMENT, 0).name
        self.objects[path] = encode_header(header) + compress_entries([encode_entries(entries)])
        return path

    def fork(self):
        fork = Fork(len(self.log), self.log[-1][0].stamp, self.log[-1][1], DATA_VERSION)
        self.forks.append(Timeline(len(self.forks) + 1, "cd" * 16, parent=TIMELINE.name, fork=fork))

    def survey(self, paths=None):
        survey = Survey([], {path: len(self.objects.get(path, b"")) for path in paths or self.objects})
        survey.add_history(TIMELINE.name, History(TIMELINE, tuple(self.forks), {}))
        return survey

    def check(self, paths=None):
        """Check that the objects that a listing has shown still have the log, also as each fork sees it."""
        objects = self.survey(paths).objects[TIMELINE.name]
        for end in [len(self.log), *[each.fork.index for each in self.forks]]:
            catalog, index = Catalog([each for each in objects if each.last < end]), 1
            while index < end:
                segment = next((each for each in catalog.containing(index) if each.path in self.objects), None)
                assert segment is not None, f"entry {index} is lost"
                file = BytesIO(self.objects[segment.path])
                header, entries = read_header(file, SegmentHeader), read_entries(file)
                assert (header.first, header.last, entries[-1].stamp) == (segment.first, segment.last, segment.stamp)
                assert header.previous_stamp == self.log[segment.first - 1][0].stamp
                for entry in entries[index - segment.first :]:
                    assert entry == self.log[index][0]
                    assert abs(wall_time_ms(entry.stamp, header.wall_offset) - self.log[index][1]) <= 1
                    index += 1

    def new_merger(self):
        async def run_sync(function):
            return function()

        async def release(_):
            await self._request()
            if self.is_fenced:
                await trio.sleep_forever()

        return Merger(SimpleNamespace(offload=SimpleNamespace(run_sync=run_sync)), self, release)

    async def merge(self, merger=None):
        await (merger or self.new_merger()).merge(self.survey(), TIMELINE.name)

    async def _request(self):
        self.requests += 1
        await trio.sleep(self.random.random())
        if self.random.random() < self.failure_rate:
            raise OSError

    async def read(self, name, size):
        await self._request()
        if name not in self.objects:
            raise FileNotFoundError
        return self.objects[name]

    async def upload(self, name, size, read):
        await self._request()
        self.objects.setdefault(name, read(size, 0))  # A directory never replaces a file.
        await self._request()

    async def delete(self, name):
        await self._request()
        self.objects.pop(name, None)
        if self.is_checked and self.random.random() < 0.2:
            self.check()


def run(function):
    trio.run(function, clock=trio.testing.MockClock(autojump_threshold=0))


async def live(archive):
    """Commit and merge. The merges fail and crash."""
    random, merger = archive.random, archive.new_merger()
    for _ in range(4):
        if random.random() < 0.2:
            archive.offset += random.choice([-3_600_000, 3, 10, 5_000]) * 10**6
        for _ in range(random.randrange(12)):
            archive.append(random.randint(1, 3), random.choice([0, 10, 10, 600]))
        if random.random() < 0.3:  # An upload had an unknown outcome.
            archive.append(repeated=random.randrange(3) * (not archive.forks))
        if random.random() < 0.2:
            archive.fork()
        archive.failure_rate, merger = random.choice([0, 0, 0.05]), random.choice([merger, archive.new_merger()])
        with trio.move_on_after(random.uniform(0, 10)), suppress(OSError):
            await archive.merge(merger)
        archive.check()
    archive.failure_rate = 0


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(100), pytest.param(range(100, 3000), marks=pytest.mark.long)])
def test_failed_merges_and_a_fenced_one_lose_no_entry_and_move_no_time(seeds, monkeypatch):
    monkeypatch.setattr(merge, "MERGED_BYTES", 2000)

    async def main():
        for seed in seeds:
            print("seed", seed)
            await live(archive := Archive(seed))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(archive.merge)
                await trio.sleep(archive.random.uniform(0, 4))
                archive.is_fenced, listed = True, list(archive.objects)
                await trio.sleep(100)
                archive.check(listed)
                nursery.cancel_scope.cancel()
            archive.is_fenced = False
            await archive.merge()
            archive.check()

    run(main)


@pytest.mark.parametrize("repeated", [1, 2])
def test_an_upload_that_is_repeated_after_a_jump_of_the_clock_moves_no_time(repeated):
    archive = Archive()
    archive.append()
    archive.append(2)
    archive.offset += 5 * 10**9
    archive.append(repeated=repeated)
    for _ in range(3):
        archive.append()

    run(archive.merge)
    archive.check()


def test_the_number_of_segments_grows_with_the_logarithm_of_the_commits():
    @run
    async def _():
        archive, counts = Archive(), []
        archive.is_checked = False
        for _ in range(40):
            for _ in range(8):
                archive.append(size=300)
            await archive.merge()
            counts.append(len(archive.objects))
        archive.check()

        assert max(counts) <= 8


def test_the_sources_of_an_interrupted_merge_are_deleted_later():
    @run
    async def _():
        archive = Archive()
        for _ in range(5):
            archive.append()
        archive.store(1, [entry for entry, _ in archive.log[1:5]])
        await archive.merge()

        assert [(each.first, each.last) for each in archive.survey().catalog(TIMELINE.name).segments] == [
            (1, 4),
            (5, 5),
        ]


@pytest.mark.parametrize("fault", ["damaged merge", "another copy", "clock"])
def test_segments_that_cannot_be_merged_stay_and_are_read_once(fault):
    @run
    async def _():
        archive = Archive()
        archive.is_checked, merger = False, archive.new_merger()
        for _ in range(5):
            archive.offset += 10**9 * (fault == "clock")
            archive.append()
        if fault == "damaged merge":
            archive.objects[archive.store(1, [entry for entry, _ in archive.log[1:5]])] = b"damaged"
        elif fault == "another copy":
            archive.store(3, [Entry(Term(1), COMMAND, 7, b"")])
        before = dict(archive.objects)
        await archive.merge(merger)
        requests = archive.requests
        await archive.merge(merger)

        assert archive.objects == before
        assert archive.requests == requests
