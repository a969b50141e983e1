"""The contract of watches: every change exactly once and in order, with one batch for each write."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from huton._api.protocols import WatchedBucketProtocol, WatchesProtocol, WatchProtocol
from huton._runtime.backend.changes import Batch
from huton.testing.conformance.harness import expect, run_clients, within_deadline

STEPS: Final = 5
"""The number of writes by each concurrent client."""


async def check_watches(
    node: WatchesProtocol, name: str = "contract", *, others: Sequence[WatchesProtocol] = ()
) -> None:
    """Check that the watches of *node* behave like huton's. The arguments are those of ``check_store``.

    The check covers the initial contents, the kinds of change, prefixes, concurrent writers and resuming.

    Raises:
        AssertionError: the behaviour differs.
    """
    buckets = [handle.bucket(name) for handle in (node, *others)]
    watched, bucket = buckets[0], buckets[-1]
    await bucket.set_many({"in/a": b"0", "out": b"0"})
    async with watched.watch("in/") as watch:
        expect("the initial contents of a watch", await _initial_contents(watch), {b"in/a": b"0"})
        start = await bucket.set("out", b"1")
        batches = await _check_concurrent_writes(watch, buckets)
        async with watched.watch("in/", since=start) as resumed:
            for batch in batches:
                expect("a batch of a resumed watch", await _next_changes(resumed), batch)
        await _check_kinds(watch, bucket)


async def _initial_contents(watch: WatchProtocol) -> dict[bytes, bytes]:
    contents: dict[bytes, bytes] = {}
    batch = await within_deadline("the first batch of a watch", watch.next())
    expect("the first batch of a watch is a reset", batch.reset, True)
    batch.update(contents)
    while not batch.complete:
        batch = await within_deadline("the rest of the initial contents", watch.next())
        batch.update(contents)
    return contents


async def _check_concurrent_writes(
    watch: WatchProtocol, buckets: Sequence[WatchedBucketProtocol]
) -> list[Batch[bytes]]:
    """Check that *watch* delivers concurrent writes in the order of their revisions, and return its batches."""
    written: dict[int, dict[bytes, bytes]] = {}

    async def client(number: int, bucket: WatchedBucketProtocol) -> None:
        for step in range(STEPS):
            items = dict.fromkeys((b"in/a", b"in/b"), b"%d.%d" % (number, step))
            written[await bucket.set_many({**items, b"out": b""})] = items

    await run_clients(client, buckets)
    batches = []
    for revision, items in sorted(written.items()):
        batches.append(batch := await _next_changes(watch))
        changes = sorted([(change.key, change.kind, change.value, change.mod_revision) for change in batch.changes])
        expected = [(key, "set", value, revision) for key, value in items.items()]
        expect("the batch of the next write", (batch.revision, changes), (revision, expected))
    return batches


async def _check_kinds(watch: WatchProtocol, bucket: WatchedBucketProtocol) -> None:
    async def expect_change(kind: str, key: bytes) -> None:
        changes = (await _next_changes(watch)).changes
        expect("the next change of a watch", [(change.kind, change.key) for change in changes], [(kind, key)])

    await bucket.delete("in/a")
    await expect_change("deleted", b"in/a")
    await bucket.expire("in/b", 1000)
    await expect_change("ttl", b"in/b")
    await bucket.set("in/c", b"", ttl=0.05)
    await expect_change("set", b"in/c")
    await expect_change("expired", b"in/c")
    await bucket.clear()
    await expect_change("cleared", b"")


async def _next_changes(watch: WatchProtocol) -> Batch[bytes]:
    """Return the next batch that has changes. Other batches only report a newer revision."""

    async def skip_empty() -> Batch[bytes]:
        while not (batch := await watch.next()).changes:
            pass
        return batch

    return await within_deadline("the next change of a watch", skip_empty())
