"""Replicate an ordinary Python object through a bucket, which holds its commands and a snapshot.

Every program that calls ``replicate`` has its own instance. It watches the bucket, and applies the same commands in the
same order: that of their revisions.

python examples/replicated_object.py
python -m pytest examples/replicated_object.py
"""

import logging
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from copy import deepcopy
from typing import Any, Protocol
from uuid import uuid4

import huton
import trio

DELETIONS_MAX = 5000
"""A snapshot replaces at most this many commands, so that it fits into one transaction."""


class Machine(Protocol):
    """A deterministic object. Its commands and snapshots are JSON values."""

    def apply(self, command: Any, /) -> Any: ...
    def snapshot(self) -> Any: ...
    def restore(self, snapshot: Any, /) -> None: ...


@asynccontextmanager
async def replicate[M: Machine](
    node: huton.Node, name: str, create: Callable[[], M], *, snapshot_every: int = 1000
) -> AsyncIterator[Replicated[M]]:
    """Keep an object from ``create()`` current for the duration of the block. *name* is that of its bucket."""
    replicated = Replicated(node, name, create)
    async with replicated.bucket.watch() as batches, trio.open_nursery() as nursery:
        nursery.start_soon(replicated.follow, batches)
        nursery.start_soon(replicated.compact, snapshot_every)
        yield replicated
        nursery.cancel_scope.cancel()


class Replicated[M: Machine]:
    """One program's copy of the object.

    The bucket has a key "log/ID" for each command. Each command also writes "head", whose revision is therefore that of
    the latest one. "snapshot" has the object's state at the revision in "saved".
    """

    def __init__(self, node: huton.Node, name: str, create: Callable[[], M]) -> None:
        self.bucket = node.bucket(name, codec="json", key_type=str)
        self._node, self._create = node, create
        self._machine, self._revision = create(), 0
        self._logged: set[str] = set()  # The applied commands that are still in the bucket.
        self._results: dict[str, Any] = {}  # The commands for which this program is waiting.
        self._advanced = trio.Event()
        self._is_closed = False

    async def submit(self, command: Any) -> Any:
        """Apply *command* once on every copy, and return its result, or raise its error.

        After ``huton.OutcomeUnknown``, the command may have been applied.
        """
        self._check_open()
        key = f"log/{uuid4().hex}"
        self._results[key] = huton.OutcomeUnknown("the command was applied, but this copy got it in a snapshot")
        try:
            await self._reach(await self.bucket.set_many({key: command, "head": None}))
        finally:
            result = self._results.pop(key)
        if isinstance(result, Exception):
            raise result
        return result

    async def read(self) -> M:
        """Return the object, once it has every command that was acknowledged before this call. Do not modify it."""
        head = await self.bucket.get_entry("head")
        await self._reach(head.mod_revision if head else 0)
        return self._machine

    async def _reach(self, revision: int) -> None:
        while self._revision < revision:
            self._check_open()
            await self._advanced.wait()

    def _check_open(self) -> None:
        if self._is_closed:
            raise trio.ClosedResourceError("the block of replicate() has ended")

    async def follow(self, batches: AsyncIterable[huton.Batch[Any, str]]) -> None:
        """Apply the commands that the watch delivers. After a reset, start again from the stored snapshot."""
        contents: dict[str, huton.Change[Any, str]] | None = None
        try:
            async for batch in batches:
                if batch.reset:
                    contents = {}
                if contents is None:
                    self._apply(batch.changes)
                else:  # The contents of the bucket can take several batches.
                    contents.update((change.key, change) for change in batch.changes)
                    if not batch.complete:
                        continue
                    self._restore({key: change.value for key, change in contents.items() if change.kind == "set"})
                    self._apply(contents.values())
                    contents = None
                self._revision = batch.revision
                self._advanced.set()
                self._advanced = trio.Event()
        finally:
            self._is_closed = True
            self._advanced.set()

    def _restore(self, stored: dict[str, Any]) -> None:
        self._machine, self._revision, self._logged = self._create(), stored.get("saved", 0), set()
        if "snapshot" in stored:
            self._machine.restore(stored["snapshot"])

    def _apply(self, changes: Iterable[huton.Change[Any, str]]) -> None:
        for change in sorted(changes, key=lambda change: change.mod_revision):
            if change.kind != "set":
                self._logged.discard(change.key)
            elif change.key.startswith("log/"):
                self._logged.add(change.key)
                if change.mod_revision > self._revision:
                    self._execute(change.key, change.value)

    def _execute(self, key: str, command: Any) -> None:
        try:
            result = self._machine.apply(command)
        except Exception as error:  # Every copy raises it, but only the caller needs to know.
            result = error
        if key in self._results:
            self._results[key] = result

    async def compact(self, snapshot_every: int) -> None:
        """Replace the stored commands with a snapshot, whenever there are enough of them."""
        while True:
            await self._advanced.wait()
            if len(self._logged) >= snapshot_every:
                snapshot = deepcopy(self._machine.snapshot())  # More commands arrive during the transaction.
                try:
                    await self._node.transact(self._save, self._revision, snapshot, sorted(self._logged))
                except huton.RequestError as error:
                    logging.getLogger(__name__).warning("cannot save a snapshot: %s", error)
                await trio.sleep(1)

    async def _save(self, transaction: huton.Transaction, revision: int, snapshot: Any, keys: list[str]) -> None:
        bucket = self.bucket.within(transaction)
        if await bucket.get("saved", 0) < revision:  # Another program may have saved a newer one.
            await bucket.set_many({"saved": revision, "snapshot": snapshot})
            await bucket.delete(*keys[:DELETIONS_MAX])


class Waitlist:
    """Gives each guest the next place."""

    def __init__(self) -> None:
        self.guests: list[str] = []

    def apply(self, guest: str) -> int:
        self.guests.append(guest)
        return len(self.guests)

    def snapshot(self) -> list[str]:
        return self.guests

    def restore(self, guests: list[str]) -> None:
        self.guests = guests


async def main() -> None:
    async with (
        huton.open("data/waitlist") as node,
        replicate(node, "waitlist", Waitlist) as one,
        replicate(node, "waitlist", Waitlist) as other,  # This could be in another process, or on another member.
    ):
        print("ada is number", await one.submit("ada"))
        print("bob is number", await other.submit("bob"))
        print((await one.read()).guests)


async def join(node: huton.Node, count: int, places: dict[str, int]) -> None:
    """Add *count* guests, and check that each read has all guests in *places*, which were told their place."""
    async with replicate(node, "waitlist", Waitlist, snapshot_every=3) as waitlist:
        for _ in range(count):
            guest = uuid4().hex
            places[guest] = await waitlist.submit(guest)
            told = dict(places)
            guests = (await waitlist.read()).guests
            assert len(set(guests)) == len(guests)
            assert told.items() <= {guest: place for place, guest in enumerate(guests, start=1)}.items()


@huton.testing.simulate(seeds=20, faults="crash partition pause")
async def test_each_guest_keeps_one_place_on_every_copy(cluster: huton.testing.Cluster) -> None:
    places: dict[str, int] = {}
    for count in (3, 1):  # The second programs start from a snapshot.
        cluster.start(join, count, places)
        await cluster.finished()
    assert len(places) >= 12


if __name__ == "__main__":
    trio.run(main)
