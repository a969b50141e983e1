"""Compare transactions and scans with those of SQLite, which uses WAL and syncs every commit."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import count, cycle
from pathlib import Path
from random import Random
from typing import Any, Final

from anyio.from_thread import start_blocking_portal

import huton
import huton.aio
import huton.sync
from benchmarks.clusters import stop_shared_node
from benchmarks.reads import Case, measure_case

KEYS: Final = tuple(b"k%06d" % number for number in range(20_000))
ROWS: Final = {key: json.dumps({"id": number, "name": "x" * 75}).encode() for number, key in enumerate(KEYS)}
MODES: Final = {"": True, ", `shared=False`": False}

TRANSACTIONS_PER_CALL: Final = 10
"""An event loop runs in a thread of its own. It gets this many transactions at once, so that the handover is small."""

# Any, throughout this module: the nodes, buckets and transactions of all three runtimes, and JSON.

_key: Final = cycle(Random(1).sample(KEYS, len(KEYS))).__next__
_number: Final = count().__next__


def measure_sqlite(directory: Path, rounds: int, seconds: float) -> dict[str, Any]:
    """Measure each case in *rounds* alternating rounds of *seconds* each."""
    results: dict[str, Any] = {}
    with closing(sqlite3.connect(directory / "sqlite", isolation_level=None)) as database:
        database.executescript("pragma journal_mode=wal; pragma synchronous=full")
        database.executescript("create table t(k primary key, v) without rowid; begin")
        database.executemany("insert into t values(?, ?)", ROWS.items())
        database.execute("commit")
        groups = [partial(_scan_cases, mode=mode) for mode in MODES]
        groups += [partial(_thread_cases, mode=mode) for mode in MODES]
        groups += [partial(_async_cases, mode=mode, runtime=each) for each in ("asyncio", "trio") for mode in MODES]
        for number, group in enumerate(groups):
            path = directory / str(number)
            with huton.sync.open(path, shared=False) as node:
                node.bucket("b").set_many(ROWS)
            with ExitStack() as stack:
                stack.callback(stop_shared_node, path)
                results |= {case.name: measure_case(case, rounds, seconds) for case in group(stack, path, database)}
    return results


def _open(stack: ExitStack, path: Path, mode: str) -> huton.sync.Node:
    node = stack.enter_context(huton.sync.open(path, shared=MODES[mode]))
    node.bucket("started").set("k", b"")  # Without a write, a shared node would stay closed.
    return node


def _scan_cases(stack: ExitStack, path: Path, database: sqlite3.Connection, *, mode: str) -> Iterator[Case]:
    node = _open(stack, path, mode)
    bucket, decoded = node.bucket("b"), node.bucket("b", codec="json")

    def select(condition: str = "true", *arguments: bytes) -> list[Any]:
        return database.execute(f"select * from t where {condition}", arguments).fetchall()  # noqa: S608  # constant

    def select_ten() -> object:
        prefix = _key()[:-1]
        return select("k >= ? and k < ?", prefix, prefix + b"~")

    def thousand_keys() -> list[bytes]:
        return [_key() for _ in range(1000)]

    yield Case(f"`items()` of 20,000 keys{mode}", lambda: list(bucket.items()), select)
    yield Case(
        f"`items()` with JSON values{mode}",
        lambda: list(decoded.items()),
        lambda: [(key, json.loads(value)) for key, value in select()],
    )
    yield Case(f"`scan()` of 20,000 keys{mode}", bucket.scan, select)
    yield Case(f"a prefix of 10 keys{mode}", lambda: list(bucket.items(_key()[:-1])), select_ten)
    yield Case(
        f"an iterator's first key{mode}",
        lambda: next(bucket.keys(start=_key())),
        lambda: database.execute("select k from t where k >= ? order by k limit 1", (_key(),)).fetchall(),
    )
    yield Case(
        f"`get_many` of 1,000 keys{mode}",
        lambda: bucket.get_many(thousand_keys()),
        lambda: select(f"k in ({', '.join('?' * 1000)})", *thousand_keys()),
    )


def _changed(value: bytes) -> bytes:
    """Return another value of the same size, because SQLite skips a write that changes nothing."""
    return b"%010d" % _number() + value[10:]


def _transaction_cases(name: str, database: sqlite3.Connection, run: Callable[[int], object]) -> Iterator[Case]:
    """*run* makes ``TRANSACTIONS_PER_CALL`` transactions, each of which reads and writes the given number of keys."""

    def in_sqlite(key_count: int) -> None:
        for _ in range(TRANSACTIONS_PER_CALL):
            database.execute("begin immediate")
            for key in [_key() for _ in range(key_count)]:
                (value,) = database.execute("select v from t where k = ?", (key,)).fetchone()
                database.execute("update t set v = ? where k = ?", (_changed(value), key))
            database.execute("commit")

    for key_count in (2, 100):
        calls = partial(run, key_count), partial(in_sqlite, key_count)
        yield Case(f"a transaction of {key_count} keys, {name}", *calls, repeats=TRANSACTIONS_PER_CALL)


def _thread_cases(stack: ExitStack, path: Path, database: sqlite3.Connection, *, mode: str) -> Iterator[Case]:
    node = _open(stack, path, mode)

    def update(transaction: huton.sync.Transaction, key_count: int) -> None:
        bucket = node.bucket("b").within(transaction)
        for key in [_key() for _ in range(key_count)]:
            bucket.set(key, _changed(bucket[key]))

    def run(key_count: int) -> None:
        for _ in range(TRANSACTIONS_PER_CALL):
            node.transact(update, key_count)

    return _transaction_cases(f"thread{mode}", database, run)


def _async_cases(
    stack: ExitStack, path: Path, database: sqlite3.Connection, *, mode: str, runtime: str
) -> Iterator[Case]:
    api: Any = huton if runtime == "trio" else huton.aio
    portal = stack.enter_context(start_blocking_portal(runtime))
    node: Any = stack.enter_context(portal.wrap_async_context_manager(api.open(path, shared=MODES[mode])))

    async def update(transaction: Any, key_count: int) -> None:
        bucket = node.bucket("b").within(transaction)
        for key in [_key() for _ in range(key_count)]:
            await bucket.set(key, _changed(await bucket.get(key)))

    async def run(key_count: int) -> None:
        for _ in range(TRANSACTIONS_PER_CALL):
            await node.transact(update, key_count)

    return _transaction_cases(f"{runtime}{mode}", database, partial(portal.call, run))
