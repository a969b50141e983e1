"""The dict operators of ``huton.sync`` buckets, text keys, and wrong arguments."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

import huton
import huton.aio
import huton.sync
from tests.runtime.node.cluster import single_node_config

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(single_node_config(tmp_path_factory.mktemp("node"))) as node:
        node.wait_ready()
        yield node


@pytest.mark.parametrize(("codec", "value"), [(None, b""), ("json", None), ("text", "")])
def test_operators_work_as_on_a_dict(node: huton.sync.Node, codec: Any, value: Any) -> None:
    """An empty or null value is a value."""
    bucket = node.bucket(f"operators-{codec}", codec=codec)
    bucket["a"] = bucket[b"b"] = value

    assert (bucket["a"], "a" in bucket, "c" in bucket, len(bucket)) == (value, True, False, 2)
    assert (list(bucket), list(reversed(bucket))) == ([b"a", b"b"], [b"b", b"a"])
    assert dict(bucket) == {b"a": value, b"b": value}
    del bucket["a"]
    with pytest.raises(KeyError) as missing:
        bucket["a"]
    with pytest.raises(KeyError) as not_deleted:
        del bucket["a"]
    assert missing.value.args == not_deleted.value.args == ("a",)


@pytest.mark.parametrize(("codec", "value"), [(None, b""), ("json", None)])
def test_operators_work_in_transactions_and_views(node: huton.sync.Node, codec: Any, value: Any) -> None:
    """``in`` looks up one key. A search through the iterator would miss a str key, and read the whole bucket."""
    name = f"nested-{codec}"
    with node.transaction() as transaction:
        bucket = transaction.bucket(name, codec=codec)
        assert bucket
        bucket["a"] = bucket["b"] = bucket["c"] = value
        del bucket["c"]
        with pytest.raises(KeyError) as not_deleted:
            del bucket["c"]
        assert (bucket["a"], "a" in bucket, "c" in bucket) == (value, True, False)
        with huton.outside_transaction():
            node.bucket(name, codec=codec)["unrelated"] = value

    with node.view() as view:
        viewed = view.bucket(name, codec=codec)
        assert (viewed["a"], "a" in viewed, "c" in viewed, len(viewed)) == (value, True, False, 3)
        assert list(reversed(viewed)) == [b"unrelated", b"b", b"a"]
        with pytest.raises(KeyError) as missing:
            viewed["c"]
    assert missing.value.args == not_deleted.value.args == ("c",)


@pytest.mark.parametrize("codec", [None, "json"])
def test_a_bucket_is_not_a_mapping(tmp_path: Path, codec: Any) -> None:
    """Truth, equality and hashing go by identity, and need no open node."""
    with huton.sync.open_node(single_node_config(tmp_path)) as node:
        bucket, twin = node.bucket("empty", codec=codec), node.bucket("empty", codec=codec)
        assert bucket.clear() == len(bucket) == 0

    assert bucket
    assert bucket != twin
    assert len({bucket, twin}) == 2
    assert not isinstance(bucket, Mapping)


def test_in_does_not_decode_the_value(node: huton.sync.Node) -> None:
    """The key exists even if its value is unreadable."""
    node.bucket("broken")["k"] = b"{"

    assert "k" in node.bucket("broken", codec="json")


def test_text_keys_appear_everywhere_and_can_be_passed_back(node: huton.sync.Node) -> None:
    """This includes a key that is not UTF-8, and an entry whose value cannot be decoded."""
    node.bucket("text").set_many({"zoë": b"1", b"\xff": b"{"})
    bucket = node.bucket("text", codec="json", key_type=str)
    expected = ["zoë", "\udcff"]

    assert list(bucket) == [entry.key for entry in bucket.scan()] == expected
    assert [entry and entry.key for entry in bucket.get_many(["zoë"])] == ["zoë"]
    with bucket.watch() as changes:
        assert [change.key for change in changes.next().changes] == expected
    bucket.set_many({"\udcff": 2})
    assert [entry and entry.value for entry in bucket.get_many(expected)] == [1, 2]
    assert list(bucket.values(start="\udcff")) == [2]
    assert bucket.delete(*expected) == 2


WRONG_CALLS: list[Callable[[Any], Any]] = [
    lambda node: node.bucket("b").set("k", "text"),
    lambda node: node.bucket("b").set("k", b"v", ttl=-1),
    lambda node: node.bucket("b").get(1),
    lambda node: node.bucket("b").get_local(""),
    lambda node: node.bucket("b").keys(1),
    lambda node: node.bucket("b").mirror(max_bytes=0),
    lambda node: node.bucket("b", codec="json").set("k", {1}),
    lambda node: node.bucket("b", type=int).set_many({"k": "one"}),
    lambda node: node.bucket("b", codec="yaml"),
    lambda node: node.lock("l", ttl="long"),
]


@pytest.mark.parametrize("wrong", [*WRONG_CALLS, lambda node: node.bucket("b")[1]])
def test_a_wrong_argument_is_refused(node: huton.sync.Node, wrong: Callable[[Any], Any]) -> None:
    with pytest.raises(huton.InvalidRequest):
        wrong(node)


def test_a_wrong_argument_is_refused_on_asyncio(node: huton.sync.Node) -> None:
    async def main() -> None:
        for wrong in WRONG_CALLS:
            with pytest.raises(huton.InvalidRequest):
                await wrong(huton.aio.Node.from_sync(node))

    asyncio.run(main())


def test_tracebacks_keep_the_frames_of_the_application(node: huton.sync.Node) -> None:
    """A transaction function and a codec are the caller's own code."""

    def my_function(transaction: Any) -> None:
        transaction.bucket("b", codec=(my_encoder, bytes)).set("k", 1)

    def my_encoder(value: int) -> bytes:
        raise ValueError(value)

    with pytest.raises(huton.InvalidRequest) as caught:
        node.transact(my_function)

    text = "".join(traceback.format_exception(caught.value))
    assert "in my_function" in text
    assert "in my_encoder" in text
