"""The stores that the embedded benchmark compares, and the worker processes that call them.

Each store runs in its own process, so that its threads and its heap cannot slow down another store.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, contextmanager, suppress
from functools import partial
from inspect import isawaitable
from itertools import cycle
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from resource import RUSAGE_SELF, getrusage
from time import perf_counter
from typing import Any, Final

import attrs
import lmdb
import trio

import huton
from benchmarks.clusters import START_TIMEOUT_S, BenchError

VALUE: Final = b"v" * 100

LOAD_BATCH_KEYS: Final = 5_000

SAMPLE_KEYS: Final = 100_000
"""The length of the random key sequence that a worker cycles through. It is the same for every data set."""

CHUNK_CALLS: Final = 50
"""The number of calls between two readings of the clock."""

Opener = Callable[[], AbstractAsyncContextManager["Store"]]
"""Opens a store in a worker process. It must be picklable."""


@attrs.frozen
class Store:
    """An open store. Its functions may be blocking or async.

    Attributes:
        load: writes many keys at once.
        operations: the functions for ``get``, ``set`` and, in huton, ``get_local``.
    """

    load: Callable[[dict[bytes, bytes]], Any]
    operations: Mapping[str, Callable[..., Any]]


def key_name(number: int) -> bytes:
    return b"key:%08d" % number


# ---------------------------------------------------------------------- stores


def _huton_store(bucket: huton.Bucket | huton.aio.Bucket | huton.sync.Bucket) -> Store:
    return Store(bucket.set_many, {"get_local": bucket.get_local, "get": bucket.get, "set": bucket.set})


@asynccontextmanager
async def open_threads(config: huton.Config) -> AsyncIterator[Store]:
    """Open a node with ``huton.sync``. In a cluster of several nodes, make this node the leader."""
    with huton.sync.open_node(config) as node:
        node.wait_ready(timeout=START_TIMEOUT_S)
        node.transfer_leadership(config.name)
        yield _huton_store(node.bucket("b"))


@asynccontextmanager
async def open_asyncio(config: huton.Config) -> AsyncIterator[Store]:
    async with huton.aio.open_node(config) as node:
        await node.wait_ready()
        yield _huton_store(node.bucket("b"))


@asynccontextmanager
async def open_trio(config: huton.Config) -> AsyncIterator[Store]:
    async with huton.open_node(config) as node:
        await node.wait_ready()
        yield _huton_store(node.bucket("b"))


@asynccontextmanager
async def open_diskcache(directory: Path) -> AsyncIterator[Store]:
    """Open a ``diskcache`` cache with its default settings, which do not sync writes to disk."""
    import diskcache

    with diskcache.Cache(str(directory)) as cache:

        def load(items: dict[bytes, bytes]) -> None:
            with cache.transact():
                for key, value in items.items():
                    cache.set(key, value)

        yield Store(load, {"get": cache.get, "set": cache.set})


@asynccontextmanager
async def open_sqlite(directory: Path) -> AsyncIterator[Store]:
    """Open a database in WAL mode that syncs every commit."""
    insert = "INSERT OR REPLACE INTO items VALUES (?, ?)"
    with closing(sqlite3.connect(directory / "items.db", timeout=START_TIMEOUT_S, isolation_level=None)) as database:
        execute = database.execute
        execute("PRAGMA journal_mode = WAL")
        execute("PRAGMA synchronous = FULL")
        execute("CREATE TABLE IF NOT EXISTS items (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")

        def load(items: dict[bytes, bytes]) -> None:
            execute("BEGIN")
            database.executemany(insert, items.items())
            execute("COMMIT")

        def get(key: bytes) -> object:
            return execute("SELECT value FROM items WHERE key = ?", (key,)).fetchone()[0]

        yield Store(load, {"get": get, "set": lambda key, value: execute(insert, (key, value))})


@asynccontextmanager
async def open_lmdb(directory: Path) -> AsyncIterator[Store]:
    """Open an LMDB environment that syncs every commit. Each read or write runs in its own transaction."""
    with lmdb.open(str(directory), map_size=1 << 32) as environment:

        def load(items: dict[bytes, bytes]) -> None:
            with environment.begin(write=True) as transaction:
                transaction.cursor().putmulti(items.items())

        def get(key: bytes) -> object:
            with environment.begin() as transaction:
                return transaction.get(key)

        yield Store(load, {"get": get, "set": lambda key, value: load({key: value})})


@asynccontextmanager
async def open_redis(address: str) -> AsyncIterator[Store]:
    import redis

    with redis.Redis.from_url(f"redis://{address}") as client:
        yield Store(client.mset, {"get": client.get, "set": client.set})


# ---------------------------------------------------------------------- workers


@attrs.frozen
class Worker:
    """The parent's handle on a worker process."""

    _connection: Connection

    def start(self, operation: str, seconds: float) -> None:
        """Let the worker call *operation* with random keys for *seconds*."""
        self._connection.send((operation, seconds))

    def result(self) -> float:
        """Wait for the worker, and return its calls per second.

        Raises:
            BenchError: the worker has failed.
        """
        try:
            return float(self._connection.recv())
        except EOFError, OSError:
            raise BenchError("a benchmark process failed; its traceback is above") from None


@contextmanager
def start_worker(opener: Opener, keys: int, *, load: bool, on_trio: bool) -> Iterator[Worker]:
    """Run a worker process for the duration of the ``with`` block.

    The worker calls a store that holds *keys* keys. If *load* is true, the worker first writes those keys.
    """
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_run_worker, args=(opener, theirs, keys, load, on_trio))
    process.start()
    theirs.close()
    try:
        worker = Worker(ours)
        worker.result()
        yield worker
    finally:
        ours.close()
        process.join(START_TIMEOUT_S)
        process.kill()


def _run_worker(opener: Opener, connection: Connection, keys: int, load: bool, on_trio: bool) -> None:
    async def receive() -> tuple[str, float] | None:
        # A trio node shares the worker's event loop, so the worker must not block that loop while it is idle.
        with suppress(EOFError, OSError):
            return await trio.to_thread.run_sync(connection.recv) if on_trio else connection.recv()  # type: ignore[no-any-return]  # a request
        return None

    async def serve() -> None:
        sample = [key_name(number) for number in Random().choices(range(keys), k=SAMPLE_KEYS)]
        chunks = cycle([sample[start : start + CHUNK_CALLS] for start in range(0, SAMPLE_KEYS, CHUNK_CALLS)])
        async with opener() as store:
            for start in range(0, keys if load else 0, LOAD_BATCH_KEYS):
                numbers = range(start, min(keys, start + LOAD_BATCH_KEYS))
                await _resolve(store.load(dict.fromkeys(map(key_name, numbers), VALUE)))
            _warm_up(store, sample)
            connection.send(0)
            while (request := await receive()) is not None:
                operation, seconds = request
                measure = partial(_measure, store.operations[operation], chunks, seconds, writes=operation == "set")
                disk_reads = getrusage(RUSAGE_SELF).ru_majflt
                rate = await measure()
                if operation != "set" and getrusage(RUSAGE_SELF).ru_majflt > disk_reads:
                    # The system has evicted some of the store's pages, so the round has measured the disk.
                    _warm_up(store, sample)
                    rate = await measure()
                connection.send(rate)

    with suppress(KeyboardInterrupt):  # The parent reports it.
        if on_trio:
            trio.run(serve)
        else:
            asyncio.run(serve())


def _warm_up(store: Store, keys: list[bytes]) -> None:
    """Read each of *keys* once, so that the next round measures neither disk reads nor page faults."""
    read = store.operations.get("get_local", store.operations["get"])
    for key in dict.fromkeys(keys):
        read(key)


async def _resolve(result: Any) -> object:
    return await result if isawaitable(result) else result


async def _measure(call: Callable[..., Any], chunks: Iterator[list[bytes]], seconds: float, *, writes: bool) -> float:
    """Call *call* for *seconds*, and return the calls per second.

    Raises:
        BenchError: a read returned a wrong value.
    """
    first = call(key_name(0), VALUE) if writes else call(key_name(0))
    is_async = isawaitable(first)
    await _resolve(first)
    calls, started_at = 0, perf_counter()
    while True:
        keys = next(chunks)
        if writes:
            for key in keys:
                result = call(key, VALUE)
                if is_async:
                    await result
        else:
            values = [await call(key) for key in keys] if is_async else [call(key) for key in keys]
            if values[-1] != VALUE:
                raise BenchError(f"reading {keys[-1]!r} returned {values[-1]!r}")
        calls += len(keys)
        if (elapsed := perf_counter() - started_at) >= seconds:
            return calls / elapsed
