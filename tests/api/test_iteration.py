"""Lazy iteration over buckets, views and transactions, on a local node and through ``connect``."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

import huton
import huton.sync
from huton._api import iteration
from huton.core.kv import queries
from tests.runtime.node.cluster import single_node_config

pytestmark = pytest.mark.real_time

short_keys = st.lists(st.sampled_from(b"\0a\xff"), max_size=3).map(bytes)


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(single_node_config(tmp_path_factory.mktemp("node"))) as node:
        node.wait_ready()
        yield node


@pytest.fixture(scope="module", params=["embedded", "remote"])
def node(embedded: huton.sync.Node, request: pytest.FixtureRequest) -> Iterator[huton.sync.Node]:
    with huton.sync.connect(embedded.address) as client:
        yield embedded if request.param == "embedded" else client


@pytest.fixture
def bucket(node: huton.sync.Node) -> huton.sync.Bucket:
    node.bucket("b").clear()
    return node.bucket("b")


@pytest.fixture
def pages(monkeypatch: pytest.MonkeyPatch) -> list[queries.Page]:
    """Record the pages that the node reads."""
    recorded, evaluate = [], queries.PageQuery.evaluate

    def record(query: queries.PageQuery, context: queries.ReadContext) -> queries.Page:
        recorded.append(evaluate(query, context))
        return recorded[-1]

    monkeypatch.setattr(queries.PageQuery, "evaluate", record)
    return recorded


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(st.sets(short_keys.filter(bool)), short_keys, st.none() | short_keys, st.none() | short_keys, st.booleans())
def test_iteration_yields_what_scan_returns(
    node: huton.sync.Node, keys: set[bytes], prefix: bytes, start: bytes | None, stop: bytes | None, reverse: bool
) -> None:
    """This holds for buckets, views and transactions, wherever the pages end."""
    bucket = node.bucket("model")
    bucket.clear()
    bucket.set_many({key: key + b"!" for key in keys})
    bounds: dict[str, Any] = {"start": start, "stop": stop, "reverse": reverse}
    expected = [(entry.key, entry.value) for entry in bucket.scan(prefix[:1], **bounds)]

    with pytest.MonkeyPatch.context() as patch, node.view() as view, node.transaction() as transaction:
        patch.setattr(queries, "PAGE_KEYS", 2)
        patch.setattr(iteration, "SCAN_LIMITS", (2,))
        with huton.outside_transaction():
            for source in (bucket, view.bucket("model"), transaction.bucket("model")):
                assert list(source.items(prefix[:1], **bounds)) == expected
                assert (
                    list(zip(source.keys(prefix[:1], **bounds), source.values(prefix[:1], **bounds), strict=True))
                    == expected
                )


def test_pages_are_read_on_demand(bucket: huton.sync.Bucket, pages: list[queries.Page]) -> None:
    """The keys have the maximum length, so the bound after a page is one byte longer than any key."""
    bucket.set_many({b"%400d" % number: b"value" for number in range(2500)})

    keys = bucket.keys()
    assert pages == []
    assert next(keys) == b"%400d" % 0
    assert len(pages) == 1
    assert sum(1 for _ in keys) == 2499
    assert [len(items) for items, _ in pages] == [16, 128, 1000, 1000, 356]
    assert {value for items, _ in pages for _, value in items} == {b""}


@pytest.mark.slow
def test_large_values_make_short_pages(bucket: huton.sync.Bucket, pages: list[queries.Page]) -> None:
    """The values together exceed what one reply to a remote client may hold."""
    value = bytes(1 << 20)
    for number in range(18):
        bucket.set(b"%02d" % number, value)

    assert [each == value for each in bucket.values()] == [True] * 18
    assert {len(items) for items, _ in pages} == {1}
    assert len(list(bucket.keys())) == 18


def test_a_node_without_page_queries_is_read_with_scans(
    bucket: huton.sync.Bucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An older node refuses the query, and refuses a scan whose result is too large."""

    def refuse(*_: object) -> None:
        raise huton.InvalidRequest("invalid query, or one that this version of huton does not support")

    monkeypatch.setattr(queries.PageQuery, "evaluate", refuse)
    monkeypatch.setattr(queries, "QUERY_BYTES_MAX", 2000)
    stored = {b"%03d" % number: bytes(1500 if 110 < number < 115 else 1) for number in range(250)}
    bucket.set_many(stored)

    assert list(bucket.items()) == list(stored.items())


def test_a_node_that_refuses_short_pages_is_asked_for_whole_ones(
    bucket: huton.sync.Bucket, pages: list[queries.Page], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node of version 0.8 does not know the limit. It is asked in vain only once."""
    evaluate, limits = queries.PageQuery.evaluate, []

    def refuse_limit(query: queries.PageQuery, context: queries.ReadContext) -> queries.Page:
        limits.append(query.limit)
        if query.limit is not None:
            raise huton.InvalidRequest("invalid query, or one that this version of huton does not support")
        return evaluate(query, context)

    keys = [b"%04d" % number for number in range(1200)]
    bucket.set_many(dict.fromkeys(keys, b""))
    monkeypatch.setattr(queries.PageQuery, "evaluate", refuse_limit)

    assert list(bucket) == keys
    assert [len(items) for items, _ in pages] == [1000, 200]
    assert limits[-2:] == [None, None]


def test_a_bucket_may_change_during_iteration(bucket: huton.sync.Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each key that exists throughout appears exactly once."""
    monkeypatch.setattr(queries, "PAGE_KEYS", 2)
    bucket.set_many(dict.fromkeys("abcde", b""))
    seen = []
    for key in bucket:
        seen.append(key)
        bucket.delete(key, "d")
        bucket.set("0", b"behind the iterator")

    assert seen == [b"a", b"b", b"c", b"e"]


def test_a_view_keeps_its_snapshot_and_a_transaction_sees_its_writes(node: huton.sync.Node) -> None:
    """Both take the codec arguments of ``Node.bucket``."""
    arguments: dict[str, Any] = {"type": int, "key_type": str}
    node.bucket("numbers", **arguments).set_many({"a": 1, "b": 2})
    with node.view() as view:
        with node.transaction() as transaction:
            numbers = transaction.bucket("numbers", **arguments)
            numbers.delete("a")
            numbers.set_many({"c": 3})
            assert dict(numbers.items()) == {"b": 2, "c": 3}
        assert dict(view.bucket("numbers", **arguments).items()) == {"a": 1, "b": 2}
    node.bucket("numbers").clear()


def test_only_a_transaction_scan_decodes_at_once(node: huton.sync.Node, bucket: huton.sync.Bucket) -> None:
    """A view defers the error until the value is accessed, as a bucket does."""
    bucket.set("k", b"{")
    with node.view() as view, node.transaction() as transaction:
        assert [entry.key for entry in view.bucket("b", codec="json").scan()] == [b"k"]
        with pytest.raises(huton.InvalidRequest, match="cannot decode"):
            transaction.bucket("b", codec="json").scan()


def test_an_iterator_continues_after_an_undecodable_value(node: huton.sync.Node, bucket: huton.sync.Bucket) -> None:
    """The error names the key. Keys alone are never decoded with the codec."""
    bucket.set_many({"a": b"1", "b": b"{", "c": b"3"})
    coded = node.bucket("b", codec="json")
    values = coded.values()

    assert next(values) == 1
    with pytest.raises(huton.InvalidRequest, match="value of b'b'"):
        next(values)
    assert list(values) == [3]
    assert list(coded) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("runtime", ["trio", "asyncio"])
def test_async_iteration(runtime: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``async for`` works on the bucket itself, and on its keys, values and items."""
    monkeypatch.setattr(queries, "PAGE_KEYS", 2)

    async def main(api: Any) -> None:
        async with api.open_node(single_node_config(tmp_path)) as node:
            raw, coded = node.bucket("b"), node.bucket("b", type=int, key_type=str)
            await coded.set_many({"a": 1, "b": 2, "c": 3})
            assert [key async for key in raw] == [b"a", b"b", b"c"]
            assert [item async for item in raw.items(start="c")] == [(b"c", b"3")]
            assert [key async for key in coded] == ["a", "b", "c"]
            assert [value async for value in coded.values(reverse=True)] == [3, 2, 1]
            assert [item async for item in coded.items(stop="b")] == [("a", 1)]
            with pytest.raises(huton.InvalidRequest, match="bytes or str, got int"):
                raw.keys(1)

    if runtime == "trio":
        trio.run(main, huton)
    else:
        asyncio.run(main(huton.aio))


@pytest.mark.anyio
async def test_cancelled_and_concurrent_calls_neither_lose_nor_repeat_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two tasks share one iterator, whose first call was cancelled."""
    monkeypatch.setattr(queries, "PAGE_KEYS", 2)
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.bucket("b").set_many(dict.fromkeys("abcde", b""))
        keys, seen = node.bucket("b").keys(), []
        with trio.move_on_after(0):
            await anext(keys)

        async def consume() -> None:
            seen.extend([key async for key in keys])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(consume)
            nursery.start_soon(consume)

    assert sorted(seen) == [b"a", b"b", b"c", b"d", b"e"]
