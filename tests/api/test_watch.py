"""Watches on real nodes: in trio, asyncio and threads."""

from __future__ import annotations

import asyncio
import copy
import pickle
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import trio.testing

import huton
from huton._api.codecs import make_coder
from huton._api.open import open_node
from huton._api.watch import ThreadConsumer
from huton._runtime.backend.changes import Batch, Change
from tests.runtime.node.cluster import local_cluster, single_node_config
from tests.support.waiting import DEADLINE_S, until, wait_until

pytestmark = pytest.mark.real_time


def growing_timeouts() -> Iterator[float]:
    """Yield timeouts in seconds that start too short for most replies, and grow until they suit any machine."""
    seconds = 0.0005
    while True:
        yield seconds
        seconds *= 1.01


@pytest.mark.slow
@pytest.mark.anyio
async def test_all_members_deliver_the_same_batches(tmp_path: Path) -> None:
    """A watch that resumes on another member has no gaps and no duplicates."""
    with trio.fail_after(DEADLINE_S):
        async with local_cluster(tmp_path) as cluster:
            await cluster.ready()
            first, second, third = (node.bucket("users") for node in cluster.nodes.values())
            since = await first.set("ada", b"1")
            async with second.watch("a", since=since) as changes:
                revision = await third.set("ada", b"2")
                assert await changes.next() == Batch(revision, (Change("set", b"ada", b"2", revision),))
                last = await third.set_many({"al": b"3", "bob": b"3"})
            gone = await first.delete("ada", "al")
            assert gone == 2
            async with third.watch("a", since=revision, previous=True) as changes:
                seen = []
                async for batch in changes:
                    seen.append(batch)
                    if len(seen) == 2:
                        break
            assert seen[0] == Batch(last, (Change("set", b"al", b"3", last),))
            assert seen[1].changes == (
                Change("deleted", b"ada", previous=b"2"),
                Change("deleted", b"al", previous=b"3"),
            )


@pytest.mark.anyio
async def test_closing_a_watch_ends_iteration_but_closing_its_node_raises(tmp_path: Path) -> None:
    async def follow(changes: huton.Watch) -> None:
        async for batch in changes:
            assert batch.reset

    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            async with open_node(single_node_config(tmp_path)) as node:
                await node.wait_ready()
                users = node.bucket("users")
                with pytest.raises(huton.Closed, match="was not opened"):
                    await users.watch().next()
                with pytest.raises(huton.InvalidRequest):
                    users.watch(since=-1)
                with pytest.raises(huton.InvalidRequest):
                    users.watch("k" * 8194)
                async with users.watch() as changes:
                    nursery.start_soon(follow, changes)
                    await trio.testing.wait_all_tasks_blocked(0.01)
                    changes.close()
                    changes.close()
                changes = users.watch()
                await changes.__aenter__()
                assert (await changes.next()).reset
                assert len(node._backend.replica.watchers) == 1
            with pytest.raises(huton.Closed, match="this node is closed"):
                await changes.next()
            await changes.__aexit__(None, None, None)


@pytest.mark.anyio
async def test_waiting_watch_raises_closed_when_the_node_closes(tmp_path: Path) -> None:
    closed = trio.Event()

    async def follow(changes: huton.Watch) -> None:
        await changes.next()
        with pytest.raises(huton.Closed):
            await changes.next()
        closed.set()

    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            async with open_node(single_node_config(tmp_path)) as node:
                await node.wait_ready()
                changes = node.bucket("users").watch()
                await changes.__aenter__()
                nursery.start_soon(follow, changes)
                await trio.testing.wait_all_tasks_blocked(0.01)
            await closed.wait()


def test_a_watch_in_asyncio(tmp_path: Path) -> None:
    """Values are decoded by the codec, and a timed-out call loses no batch."""

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), huton.aio.open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            settings = node.bucket("settings", codec="json")
            async with settings.watch(previous=True) as changes:
                assert (await changes.next()).reset
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0):
                        await changes.next()
                await settings.set("colour", ["red"])
                await settings.set("colour", None)
                found = []
                async for batch in changes:
                    found += [(change.value, change.previous) for change in batch.changes]
                    if len(found) == 2:
                        changes.close()
                assert found == [(["red"], None), (None, ["red"])]

    asyncio.run(main())


def test_a_watch_in_threads(tmp_path: Path) -> None:
    with huton.sync.open_node(single_node_config(tmp_path), timeout=DEADLINE_S) as node:
        node.wait_ready(timeout=DEADLINE_S)
        users = node.bucket("users")
        found: list[bytes] = []

        def follow(changes: huton.sync.Watch) -> None:
            for batch in changes:
                found.extend(change.key for change in batch.changes)

        with users.watch() as changes, node.bucket("users", codec="json").watch("1") as coded:
            assert changes.next(timeout=DEADLINE_S) == Batch(changes._inner._cursor._revision, reset=True)
            assert coded.next(timeout=DEADLINE_S).reset
            with pytest.raises(TimeoutError, match=r"timed out after 0.01 s; no change arrived"):
                changes.next(timeout=0.01)
            thread = threading.Thread(target=follow, args=(changes,))
            thread.start()
            for number in range(20):
                users.set(f"{number}", b"%d" % number)
            numbers: list[int] = []
            while len(numbers) < 3:
                numbers += [change.value for change in coded.next(timeout=DEADLINE_S).changes]
            assert numbers == [1, 10, 11]
            wait_until(lambda: len(found) == 20)
            changes.close()
            thread.join(DEADLINE_S)
            assert found == [b"%d" % number for number in range(20)]


@pytest.mark.anyio
async def test_batch_is_kept_until_another_thread_confirms_receipt(tmp_path: Path) -> None:
    """The next caller gets the same batch if the previous caller timed out, and the next batch otherwise."""
    with trio.fail_after(DEADLINE_S):
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            users = node.bucket("users")
            async with users.watch() as changes, trio.open_nursery() as nursery:
                assert (await changes.next()).reset
                revisions = [await users.set("ada", b"%d" % number) for number in range(2)]
                given: list[int] = []

                async def ask(consumer: ThreadConsumer) -> None:
                    given.append((await changes._next_for(consumer)).revision)

                consumers = [ThreadConsumer() for _ in range(3)]
                for consumer in consumers:
                    nursery.start_soon(ask, consumer)
                    await trio.testing.wait_all_tasks_blocked(0.01)
                assert given == revisions[:1]
                consumers[0].finish(lambda callback: callback())
                await trio.testing.wait_all_tasks_blocked(0.01)
                assert given == [revisions[0], revisions[0]]
                consumers[1].received = True
                consumers[1].finish(lambda callback: callback())
                await trio.testing.wait_all_tasks_blocked(0.01)
                assert given == [revisions[0], *revisions]


@pytest.mark.slow
def test_threads_that_share_a_watch_get_each_batch_once(tmp_path: Path) -> None:
    """Each thread gets its batches in order, although some threads keep timing out."""
    with huton.sync.open_node(single_node_config(tmp_path), timeout=DEADLINE_S) as node:
        node.wait_ready(timeout=DEADLINE_S)
        jobs = node.bucket("jobs")
        seen: list[list[int]] = [[] for _ in range(4)]

        def iterate(received: list[int]) -> None:
            for batch in changes:
                received.extend(change.mod_revision for change in batch.changes)

        def ask_shortly(received: list[int]) -> None:
            for timeout_s in growing_timeouts():
                try:
                    received.extend(change.mod_revision for change in changes.next(timeout=timeout_s).changes)
                except TimeoutError:
                    continue
                except huton.Closed:
                    return

        with jobs.watch() as changes:
            assert changes.next(timeout=DEADLINE_S).reset
            ways = (iterate, iterate, ask_shortly, ask_shortly)
            threads = [threading.Thread(target=way, args=(received,)) for way, received in zip(ways, seen, strict=True)]
            for thread in threads:
                thread.start()
            written = [jobs.set(f"{number}", b"") for number in range(100)]
            wait_until(lambda: {revision for received in seen for revision in received} == set(written))
        for thread in threads:
            thread.join(DEADLINE_S)
        assert sorted(revision for received in seen for revision in received) == written
        assert [sorted(received) for received in seen] == seen


@pytest.mark.slow
def test_asyncio_tasks_that_share_a_watch_get_each_batch_once(tmp_path: Path) -> None:
    """Each task gets its batches in order, although some tasks keep being cancelled."""
    seen: list[list[int]] = [[] for _ in range(4)]

    async def iterate(changes: huton.aio.Watch, received: list[int]) -> None:
        async for batch in changes:
            received.extend(change.mod_revision for change in batch.changes)

    async def ask_shortly(changes: huton.aio.Watch, received: list[int]) -> None:
        for timeout_s in growing_timeouts():
            try:
                async with asyncio.timeout(timeout_s):
                    batch = await changes.next()
                    received.extend(change.mod_revision for change in batch.changes)
            except TimeoutError:
                continue
            except huton.Closed:
                return

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), huton.aio.open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            jobs = node.bucket("jobs")
            async with asyncio.TaskGroup() as tasks, jobs.watch() as changes:
                assert (await changes.next()).reset
                for way, received in zip((iterate, iterate, ask_shortly, ask_shortly), seen, strict=True):
                    tasks.create_task(way(changes, received))
                written = [await jobs.set(f"{number}", b"") for number in range(100)]
                await until(lambda: {revision for received in seen for revision in received} == set(written))
            assert sorted(revision for received in seen for revision in received) == written
            assert [sorted(received) for received in seen] == seen

    asyncio.run(main())


@pytest.mark.anyio
async def test_iterating_an_unopened_watch_raises(tmp_path: Path) -> None:
    async with open_node(single_node_config(tmp_path)) as node:
        with pytest.raises(huton.Closed, match="was not opened"):
            async for _ in node.bucket("users").watch():
                pass


def test_iterating_an_unopened_watch_raises_in_asyncio(tmp_path: Path) -> None:
    async def main() -> None:
        async with huton.aio.open_node(single_node_config(tmp_path)) as node:
            with pytest.raises(huton.Closed, match="was not opened"):
                async for _ in node.bucket("users").watch():
                    pass

    asyncio.run(main())


def test_iterating_an_unopened_watch_raises_in_a_thread(tmp_path: Path) -> None:
    with huton.sync.open_node(single_node_config(tmp_path), timeout=DEADLINE_S) as node:
        node.wait_ready(timeout=DEADLINE_S)
        users = node.bucket("users", codec="json")
        with pytest.raises(huton.Closed, match="was not opened"):
            for _ in users.watch():
                pass
        with users.watch() as changes:
            assert next(changes).reset
        assert list(changes) == []


def test_undecodable_value_does_not_affect_other_changes(tmp_path: Path) -> None:
    """Only that value raises. ``Batch.update`` applies the other changes, and removes the key's old value."""
    with huton.sync.open_node(single_node_config(tmp_path), timeout=DEADLINE_S) as node:
        node.wait_ready(timeout=DEADLINE_S)
        plain, ages = node.bucket("ages"), node.bucket("ages", codec="json")
        ages.set_many({"ada": 36, "alan": 41, "bob": 1})
        known: dict[bytes, int] = {}
        with ages.watch(previous=True) as changes:
            changes.next(timeout=DEADLINE_S).update(known)
            plain.set_many({"ada": b"37", "alan": b"forty", "bob": b"one"})
            batch = changes.next(timeout=DEADLINE_S)
            ages.set("alan", 42)
            later = changes.next(timeout=DEADLINE_S)

        ada, alan, _ = batch.changes
        assert (ada.value, alan.kind, alan.key, alan.previous) == (37, "set", b"alan", 41)
        with pytest.raises(huton.InvalidRequest, match="cannot decode the value of b'alan'"):
            print(alan.value)
        with pytest.raises(huton.InvalidRequest, match=r"of b'alan': .*; 1 more"):
            batch.update(known)
        assert known == {b"ada": 37}
        later.update(known)
        assert known == {b"ada": 37, b"alan": 42}
        with pytest.raises(huton.InvalidRequest, match="b'alan'"):
            print(later.changes[0].previous)


def test_undecodable_change_behaves_like_a_value() -> None:
    """It can be logged, compared, hashed and pickled."""
    found = Batch(1, (Change("set", b"alan", b"forty", 1),))
    (change,) = make_coder("json").decode_batch(found).changes

    assert "forty" in repr(change)
    assert pickle.loads(pickle.dumps(change)) == change == copy.copy(change) != found.changes[0]
    assert len({change, copy.copy(change)}) == 1


@pytest.mark.slow
@pytest.mark.anyio
async def test_iterating_over_a_backlog_yields_to_other_tasks(tmp_path: Path) -> None:
    """Otherwise a loop over thousands of ready batches would starve other tasks."""
    turns = 0

    async def take_turns() -> None:
        nonlocal turns
        while True:
            turns += 1
            await trio.lowlevel.checkpoint()

    with trio.fail_after(DEADLINE_S):
        async with open_node(single_node_config(tmp_path)) as node, trio.open_nursery() as nursery:
            bucket = node.bucket("users")
            async with bucket.watch() as changes:
                await changes.next()
                for _ in range(300):
                    await bucket.set("ada", b"1")
                nursery.start_soon(take_turns)
                taken = 0
                async for _ in changes:
                    taken += 1
                    if taken == 270:
                        break
            assert turns >= 3
            nursery.cancel_scope.cancel()
