"""Stores with one deliberate mistake each, which the contract checks must find. Each wraps a real trio node."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any

import attrs
import trio

import huton

WRONG_STORES: dict[str, tuple[Callable[[Any], Any], Any, str]] = {}
"""By name: the function that wraps a node, the check that must fail, and a pattern for its message."""


class Wrapper:
    """Passes every attribute that a subclass does not define on to ``inner``."""

    def __init__(self, inner: Any) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)


def wrong(check: Any, message: str, wrap: Callable[[Any, Any], Any]) -> Callable[[Any], Any]:
    def register(mistake: Any) -> Any:
        WRONG_STORES[mistake.__name__] = (lambda node: wrap(node, mistake), check, message)
        return mistake

    return register


def wrong_method(check: Any, method: str, message: str) -> Callable[[Any], Any]:
    """Register a function of ``(bucket, *args)`` that replaces *method* in every bucket."""

    def wrap(node: Any, mistake: Any) -> Any:
        def bucket(name: str) -> Any:
            inner = node.bucket(name)
            return replacing(inner, **{method: lambda *args, **kwargs: mistake(inner, *args, **kwargs)})

        return replacing(node, bucket=bucket)

    return wrong(check, message, wrap)


def replacing(inner: Any, **attributes: Any) -> Any:
    wrapper = Wrapper(inner)
    vars(wrapper).update(attributes)
    return wrapper


# ------------------------------------------------------------------ buckets


def wrong_bucket(method: str, message: str) -> Callable[[Any], Any]:
    return wrong_method(huton.testing.check_store, method, message)


async def compare(bucket: Any, key: Any, revision: int) -> None:
    entry = await bucket.get_entry(key)
    if (entry.mod_revision if entry else 0) != revision:
        raise huton.CompareFailed("another revision")


async def get_later(bucket: Any, key: Any) -> Any:
    await trio.sleep(0.001)  # A read at a simulated leader takes no time.
    return await bucket.get_entry(key)


@wrong_bucket("compare_and_set", "concurrent calls of compare_and_set: expected 1, got")
async def compare_then_set(bucket: Any, key: Any, value: bytes, *, expected_revision: int) -> Any:
    await compare(bucket, key, expected_revision)
    return await bucket.set(key, value)


@wrong_bucket("compare_and_delete", "concurrent calls of compare_and_delete: expected 1, got")
async def compare_then_delete(bucket: Any, key: Any, *, expected_revision: int) -> None:
    await compare(bucket, key, expected_revision)
    await bucket.delete(key)


@wrong_bucket("set", "only_if absent: expected 1, got")
async def check_absence_then_set(bucket: Any, key: Any, value: bytes, *, only_if: Any = None, **options: Any) -> Any:
    if only_if == "absent":
        await compare(bucket, key, 0)
    return await bucket.set(key, value, **options)


@wrong_bucket("increment", "concurrent increments")
async def increment_then_read(bucket: Any, key: Any, amount: int = 1) -> int:
    await bucket.increment(key, amount)
    return int(await bucket.get(key))


@wrong_bucket("delete", "concurrent deletes")
async def count_then_delete(bucket: Any, *keys: Any) -> int:
    found = [entry for entry in await bucket.get_many(keys) if entry]
    await bucket.delete(*keys)
    return len(found)


@wrong_bucket("get_many", "no order explains")
async def get_one_by_one(bucket: Any, keys: Any) -> Any:
    return [await get_later(bucket, key) for key in keys]


@wrong_bucket("scan", "no order explains")
async def scan_keys_then_values(bucket: Any, *prefix: Any, **options: Any) -> Any:
    return [await get_later(bucket, entry.key) for entry in await bucket.scan(*prefix, **options)]


@wrong_bucket("set", "expiry of a key .*: still waiting")
async def never_expire(bucket: Any, key: Any, value: bytes, *, ttl: Any = None, **options: Any) -> Any:
    return await bucket.set(key, value, ttl=1000 if isinstance(ttl, float) else ttl, **options)


@wrong_bucket("set", "scan after an expiry")
async def keep_old_ttl(bucket: Any, key: Any, value: bytes, *, ttl: Any = None, **options: Any) -> Any:
    return await bucket.set(key, value, ttl=ttl or "keep", **options)


@wrong(
    huton.testing.check_store,
    r"client \d .* get",
    lambda node, cls: replacing(node, bucket=lambda name: cls(node.bucket(name))),
)
class SharedReads(Wrapper):
    """A ``get`` joins one that is in progress, so it can miss a write that has returned since that one began."""

    def __init__(self, inner: Any) -> None:
        super().__init__(inner)
        self.in_progress: dict[Any, bytes | None] = {}

    async def get(self, key: Any) -> Any:
        if key in self.in_progress:
            return self.in_progress[key]
        value = self.in_progress[key] = await self.inner.get(key)
        await trio.sleep(0.1)
        self.in_progress.pop(key, None)
        return value


# ------------------------------------------------------------------ transactions


class Transactions(Wrapper):
    """Correct transactions, except for what the function *mistake* does to each of their buckets."""

    def __init__(self, inner: Any, mistake: Any) -> None:
        super().__init__(inner)
        self.mistake = mistake

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        async with self.inner.transaction() as inner:
            with huton.outside_transaction():
                yield replacing(inner, bucket=lambda name: self.mistake(inner.bucket(name), self.inner.bucket(name)))

    async def transact(self, function: Any, *args: Any) -> Any:
        while True:
            with suppress(huton.Conflict):
                async with self.transaction() as transaction:
                    return await function(transaction, *args)


def wrong_reads(message: str) -> Callable[[Any], Any]:
    """Register a function that takes a transaction's bucket and the plain bucket, and returns a wrong bucket."""
    return wrong(huton.testing.check_transactions, message, Transactions)


def wrong_transactions(message: str) -> Callable[[Any], Any]:
    return wrong(huton.testing.check_transactions, message, lambda node, cls: cls(node, lambda inside, _: inside))


@wrong_reads("a created key: expected Conflict")
def forget_absent_keys(inside: Any, plain: Any) -> Any:
    return replacing(inside, get=lambda key: None if plain.get_local(key) is None else inside.get(key))


@wrong_reads("a phantom: expected Conflict")
def forget_ranges(inside: Any, plain: Any) -> Any:
    return replacing(
        inside, scan=lambda *prefix: list(filter(None, inside.get_many([e.key for e in plain.scan_local(*prefix)])))
    )


@wrong_reads("reads its own writes")
def miss_own_writes(inside: Any, plain: Any) -> Any:
    return replacing(inside, get=plain.get_local)


@wrong_reads("expected a commit, got Conflict")
def conflict_on_whole_bucket(inside: Any, plain: Any) -> Any:
    inside.scan()
    return inside


@wrong_reads("two reads in one transaction see one state")
def validate_only_at_commit(inside: Any, plain: Any) -> Any:
    def get(key: Any) -> Any:
        with suppress(huton.Conflict):
            return inside.get(key)
        return plain.get_local(key)

    return replacing(inside, get=get)


@wrong_transactions("write skew: expected Conflict")
class SnapshotIsolation(Transactions):
    """Only the keys that a transaction writes must be unchanged."""

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        async with self.inner.transaction() as inner, self.inner.view() as view:
            written: set[Any] = set()

            def bucket(name: str) -> Any:
                inside, snapshot = inner.bucket(name), view.bucket(name)

                def write(key: Any, value: bytes | None = None) -> None:
                    if inside.get(key) != snapshot.get(key):
                        raise huton.Conflict("the first committer wins")
                    written.add(key)
                    inside.delete(key) if value is None else inside.set(key, value)

                def get(key: Any) -> Any:
                    return (inside if key in written else snapshot).get(key)

                return replacing(inside, get=get, set=write, delete=write)

            yield replacing(inner, bucket=bucket)


@wrong_transactions("a write of a transaction that raised")
class CommitOnError(Transactions):
    """``transact`` commits the writes of a function that raises."""

    async def transact(self, function: Any, *args: Any) -> Any:
        async with self.transaction() as transaction:
            with suppress(LookupError):
                function(transaction, *args)
        raise LookupError


@wrong_transactions("expected a retry, got Conflict")
class NoRetry(Transactions):
    """``transact`` makes a single attempt."""

    async def transact(self, function: Any, *args: Any) -> Any:
        async with self.transaction() as transaction:
            return await function(transaction, *args)


@wrong_transactions("no order explains")
class ValidateThenWrite(Transactions):
    """``transact`` checks its reads and applies its writes in two steps, so only concurrent callers see the mistake."""

    async def transact(self, function: Any, *args: Any) -> Any:
        writes: dict[tuple[str, Any], bytes] = {}

        async def attempt(inner: Any) -> Any:
            def bucket(name: str) -> Any:
                return replacing(inner.bucket(name), set=lambda key, value: writes.update({(name, key): value}))

            writes.clear()
            inner.bucket("validation").delete("nothing")
            return await function(replacing(inner, bucket=bucket), *args)

        result = await super().transact(attempt)
        async with self.transaction() as transaction:
            for (name, key), value in writes.items():
                transaction.bucket(name).set(key, value)
        return result


# ------------------------------------------------------------------ watches


def wrong_batches(message: str) -> Callable[[Any], Any]:
    """Register an async generator function that takes a correct watch, and yields the batches of a wrong one."""

    def register(mistake: Any) -> None:
        @asynccontextmanager
        async def watch(bucket: Any, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
            async with bucket.watch(*args, **kwargs) as inner:
                batches = mistake(inner)
                try:
                    yield SimpleNamespace(next=lambda: anext(batches))
                finally:
                    await batches.aclose()

        watch.__name__ = mistake.__name__
        wrong_method(huton.testing.check_watches, "watch", message)(watch)

    return register


@wrong_batches("the batch of the next write")
async def deliver_twice(watch: Any) -> AsyncIterator[Any]:
    async for batch in watch:
        yield batch
        if not batch.reset:
            yield batch


@wrong_batches("the batch of the next write")
async def swap_batches(watch: Any) -> AsyncIterator[Any]:
    yield await watch.next()
    async for batch in watch:
        yield await watch.next()
        yield batch


@wrong_batches("the batch of the next write")
async def split_batches(watch: Any) -> AsyncIterator[Any]:
    async for batch in watch:
        for change in batch.changes:
            yield attrs.evolve(batch, changes=(change,))


@wrong_batches("the next change of a watch: still waiting")
async def hide_expiry(watch: Any) -> AsyncIterator[Any]:
    async for batch in watch:
        yield attrs.evolve(batch, changes=tuple(change for change in batch.changes if change.kind != "expired"))


@wrong_method(huton.testing.check_watches, "watch", "initial contents")
def ignore_prefix(bucket: Any, prefix: str, **options: Any) -> Any:
    return bucket.watch(**options)


@wrong_method(huton.testing.check_watches, "watch", "a resumed watch")
def ignore_since(bucket: Any, prefix: str, **options: Any) -> Any:
    return bucket.watch(prefix)


# ------------------------------------------------------------------ locks


def wrong_lock(message: str) -> Callable[[Any], Any]:
    """Register an async generator function of ``(node, name, **options)`` that replaces ``Node.lock``."""

    def wrap(node: Any, mistake: Any) -> Any:
        return replacing(node, lock=lambda name, **options: asynccontextmanager(mistake)(node, name, **options))

    return wrong(huton.testing.check_locks, message, wrap)


@wrong_lock("the clients that hold a lock")
async def check_then_take(node: Any, name: str, **options: Any) -> AsyncIterator[Any]:
    keys = node.bucket("locks")
    while await keys.get(name) is not None:
        if options.get("timeout") == 0:
            raise huton.LockTaken(name)
    try:
        yield SimpleNamespace(fence=await keys.set(name, b""))
    finally:
        await keys.delete(name)


@wrong_lock("held beyond its TTL")
async def never_renew(node: Any, name: str, *, ttl: float = 10, **options: Any) -> AsyncIterator[Any]:
    try:
        await node.bucket("locks").set(name, b"", ttl=ttl, only_if="absent")
    except huton.CompareFailed:
        raise huton.LockTaken(name) from None
    yield


@wrong_lock("a lock with another name")
async def one_lock_for_all_names(node: Any, name: str, **options: Any) -> AsyncIterator[Any]:
    async with node.lock("all", **options) as lock:
        yield lock


@wrong_lock("fencing tokens")
async def constant_fence(node: Any, name: str, **options: Any) -> AsyncIterator[Any]:
    async with node.lock(name, **options) as lock:
        yield replacing(lock, fence=1)


@wrong_lock("concurrent clients: still waiting")
async def keep_lock_on_error(node: Any, name: str, **options: Any) -> AsyncIterator[Any]:
    lock = node.lock(name, **options)
    await lock.acquire()
    yield lock
    await lock.release()


@wrong_method(huton.testing.check_locks, "set", "an earlier holder: expected LockLost")
async def ignore_holding(bucket: Any, key: Any, value: bytes, *, holding: Any = None, **options: Any) -> Any:
    return await bucket.set(key, value, **options)
