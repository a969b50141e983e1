"""Buckets whose keys are integers or tuples."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Iterator
from enum import IntEnum
from typing import Any, NamedTuple
from uuid import UUID

import fdb.tuple
import pytest
import trio
from hypothesis import example, given, settings
from hypothesis import strategies as st

import huton
from huton._api.codecs import make_coder
from huton._util.tuples import pack, unpack
from tests.runtime.node.cluster import single_node_config

pytestmark = pytest.mark.real_time

NEAR_A_LENGTH = st.builds(
    lambda sign, size, offset: sign * (256**size + offset),
    st.sampled_from([-1, 1]),
    st.integers(0, 10) | st.just(254),
    st.integers(-2, 1),
)
PARTS = {
    str: st.text("\0a\xff\U0001f600", max_size=3),
    bytes: st.lists(st.sampled_from(b"\0\1a\xff"), max_size=3).map(bytes),
    int: st.integers() | NEAR_A_LENGTH,
    bool: st.booleans(),
    UUID: st.uuids(),
}
SAME_TYPED = st.lists(st.sampled_from(list(PARTS.values())), max_size=3).flatmap(
    lambda parts: st.tuples(st.tuples(*parts), st.tuples(*parts))
)


@settings(max_examples=300, derandomize=True, deadline=None)
@given(SAME_TYPED)
@example(((2**64 - 1,), (-(2**64) + 1,)))
def test_tuples_are_stored_as_by_foundationdb_and_sort_by_value(pair: tuple[Any, Any]) -> None:
    first, second = pair

    assert (pack(first), pack(second)) == (fdb.tuple.pack(first), fdb.tuple.pack(second))
    assert repr(unpack(pack(first))) == repr(first)
    assert (pack(first) < pack(second)) == (first < second)


@settings(max_examples=300, derandomize=True, deadline=None)
@given(st.lists(st.sampled_from(b"\0\1\2\x05\x0b\x13\x14\x15\x1d\x21\x26\x30a\xfe\xff"), max_size=5).map(bytes))
def test_any_bytes_are_one_tuple_or_none(data: bytes) -> None:
    parts = unpack(data)

    assert parts is None or fdb.tuple.pack(parts) == data


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(single_node_config(tmp_path_factory.mktemp("node"))) as node:
        node.wait_ready()
        yield node


@pytest.fixture
def orders(node: huton.sync.Node) -> Any:
    orders = node.bucket("orders", type=int, key_type=tuple[str, int])
    orders.clear()
    orders.set_many({("a", 10): 1, ("a", -9): 2, ("a\0b", 1): 3, ("ab", 1): 4})
    return orders


@pytest.mark.parametrize("key_type", [float, bool, tuple, tuple[()], tuple[int, ...], tuple[float], list[int], "int"])
def test_other_key_types_are_refused(key_type: object) -> None:
    with pytest.raises(huton.InvalidRequest, match=r"key_type is .*such as tuple\[str, int\]"):
        make_coder(None, None, key_type)


@pytest.mark.parametrize(
    "key", ["a", b"\x02a\x00\x15\x01", (), ("a",), ["a", 1], ("a", True), ("a", 1.0), (1, "a"), ("a", 1, 2), None]
)
def test_a_key_of_another_type_is_refused(orders: Any, key: Any) -> None:
    calls = [orders.get, orders.get_local, orders.delete, orders.as_set, orders.__contains__]
    calls += [lambda key: orders.set(key, 1), lambda key: orders.get_many([key])]
    calls += [] if isinstance(key, list) else [lambda key: orders.set_many({key: 1})]

    for call in calls:
        with pytest.raises(huton.InvalidRequest, match=r"expected a key of the type tuple\[str, int\], got"):
            call(key)


@pytest.mark.parametrize("key", [("\ud800", 1), ("a", 256**255), ("a" * 8192, 1)], ids=["surrogate", "int", "length"])
def test_a_key_that_cannot_be_stored_is_refused(orders: Any, key: Any) -> None:
    with pytest.raises(huton.InvalidRequest, match="key"):
        orders.set(key, 1)


def test_subclasses_of_the_parts_are_the_same_key(orders: Any) -> None:
    class Order(NamedTuple):
        customer: str
        number: int

    assert orders[Order("a", IntEnum("Number", {"TEN": 10}).TEN)] == 1


@pytest.mark.parametrize("keys", [[-300, -1, 0, 9, 10, 2**70], [UUID(int=1), UUID(int=256)]], ids=["int", "UUID"])
def test_single_values_are_keys_without_prefixes(node: huton.sync.Node, keys: list[Any]) -> None:
    bucket = node.bucket(type(keys[0]).__name__, key_type=type(keys[0]))
    bucket.set_many(dict.fromkeys(reversed(keys), b""))

    assert list(bucket) == keys
    assert [entry.key for entry in bucket.scan(start=keys[1])] == keys[1:]
    assert list(node.bucket(bucket.name)) == [fdb.tuple.pack((key,)) for key in keys]
    with pytest.raises(huton.InvalidRequest, match="no prefixes"):
        bucket.clear(keys[0])


def test_a_watch_and_a_mirror_match_whole_parts(orders: Any) -> None:
    known: dict[Any, int] = {}
    with orders.watch(("a",)) as watch, orders.mirror(("a",)) as mirror:
        watch.next().update(known)
        orders.set(("a\0b", 2), 5)
        revision = orders.set_many({("a", 0): 6, ("a\0", 0): 7})
        while (batch := watch.next()).revision < revision:
            batch.update(known)
        batch.update(known)
        mirror.wait()
        assert known == mirror.copy() == {("a", -9): 2, ("a", 0): 6, ("a", 10): 1}
        assert mirror["a", 0] == 6

        orders.clear()
        assert next(change for batch in watch for change in batch.changes) == huton.Change("cleared", ())


def test_a_stored_key_of_another_type_hides_no_other(node: huton.sync.Node, orders: Any) -> None:
    node.bucket("orders").set(b"\x01old", b"0")
    foreign = pytest.raises(huton.InvalidRequest, match=r"b'\\x01old' does not have the type tuple\[str, int\]")
    keys, page, known = orders.keys(), orders.scan(), {}

    with foreign:
        next(keys)
    with foreign:
        _ = page[0].key
    with orders.watch() as watch, foreign:
        watch.next().update(known)

    assert list(keys) == [entry.key for entry in page[1:]] == list(known)
    assert len(known) == 4


def test_an_error_names_the_key_as_the_program_wrote_it(node: huton.sync.Node, orders: Any) -> None:
    node.bucket("orders", key_type=tuple[str, int]).set(("a", 1), b"no JSON")

    with pytest.raises(huton.InvalidRequest, match=r"the value of \('a', 1\)"):
        orders.get(("a", 1))


def test_the_fields_of_a_dict_are_text(node: huton.sync.Node, orders: Any) -> None:
    orders.as_dict(("c", 1))["tea"] = 2

    with node.view() as view:
        assert view.bucket("orders", type=int, key_type=tuple[str, int]).as_dict(("c", 1)).copy() == {"tea": 2}


def test_memoize_is_refused(orders: Any) -> None:
    with pytest.raises(huton.InvalidRequest, match="without key_type"):
        orders.memoize(ttl=1)


def test_handles_and_pages_can_be_pickled(orders: Any) -> None:
    orders.as_dict(("c", 1))["tea"] = 2
    page = orders.scan(limit=1)

    bucket, fields, copied = pickle.loads(pickle.dumps((orders, orders.as_dict(("c", 1)), page)))

    assert (bucket["a", 10], fields.copy()) == (1, {"tea": 2})
    assert (copied, copied.cursor) == (page, page.cursor)


async def use_every_method(node: Any) -> None:
    bucket = node.bucket("awaited", type=int, key_type=tuple[str, int])

    async def use(bucket: Any) -> None:
        await bucket.set_many({("a", 1): 1, ("a", 2): 2, ("a\0", 1): 3})
        await bucket.compare_and_set(("a", 3), 3, expected_revision=0)
        assert await bucket.increment(("a", 1)) == 2
        assert await bucket.expire(("a", 1), 600)
        assert await bucket.persist(("a", 1))
        assert await bucket.delete(("a", 2)) == 1
        assert [item async for item in bucket.items(("a",))] == [(("a", 1), 2), (("a", 3), 3)]
        page = await bucket.scan(("a",), limit=1)
        assert [entry.key for entry in await bucket.scan(("a",), after=page.cursor)] == [("a", 3)]
        assert await bucket.count(("a",)) == 2
        assert await bucket.clear(("a",)) == 2
        assert await bucket.get(("a\0", 1)) == 3

    await use(bucket)
    await node.transact(lambda transaction: use(bucket.within(transaction)))
    assert [key async for key in bucket] == [("a\0", 1)]


@pytest.mark.parametrize("runtime", ["trio", "asyncio"])
def test_awaited_calls_take_the_same_keys(node: huton.sync.Node, runtime: str) -> None:
    async def main() -> None:
        async with (huton if runtime == "trio" else huton.aio).connect(node.address) as client:
            await use_every_method(client)

    trio.run(main) if runtime == "trio" else asyncio.run(main())
