"""The contract of transactions: atomic, optimistic and strictly serializable."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import count
from random import Random
from typing import Final

from huton._api.bypass import outside_transaction
from huton._api.protocols import BucketProtocol, TransactionBucketProtocol, TransactionProtocol, TransactionsProtocol
from huton.errors import Conflict
from huton.testing.conformance.harness import TICK_NS, expect, expect_error, run_clients, sleep
from huton.testing.consistency import SeenTransaction, check_serializable

STEPS: Final = 6
"""The number of transactions that each client runs in the recorded history."""


async def check_transactions(
    node: TransactionsProtocol, name: str = "contract", *, others: Sequence[TransactionsProtocol] = ()
) -> None:
    """Check that the transactions of *node* behave like huton's. The arguments are those of ``check_store``.

    The check provokes lost updates, write skew, phantoms and torn reads, and then records a concurrent history.

    Raises:
        AssertionError: the behaviour differs.
    """
    nodes = (node, *others)
    # Plain reads and writes go through another handle than the transactions, if there is one.
    bucket, second = nodes[-1].bucket(name), nodes[-1].bucket(f"{name}2")
    await _check_atomicity(node, name, bucket, second)
    await _check_conflicts(node, name, bucket)
    await _check_retry(node, name, bucket)
    await bucket.clear()
    await second.clear()
    await _check_history(nodes, name)
    await bucket.clear()


async def _check_atomicity(
    node: TransactionsProtocol, name: str, bucket: BucketProtocol, second: BucketProtocol
) -> None:
    await bucket.set_many({"a": b"old", "b": b"old"})
    async with node.transaction() as transaction:
        inside = transaction.bucket(name)
        expect("a transaction reads an earlier write", inside.get("a"), b"old")
        inside.set("a", b"new")
        inside.delete("b")
        transaction.bucket(f"{name}2").set("a", b"second")
        expect("a transaction reads its own writes", (inside.get("a"), inside.get("b")), (b"new", None))
        expect("a transaction scans its own writes", [entry.value for entry in inside.scan()], [b"new"])
        with outside_transaction():
            expect("a write before its commit", await bucket.get("a"), b"old")
    written = [*await bucket.scan(), *await second.scan()]
    expect(
        "the values and revisions after a commit",
        [(entry.value, entry.mod_revision) for entry in written],
        [(b"new", transaction.revision), (b"second", transaction.revision)],
    )

    def fail(transaction: TransactionProtocol) -> None:
        transaction.bucket(name).set("a", b"failed")
        raise LookupError

    await expect_error("transact with a function that raises", node.transact(fail), LookupError)
    expect("a write of a transaction that raised", await bucket.get("a"), b"new")


async def _check_conflicts(node: TransactionsProtocol, name: str, bucket: BucketProtocol) -> None:
    async def interleave(
        read: Callable[[TransactionBucketProtocol], object], write: Callable[[], Awaitable[object]], key: str
    ) -> None:
        """Run a transaction that calls *read* and then sets *key*. In between, call *write* outside the transaction."""
        await bucket.set_many({"a": b"old", "b": b"old"})
        async with node.transaction() as transaction:
            read(transaction.bucket(name))
            with outside_transaction():
                await write()
            transaction.bucket(name).set(key, b"committed")

    async def expect_conflict(description: str, attempt: Awaitable[None]) -> None:
        await expect_error(description, attempt, Conflict)
        expect(f"a write after {description}", b"committed" in [entry.value for entry in await bucket.scan()], False)

    await expect_conflict("a lost update", interleave(lambda t: t.get("a"), lambda: bucket.set("a", b"x"), "a"))
    await expect_conflict("write skew", interleave(lambda t: t.get("a"), lambda: bucket.set("a", b"x"), "b"))
    await expect_conflict("a deleted key", interleave(lambda t: t.get("a"), lambda: bucket.delete("a"), "b"))
    await expect_conflict("a created key", interleave(lambda t: t.get("c"), lambda: bucket.set("c", b"x"), "b"))
    await expect_conflict("a phantom", interleave(lambda t: t.scan("a"), lambda: bucket.set("ab", b"x"), "b"))
    try:
        await interleave(lambda t: t.get("a"), lambda: bucket.set("c", b"y"), "a")
    except Conflict as conflict:
        raise AssertionError("a write to a key that was not read: expected a commit, got Conflict") from conflict

    await bucket.set_many({"a": b"old", "b": b"old"})
    with suppress(Conflict):
        async with node.transaction() as transaction:
            first = transaction.bucket(name).get("a")
            with outside_transaction():
                await bucket.set_many({"a": b"new", "b": b"new"})
            expect("two reads in one transaction see one state", transaction.bucket(name).get("b"), first)


async def _check_retry(node: TransactionsProtocol, name: str, bucket: BucketProtocol) -> None:
    await bucket.set("a", b"first")

    async def append(transaction: TransactionProtocol) -> bytes:
        value = transaction.bucket(name).get("a") or b""
        if value == b"first":
            with outside_transaction():
                await bucket.set("a", b"second")
        transaction.bucket(name).set("a", value + b"!")
        return value

    try:
        result = await node.transact(append)
    except Conflict as conflict:
        raise AssertionError("transact after one conflict: expected a retry, got Conflict") from conflict
    expect("the result and the write of a retry", (result, await bucket.get("a")), (b"second", b"second!"))


async def _check_history(nodes: Sequence[TransactionsProtocol], name: str) -> None:
    history: list[SeenTransaction] = []
    clock, keys, place = count(step=TICK_NS), (b"a", b"b", b"c"), name.encode()

    async def read_and_write(
        transaction: TransactionProtocol, to_read: list[bytes], writes: dict[bytes, bytes]
    ) -> dict[tuple[bytes, bytes], bytes | None]:
        inside, reads = transaction.bucket(name), {}
        for key in to_read:
            reads[place, key] = inside.get(key)
            await sleep(0)
        for key, value in writes.items():
            inside.set(key, value)
        return reads

    async def client(number: int, node: TransactionsProtocol) -> None:
        random = Random(number)
        for step in range(STEPS):
            writes = dict.fromkeys(random.sample(keys, random.randrange(3)), b"%d.%d" % (number, step))
            call = next(clock)
            with suppress(Conflict):  # The transaction wrote nothing, so it is not part of the history.
                reads = await node.transact(read_and_write, random.sample(keys, 2), writes)
                written = {(place, key): value for key, value in writes.items()}
                history.append(SeenTransaction(f"client {number}", call, next(clock), reads, written))

    await run_clients(client, nodes)
    check_serializable(history)
