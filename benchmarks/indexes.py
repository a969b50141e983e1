"""Compare writes and lookups on a bucket with two indexes with those on a SQLite table that has the same indexes."""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from time import perf_counter, process_time, thread_time
from typing import Any, Final

import msgspec

import huton

BATCH_ROWS: Final = 100
FOUND_ROWS: Final = 10
ROOM_ROWS: Final = 200
"""The average number of bookings of a room. They are spread over a year."""

ROUND_BATCHES: Final = 10
ROUND_LOOKUPS: Final = 500

FIRST_DAY: Final = datetime(2030, 1, 1, tzinfo=UTC)
HEADER: Final = ("| rows | call | huton, µs | SQLite, µs | ratio | ratio of CPU time |", "|---|---|---|---|---|---|")

SCHEMA: Final = """
    pragma journal_mode=wal;
    pragma synchronous=full;
    create table bookings(key text primary key, value text);
    create index by_room on bookings(json_extract(value, '$.room'), json_extract(value, '$.start'));
    create unique index by_code on bookings(json_extract(value, '$.code'));
"""
UPSERT: Final = "insert into bookings values(?, ?) on conflict(key) do update set value = excluded.value"
SELECT: Final = """
    select key, value from bookings where json_extract(value, '$.room') = ? and json_extract(value, '$.start') >= ?
    order by json_extract(value, '$.start') limit ?
"""


@dataclass
class Booking:
    """About 140 bytes of JSON."""

    room: str
    start: datetime
    code: str
    guest: str
    minutes: int
    note: str


BY_ROOM: Final = huton.Index(Booking, "room", "start")
BY_CODE: Final = huton.Index(Booking, "code", unique=True)

Batch = dict[str, Booking]
Lookup = tuple[str, datetime]


class _Sqlite:
    def __init__(self, path: Path) -> None:
        self.database = sqlite3.connect(path)
        self.database.executescript(SCHEMA)
        self._encode, self._decode = msgspec.json.Encoder().encode, msgspec.json.Decoder(Booking).decode

    def write(self, batch: Batch) -> None:
        with self.database:
            self.database.executemany(UPSERT, [(key, self._encode(value).decode()) for key, value in batch.items()])

    def find(self, lookup: Lookup) -> list[tuple[str, Booking]]:
        room, start = lookup
        rows = self.database.execute(SELECT, (room, self._encode(start)[1:-1].decode(), FOUND_ROWS))
        return [(key, self._decode(value)) for key, value in rows]


class _Workload:
    """Draws the calls for a table that grows to *rows* rows."""

    def __init__(self, rows: int) -> None:
        self._rows, self._random = rows, Random(1)

    def batches(self, numbers: Sequence[int]) -> list[Batch]:
        firsts = range(0, len(numbers), BATCH_ROWS)
        return [{f"{each:08}": self._booking() for each in numbers[first : first + BATCH_ROWS]} for first in firsts]

    def updates(self, count: int) -> list[Batch]:
        return self.batches(self._random.sample(range(self._rows), count))

    def lookups(self, count: int) -> list[Lookup]:
        return [(self._room(), self._time(days=300)) for _ in range(count)]

    def _booking(self) -> Booking:
        return Booking(self._room(), self._time(days=365), self._random.randbytes(8).hex(), "Ada Lovelace", 60, "tea")

    def _room(self) -> str:
        return f"room {self._random.randrange(max(1, self._rows // ROOM_ROWS))}"

    def _time(self, days: int) -> datetime:
        return FIRST_DAY + timedelta(seconds=self._random.randrange(days * 86_400))


async def measure_indexes(directory: Path, rows: int, rounds: int) -> list[str]:
    """Return the lines of the table for *rows* rows. The last inserts, which reach that size, are the timed ones."""
    workload, sqlite = _Workload(rows), _Sqlite(directory / "sqlite")
    timed_rows = min(rows, rounds * ROUND_BATCHES * BATCH_ROWS)
    async with huton.open(directory / "huton", shared=False) as node:
        bookings = node.bucket("bookings", type=Booking, key_type=str)
        await bookings.create_index(BY_ROOM)
        await bookings.create_index(BY_CODE)

        def find(lookup: Lookup) -> Awaitable[Sequence[huton.Entry[Booking, str]]]:
            return bookings.find(BY_ROOM, lookup[0], start=lookup[1], limit=FOUND_ROWS)

        with closing(sqlite.database):
            for numbers in _parts(range(rows - timed_rows), BATCH_ROWS):
                (batch,) = workload.batches(numbers)
                await bookings.set_many(batch)
                sqlite.write(batch)
            writers = bookings.set_many, sqlite.write
            inserts = await _compare(*writers, workload.batches(range(rows - timed_rows, rows)), ROUND_BATCHES)
            updates = await _compare(*writers, workload.updates(timed_rows), ROUND_BATCHES)
            lookups = workload.lookups(rounds * ROUND_LOOKUPS)
            for each in lookups[:100]:
                assert [entry.value.start for entry in await find(each)] == [row.start for _, row in sqlite.find(each)]
            found = await _compare(find, sqlite.find, lookups, ROUND_LOOKUPS)
    cases = (
        (f"insert, per row in batches of {BATCH_ROWS}", inserts, timed_rows),
        (f"update, per row in batches of {BATCH_ROWS}", updates, timed_rows),
        (f"lookup of {FOUND_ROWS} rows", found, len(lookups)),
    )
    return [
        f"| {rows:,} | {name} | {1e6 * ours / count:.0f} | {1e6 * peer / count:.0f} | {ours / peer:.2f} | {cpu:.2f} |"
        for name, (ours, peer, cpu), count in cases
    ]


async def _compare[T](
    ours: Callable[[T], Awaitable[Any]], peer: Callable[[T], object], arguments: Sequence[T], round_size: int
) -> tuple[float, float, float]:
    """Call both functions in alternating rounds. Return the seconds of each, and the ratio of their CPU times.

    These are totals, because a median would omit the checkpoints. huton's run in a thread, also in SQLite's rounds.
    """
    ours_s = peer_s = peer_cpu_s = 0.0
    first_cpu_s = process_time()
    for part in _parts(arguments, round_size):
        started_at = perf_counter()
        for argument in part:
            await ours(argument)
        switched_at, switched_cpu_s = perf_counter(), thread_time()
        for argument in part:
            peer(argument)
        ours_s += switched_at - started_at
        peer_s += perf_counter() - switched_at
        peer_cpu_s += thread_time() - switched_cpu_s
    return ours_s, peer_s, (process_time() - first_cpu_s - peer_cpu_s) / peer_cpu_s


def _parts[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (items[first : first + size] for first in range(0, len(items), size))
