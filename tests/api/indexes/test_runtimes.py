"""Indexes work on each runtime and in each mode, in views and transactions, as direct reads, and in the test kit."""

import asyncio
import os
import pickle
import signal
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import pydantic
import pytest
import trio

import huton
import huton.aio
import huton.sync
import huton.testing
from huton._runtime.node.driver import ReplicaDriver
from huton._runtime.shared.directory import OWNER_FILE
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


@dataclass
class Booking:
    """A record with two indexes."""

    room: str
    start: datetime = NOON
    code: str | None = None


class User(pydantic.BaseModel):
    """The default codec stores it with a patch, and only the plain codec reads its alias."""

    email: str = pydantic.Field(alias="Email")
    plan: str = "free"


BY_ROOM, BY_CODE = huton.Index(Booking, "room", "start"), huton.Index(Booking, "code", unique=True)
BY_PLAN = huton.Index(User, "plan", "email")


def bookings_of(node):
    return node.bucket("bookings", type=Booking, key_type=str)


def some_bookings(count):
    return {f"{each:04}": Booking("AB"[each % 2], NOON + timedelta(hours=each), f"c{each}") for each in range(count)}


def keys(page):
    return [entry.key for entry in page]


@pytest.fixture(params=["embedded", "shared", "connect"])
def node(request, tmp_path):
    with ExitStack() as stack:
        address = str(free_addresses(1)[0])
        options = {"bind": address, "expect": 1} if request.param == "connect" else {}
        node = stack.enter_context(huton.sync.open(tmp_path, shared=request.param == "shared", **options))
        yield stack.enter_context(huton.sync.connect(address)) if options else node


@pytest.mark.slow
@pytest.mark.real_time
def test_threads(node):
    bookings = bookings_of(node)
    bookings.set_many(some_bookings(600))
    with pytest.raises(huton.IndexUnavailable, match="call create_index"):
        bookings.find(BY_ROOM)
    bookings.create_index(BY_ROOM)
    bookings.create_index(BY_CODE)

    assert [(each.fields, each.unique, each.state, each.progress) for each in bookings.indexes()] == [
        (("room", "start"), False, "ready", 1),
        (("code",), True, "ready", 1),
    ]
    assert keys(bookings.find(BY_CODE, prefix="c59", stop="c591")) == ["0059", "0590"]
    assert len(bookings.find(BY_ROOM, "A")) == 300
    assert bookings.find(BY_ROOM, "x" * 20_000) == []
    page = pickle.loads(pickle.dumps(bookings.find(BY_ROOM, "B", limit=2, reverse=True)))
    assert keys(page + bookings.find(BY_ROOM, "B", limit=1, reverse=True, after=page.cursor)) == [
        "0599",
        "0597",
        "0595",
    ]
    with pytest.raises(huton.UniqueViolation, match=r"'new'.*'code'"):
        bookings["new"] = Booking("A", code="c1")
    with pytest.raises(huton.CommandFailed, match=r"'new'.*'start'"):
        bookings["new"] = Booking("A", NOON.replace(tzinfo=None))

    with node.view() as view:
        del bookings["0000"]
        assert keys(bookings_of(view).find(BY_CODE, "c0")) == ["0000"]

    def swap(transaction):
        own = bookings_of(transaction)
        own["0001"], own["0002"] = own["0002"], own["0001"]
        return keys(own.find(BY_CODE, "c1")) + keys(bookings.within(transaction).find(BY_CODE, "c2"))

    assert node.transact(swap) == ["0002", "0001"]
    assert bookings.drop_index(BY_CODE)
    assert not bookings.drop_index(BY_CODE)
    bookings["new"] = Booking("A", code="c1")

    with pytest.raises(huton.UniqueViolation) as raised:
        bookings.create_index(BY_CODE)
    assert (bookings.indexes()[1].state, bookings.indexes()[1].error) == ("failed", str(raised.value))
    del bookings["new"]
    bookings.create_index(BY_CODE)
    assert keys(bookings.find(BY_CODE, "c1")) == ["0002"]


async def use_async(node):
    """Check both codecs for models, and a phantom that makes ``transact`` retry."""
    for codec in ("json", "plain-json"):
        users = node.bucket(codec, codec=codec, type=User, key_type=str)
        await users.create_index(BY_PLAN)
        await users.set("b", User(Email="b"))
        seen = []

        async def add(transaction, users=users, seen=seen):
            seen.append(keys(await users.within(transaction).find(BY_PLAN, "free")))
            with huton.outside_transaction():
                await users.set("pro", User(Email="pro", plan="pro"))  # This is outside the range.
                if len(seen) == 1:
                    await users.set("a", User(Email="a"))
            await users.within(transaction).set("c", User(Email="c"))

        await node.transact(add)

        assert seen == [["b"], ["a", "b"]]
        assert [entry.value for entry in await users.find(BY_PLAN, "free", start="c")] == [User(Email="c")]
        assert await users.drop_index(BY_PLAN)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("mode", ["embedded", "shared", "connect"])
@pytest.mark.parametrize("api", [huton, huton.aio], ids=["trio", "asyncio"])
def test_async(tmp_path, api, mode):
    async def main():
        address = str(free_addresses(1)[0])
        options = {"bind": address, "expect": 1} if mode == "connect" else {}
        async with api.open(tmp_path, shared=mode == "shared", **options) as node:
            if mode != "connect":
                await use_async(node)
                return
            async with api.connect(address) as client:
                await use_async(client)

    trio.run(main) if api is huton else asyncio.run(main())


@pytest.mark.real_time
def test_transactions_refuse_bypasses_and_changes_to_indexes(tmp_path):
    with huton.sync.open(tmp_path, shared=False) as node:
        bookings = bookings_of(node)
        bookings.create_index(BY_ROOM)
        with node.transaction() as transaction:
            for bucket, message in ((bookings, "bypass"), (bookings.within(transaction), "does not support")):
                for call in (bucket.create_index, bucket.drop_index, lambda _, bucket=bucket: bucket.indexes()):
                    with pytest.raises(huton.InvalidRequest, match=message):
                        call(BY_ROOM)
            with pytest.raises(huton.InvalidRequest, match="bypass"):
                bookings.find(BY_ROOM)


@pytest.mark.real_time
def test_a_transaction_conflicts_with_a_ttl_that_it_has_read_and_with_a_dropped_index(tmp_path):
    with huton.sync.open(tmp_path, shared=False) as node:
        bookings = bookings_of(node)
        bookings.create_index(BY_ROOM)
        bookings.set("a", Booking("A"), ttl=DEADLINE_S)

        def run(read, interfere):
            with node.transaction() as transaction:
                read(bookings_of(transaction).find(BY_ROOM, "A")[0])
                bookings_of(transaction)["b"] = Booking("B")
                with huton.outside_transaction():
                    interfere()

        run(lambda entry: entry.value, lambda: bookings.expire("a", 2 * DEADLINE_S))
        with pytest.raises(huton.Conflict):
            run(lambda entry: entry.ttl, lambda: bookings.expire("a", 3 * DEADLINE_S))
        with pytest.raises(huton.Conflict):
            run(lambda entry: entry.value, lambda: bookings.drop_index(BY_ROOM))


@pytest.mark.slow
@pytest.mark.real_time
def test_a_lookup_on_a_shared_node_is_direct_and_a_reader_can_call_create_index(tmp_path):
    with huton.sync.open(tmp_path) as node:
        bookings = bookings_of(node)
        bookings.create_index(BY_ROOM)
        bookings.set_many(some_bookings(20))
        with huton.sync.open(tmp_path, read_only=True) as reader:
            bookings_of(reader).create_index(BY_ROOM)
            assert len(bookings_of(reader).find(BY_ROOM, "A")) == 10
        bookings.find(BY_ROOM, "A")  # The program catches up with the node's changes.
        os.kill(owner := int((tmp_path / OWNER_FILE).read_text()), signal.SIGSTOP)
        try:
            assert keys(bookings.find(BY_ROOM, "B", limit=2, timeout=DEADLINE_S)) == ["0001", "0003"]
        finally:
            os.kill(owner, signal.SIGCONT)


@pytest.mark.real_time
def test_a_small_lookup_on_an_embedded_node_needs_no_read_index(tmp_path):
    async def main():
        async with huton.open(tmp_path, shared=False) as node:
            bookings = bookings_of(node)
            await bookings.create_index(BY_ROOM)
            await bookings.set_many(some_bookings(300))
            with patch.object(
                ReplicaDriver, "confirm_read", autospec=True, wraps=ReplicaDriver.confirm_read
            ) as confirm:
                assert len(await bookings.find(BY_ROOM, "A", limit=10)) == 10
                assert not confirm.called
                assert len(await bookings.find(BY_ROOM, "A")) == 150
                assert confirm.called

    trio.run(main)


@pytest.mark.slow
@huton.testing.simulate(seeds=1, faults="")
async def test_a_build_shows_progress_and_outlives_its_cancelled_call(cluster):
    bookings = bookings_of(cluster)
    await bookings.set_many(some_bookings(2000))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(bookings.create_index, BY_ROOM)
        while not (seen := await bookings.indexes()):
            pass
        nursery.cancel_scope.cancel()
    with pytest.raises(huton.IndexUnavailable, match="being built"):
        await bookings.find(BY_ROOM)
    while seen[-1].state == "building":
        seen += await bookings.indexes()

    progress = [each.progress for each in seen]
    assert progress == sorted(progress)
    assert 0 < progress[0] < progress[-2] < progress[-1] == 1
    assert len(await bookings.find(BY_ROOM, "A")) == 1000


@pytest.mark.slow
@huton.testing.simulate(seeds=1, faults="")
async def test_create_index_fails_if_the_index_is_dropped_meanwhile(cluster):
    bookings = bookings_of(cluster)
    await bookings.set_many(some_bookings(2000))

    async def drop():
        while not await bookings.drop_index(BY_ROOM):
            pass

    async with trio.open_nursery() as nursery:
        nursery.start_soon(drop)
        with pytest.raises(huton.IndexUnavailable, match="dropped"):
            await bookings.create_index(BY_ROOM)


@pytest.mark.long
def test_a_report_shows_the_index_and_the_result_of_a_lookup():
    def program(node):
        bookings = bookings_of(node)
        bookings.create_index(BY_CODE)
        bookings["a"] = Booking("A", code="c")
        assert not bookings.find(BY_CODE, "c")

    @huton.testing.simulate(seeds=1, faults="")
    def failing(cluster):
        cluster.start(program, on="n1").wait()

    with pytest.raises(AssertionError) as raised:
        failing()

    report = "\n".join(raised.value.__notes__)
    assert "bucket('bookings').find(Index(Booking, 'code', unique=True), 'c')" in report
    assert "[Entry(key='a', value=Booking(room='A'" in report
