"""Pages of a scan, ``count(prefix)`` and ``clear(prefix)``."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import product
from typing import Any
from urllib.parse import quote

import pytest

import huton
from huton._api import ranges
from huton._api.bucket import Bucket
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton.core.kv import queries
from huton.core.raft.types import DATA_VERSION
from tests.runtime.backend.fake_backend import FakeBackend, run_now
from tests.runtime.node.cluster import single_node_config

pytestmark = pytest.mark.real_time

TEXTS = ["".join(letters) for length in range(3) for letters in product("\0a\xff", repeat=length)]
BYTES = [text.encode("latin-1") for text in TEXTS]
PAIRS = list(product(TEXTS[:8], (-256, 0, 255)))
KEY_TYPES = {
    # The keys, and the prefixes or bounds.
    bytes: (BYTES[1:], BYTES),
    str: (TEXTS[1:], TEXTS),
    tuple[str, int]: (PAIRS, [(), *[(text,) for text in TEXTS[:8]] * 3, *PAIRS[::4]]),
}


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


class Model:
    """The keys that a bucket must have, and random calls that compare the two."""

    def __init__(self, key_type: Any) -> None:
        self.random = random.Random(0)
        self.all_keys, self.prefixes = KEY_TYPES[key_type]
        self.keys: set[Any] = set()

    def matching(self, prefix: Any) -> list[Any]:
        return sorted(key for key in self.keys if key[: len(prefix)] == prefix)

    def write(self, bucket: Any) -> None:
        added, prefix = self.random.sample(self.all_keys, 5), self.random.choice(self.prefixes[1:])
        bucket.set_many(dict.fromkeys(added, b""))
        self.keys.update(added)
        assert bucket.clear(prefix) in (None, len(self.matching(prefix)))
        self.keys.difference_update(self.matching(prefix))

    def check(self, bucket: Any, *, knows_the_end: bool = True) -> None:
        choose = self.random.choice
        prefix, limit, reverse = choose([self.prefixes[0], choose(self.prefixes)]), choose([1, 2, 3]), choose([0, 1])
        start, stop = (choose([None, None, choose(self.prefixes)]) for _ in range(2))
        expected = [key for key in self.matching(prefix) if (start is None or start <= key)]
        expected = [key for key in expected if stop is None or key < stop][:: -1 if reverse else 1]
        pages = [bucket.scan(prefix, start=start, stop=stop, limit=limit, reverse=reverse)]
        while (cursor := pages[-1].cursor) is not None and len(pages) <= len(expected):
            assert quote(cursor, safe="") == cursor
            pages.append(bucket.scan(prefix, start=start, stop=stop, limit=limit, reverse=reverse, after=cursor))

        assert [entry.key for page in pages for entry in page] == expected
        assert len(pages) == max(len(expected) - knows_the_end, 0) // limit + 1
        assert list(bucket.keys(prefix, start=start, stop=stop, reverse=reverse)) == expected
        assert bucket.count(prefix) == len(self.matching(prefix))


@pytest.mark.usefixtures("bucket")
@pytest.mark.parametrize("key_type", KEY_TYPES, ids=["bytes", "str", "tuple"])
def test_ranges_agree_with_a_model(node: huton.sync.Node, key_type: Any) -> None:
    """In a bucket, a view and both kinds of a transaction's bucket."""
    options = {} if key_type is bytes else {"key_type": key_type}
    model, bucket = Model(key_type), node.bucket("b", **options)
    for step in range(12):
        model.write(bucket)
        model.check(bucket)
        with node.view() as view:
            model.check(view.bucket("b", **options))
        with node.transaction() as transaction:
            inside = bucket.within(transaction) if step % 2 else transaction.bucket("b", **options)
            model.write(inside)
            model.check(inside, knows_the_end=False)
        assert list(bucket) == sorted(model.keys)


def test_a_cursor_cannot_leave_the_range(bucket: huton.sync.Bucket) -> None:
    bucket.set_many(dict.fromkeys(["a1", "a2", "b1", "c1", "c2"], b""))

    for reverse in (False, True):
        cursor = bucket.scan(limit=1, reverse=reverse).cursor
        assert [entry.key for entry in bucket.scan("b", after=cursor, reverse=reverse)] == [b"b1"]


def test_a_cursor_outlives_its_key_of_the_largest_size(bucket: huton.sync.Bucket) -> None:
    bucket.set_many({b"a" * 8192: b"", b"b": b""})
    cursor = bucket.scan(limit=1).cursor
    bucket.delete(b"a" * 8192)

    assert [entry.key for entry in bucket.scan(after=cursor)] == [b"b"]


@pytest.mark.parametrize("after", ["", "ada", "a2V5", "a2V5YQ==", "a2V5 YQ", "a2V5é", b"a2V5YQ", 7])
def test_anything_but_a_cursor_is_refused(bucket: huton.sync.Bucket, after: Any) -> None:
    with pytest.raises(huton.InvalidRequest, match="expected the cursor of a page from scan"):
        bucket.scan(after=after)


def test_a_page_that_just_fits_a_reply_can_be_read(bucket: huton.sync.Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket.set_many({"a": bytes(100), "b": bytes(100)})
    monkeypatch.setattr(queries, "QUERY_BYTES_MAX", 150)

    assert [entry.key for entry in bucket.scan(limit=1, after=bucket.scan(limit=1).cursor)] == [b"b"]


@pytest.mark.parametrize("prefix", ["", b"", None])
def test_clear_refuses_an_empty_prefix(bucket: huton.sync.Bucket, prefix: Any) -> None:
    bucket.set("k", b"")

    with pytest.raises(huton.InvalidRequest, match=r"prefix is empty|expected a key"):
        bucket.clear(prefix)

    assert bucket.count() == 1


def test_clear_deletes_nothing_above_the_limit(bucket: huton.sync.Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ranges, "KEYS_MAX", 3)
    monkeypatch.setattr(queries, "PAGE_KEYS", 2)
    bucket.set_many(dict.fromkeys(["a1", "a2", "a3", "ab"], b""))

    with pytest.raises(huton.InvalidRequest, match="more than 3 keys"):
        bucket.clear("a")

    assert bucket.delete("ab") == 1
    assert bucket.clear("a") == 3


def test_clear_needs_the_lock_that_it_is_given(node: huton.sync.Node, bucket: huton.sync.Bucket) -> None:
    bucket.set_many({"a": b"", "b": b""})
    with node.lock("lock") as lock:
        assert bucket.clear("a", holding=lock) == 1

    with pytest.raises(huton.LockLost):
        bucket.clear("b", holding=lock)

    assert list(bucket) == [b"b"]


def clear_despite(*writes: Any) -> tuple[int, list[bytes]]:
    """Clear the keys "a1" and "a2", with one of *writes* before each commit. Return the result and what is left."""
    replica, pending = FakeBackend(DATA_VERSION), list(writes)
    other = Bucket(ReplicaBackend(replica), b"b")
    run_now(other.set_many(dict.fromkeys(["a1", "a2", "b"], b"")))

    class Overtaken:
        def __getattr__(self, name: str) -> Any:
            return getattr(other._backend, name)

        async def submit(self, command: Any) -> bytes:
            for write in pending.pop(0)(other) if pending else ():
                await write
            return await other._backend.submit(command)

    count = run_now(Bucket(Overtaken(), b"b").clear("a"))
    return count, [entry.key for entry in run_now(other.scan())]


def update(bucket: Bucket) -> list[Any]:
    return [bucket.set("a1", b"new")]


def swap(bucket: Bucket) -> list[Any]:
    return [bucket.delete("a2"), bucket.set("a3", b"")]


@pytest.mark.parametrize("writes", [[swap], [update, swap], [update] * 100], ids=["first", "later", "only values"])
def test_clear_is_atomic_and_outlasts_changing_values(writes: list[Any]) -> None:
    assert clear_despite(*writes) == (2, [b"b"])


def test_clear_gives_up_if_keys_keep_arriving() -> None:
    insertions = [lambda bucket, number=number: [bucket.set(f"a/{number}", b"")] for number in range(50)]

    with pytest.raises(huton.Conflict, match="nothing was deleted"):
        clear_despite(*insertions)
