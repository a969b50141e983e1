"""What restore on start costs: the latency and the rate of writes, the requests to the storage, and a start."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterator
from itertools import pairwise
from pathlib import Path
from statistics import median, quantiles
from time import perf_counter
from typing import Any

import attrs
import trio

import huton
from benchmarks.clusters import BenchError
from benchmarks.s3_mock import S3Mock, run_s3_mock
from benchmarks.writers import KEYS
from huton._runtime.backups.archive_store import open_store
from huton.core.archive.catalog import SEGMENT, Archived
from huton.core.archive.formats import SegmentHeader, compress_entries, encode_entries, encode_header
from huton.core.archive.prefix import survey_prefix
from huton.core.kv.commands import encode_command
from huton.core.kv.values.strings import Set
from huton.core.raft.types import COMMAND, DATA_VERSION, Entry, Term
from huton.core.replica.sessions.encoding import NO_SESSION, encode_batch

WRITERS = (1, 64)
REQUESTS = ("PUT", "LIST", "GET", "DELETE")

MERGED_ENTRIES = 20_000
UNMERGED_SEGMENTS = 500
"""The archive for the start has full merged segments, and then about as many others as two merges take."""


def _settings(target: Path | str) -> dict[str, Any]:
    return {"restore": target, "backup_dir" if isinstance(target, Path) else "backup_url": target}


async def _write(node: huton.Node) -> None:
    value = os.urandom(100)
    await node.bucket("b").set(b"%d" % (int.from_bytes(value[:4]) % KEYS), value)


async def measure_writes(data: Path, settings: dict[str, Any], seconds: float) -> list[str]:
    """Return the cells for each number of ``WRITERS``."""

    async def keep_writing(durations: list[float], end: float) -> None:
        while (start := perf_counter()) < end:
            await _write(node)
            durations.append(1000 * (perf_counter() - start))

    cells = []
    async with huton.open(data, **settings) as node:
        await _write(node)
        for count in WRITERS:
            durations: list[float] = []
            started_at = perf_counter()
            async with trio.open_nursery() as nursery:
                for _ in range(count):
                    nursery.start_soon(keep_writing, durations, started_at + seconds)
            rate, p99 = len(durations) / (perf_counter() - started_at), quantiles(2 * durations, n=100)[98]
            cells += [f"{rate:,.0f}", f"{median(durations):.1f} / {p99:.1f}"]
    return cells


async def _idle(_: huton.Node) -> None:
    await trio.sleep_forever()


async def _hold_lock(node: huton.Node) -> None:
    async with node.lock("l"):
        await trio.sleep_forever()


async def _read(node: huton.Node) -> None:
    await node.bucket("b").get("k")
    await trio.sleep(0.01)


ACTIVITIES: dict[str, Callable[[huton.Node], Awaitable[None]]] = {
    "idle": _idle,
    "one held lock": _hold_lock,
    "constant reads": _read,
    "constant writes": _write,
}


async def measure_requests(directory: Path, mock: S3Mock, seconds: float) -> list[str]:
    """Return a row for each of the ``ACTIVITIES``, which run at the same time on separate nodes."""

    async def measure(name: str) -> None:
        bucket = name.replace(" ", "-")
        async with huton.open(directory / bucket, **_settings(mock.url(bucket))) as node:
            await _write(node)
            await trio.sleep(min(3, seconds))  # The node stores its first scheduled backup.
            mock.take_counts(bucket)
            with trio.move_on_after(seconds):
                while True:
                    await ACTIVITIES[name](node)
            counts = mock.take_counts(bucket)
        rows[name] = _row(name, *[f"{counts[kind] * 60 / seconds:,.0f}" for kind in REQUESTS])

    rows = dict.fromkeys(ACTIVITIES, "")
    async with trio.open_nursery() as nursery:
        for name in ACTIVITIES:
            nursery.start_soon(measure, name)
    return list(rows.values())


async def _extend_archive(url: str, writes: int) -> None:
    """Append segments as a single writer and the merges would leave them. The last write sets the key "last"."""

    async def upload(path: str, content: bytes) -> None:
        await store.upload(path, len(content), lambda count, offset: content[offset : offset + count])

    def entry(number: int) -> Entry:
        command = encode_command(Set(b"b", b"last" if number == writes else b"%d" % (number % KEYS), os.urandom(100)))
        return Entry(Term(1), COMMAND, end.stamp + number, encode_batch([(NO_SESSION, 0, [(0, command)])]))

    store = open_store(url)[0]
    survey = await survey_prefix(store)
    timeline, merged = survey.timelines[max(survey.ends)], max(0, writes - UNMERGED_SEGMENTS)
    end: Archived = max(survey.objects[timeline.name])
    cluster_id, offset = bytes.fromhex(timeline.cluster_id), end.time_ms * 10**6 - end.stamp
    async with trio.open_nursery() as nursery:
        for start, stop in pairwise([*range(0, merged, MERGED_ENTRIES), *range(merged, writes + 1)]):
            first, last = end.last + start + 1, end.last + stop
            header = SegmentHeader(cluster_id, DATA_VERSION, last, first, end.stamp + start, None, offset)
            body = compress_entries([encode_entries(map(entry, range(start + 1, stop + 1)))])
            segment = attrs.evolve(end, first=first, last=last, stamp=end.stamp + stop, kind=SEGMENT)
            nursery.start_soon(upload, segment.path, encode_header(header) + body)


async def measure_start(directory: Path, url: str, writes: int) -> float:
    """Return the seconds until a node without a disk has replayed that many *writes* and served a read."""
    async with huton.open(directory / f"lost{writes}", **_settings(url)) as node:
        await _write(node)
    await _extend_archive(url, writes)
    started_at = perf_counter()
    async with huton.open(directory / f"new{writes}", **_settings(url)) as node:
        if await node.bucket("b").get("last") is None:
            raise BenchError("the start has not replayed the archive")
        return perf_counter() - started_at


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _heading(*cells: str) -> str:
    return f"{_row(*cells)}\n{'|---' * len(cells)}|"


def measure_restore_on_start(directory: Path, storage_ms: float, seconds: float, replayed: int) -> Iterator[str]:
    """Yield the lines of three Markdown tables. Writes are timed for a twentieth of the *seconds*."""
    # Without keys, the client would ask the machine's metadata service for some.
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID="mock", AWS_SECRET_ACCESS_KEY="mock")  # noqa: S106  # the mock ignores it
    (directory / "backups").mkdir()
    with run_s3_mock(storage_ms / 1000) as mock:
        yield _heading("storage", *[cell for n in WRITERS for cell in (f"{n} writing, per second", "p50 / p99, ms")])
        storages = {
            "none": {},
            "a directory": _settings(directory / "backups"),
            f"S3, {storage_ms:g} ms": _settings(mock.url("writes")),
        }
        for number, (name, settings) in enumerate(storages.items()):
            yield _row(name, *trio.run(measure_writes, directory / f"writes{number}", settings, seconds / 20))
        yield "\n" + _heading("requests per minute", *REQUESTS)
        yield from trio.run(measure_requests, directory, mock, seconds)
        yield "\n" + _heading("writes after the last base", "start, s")
        for writes in (1, replayed):
            yield _row(f"{writes:,}", f"{trio.run(measure_start, directory, mock.url(f'start{writes}'), writes):.1f}")
