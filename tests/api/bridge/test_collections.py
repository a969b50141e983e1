"""Collections work on each runtime and through each kind of connection to a real node."""

from __future__ import annotations

import asyncio
import pickle
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import Queue
from typing import Any

import pytest
import trio

import huton
from tests.api.bridge.received_connections import close_received_connections  # noqa: F401  # a fixture
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open(tmp_path_factory.mktemp("data"), shared=False, bind="127.0.0.1:0") as node:
        yield node


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.Address]:
    """The address of a node that has a thread of its own, because a transaction's reads block the client's loop."""
    started: Queue[huton.Address] = Queue()
    done = threading.Event()

    async def serve() -> None:
        async with huton.open(tmp_path_factory.mktemp("remote"), shared=False, bind="127.0.0.1:0") as node:
            started.put(node.address)
            await trio.to_thread.run_sync(done.wait)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(trio.run, serve)
        try:
            yield started.get(timeout=DEADLINE_S)
        finally:
            done.set()


@pytest.fixture(scope="module", params=["embedded", "connect", pytest.param("shared", marks=pytest.mark.slow)])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    if request.param == "embedded":
        yield request.getfixturevalue("server")
    elif request.param == "connect":
        with huton.sync.connect(request.getfixturevalue("address")) as client:
            yield client
    else:
        with huton.sync.open(tmp_path_factory.mktemp("shared"), shared=True) as client:
            yield client


def test_remove_takes_the_first_occurrence_from_a_deque(node: huton.sync.Node) -> None:
    bucket = node.bucket("remove", codec="json")
    bucket.clear()
    (queue := bucket.as_deque("q")).extend([1, 2, 1])

    queue.remove(1)
    with pytest.raises(ValueError, match="not in the deque"):
        queue.remove(3)
    assert list(queue) == [2, 1]


def test_operators(node: huton.sync.Node) -> None:
    bucket = node.bucket("operators", codec="json", key_type=str)
    fields, queue, ranking = bucket.as_dict("d"), bucket.as_deque("q"), bucket.as_ranking("r")

    fields["ü"], fields["gone"], ranking["a"], ranking["b"] = None, 1, 2, 1
    del fields["gone"]
    queue.extend([1, 2, 3])
    queue[-1] = 4

    assert (dict(fields), "ü" in fields, len(fields)) == ({"ü": None}, True, 1)
    assert (queue[0], queue[1:], list(reversed(queue)), 4 in queue) == (1, [2, 4], [4, 2, 1], True)
    assert (ranking["a"], list(ranking), list(reversed(ranking))) == (2, ["b", "a"], ["a", "b"])
    assert not bucket.as_set("missing")
    for missing in (lambda: fields["gone"], lambda: fields.__delitem__("gone"), lambda: ranking["c"]):
        with pytest.raises(KeyError):
            missing()


def test_views_and_transactions(node: huton.sync.Node) -> None:
    queue = node.bucket("b").as_deque("q")
    queue.extend([b"a", b"b"])

    def move(transaction: huton.sync.Transaction) -> tuple[bytes, list[bytes], float | None]:
        bucket = transaction.bucket("b")
        bucket.as_set("s", ttl=50).add(bucket.as_deque("q").popleft())
        return bucket.as_deque("q")[0], list(bucket.as_set("s")), bucket.ttl("s")

    with node.view() as view:
        assert node.transact(move) == (b"b", [b"a"], 50)
        assert (list(view.bucket("b").as_deque("q")), list(queue)) == ([b"a", b"b"], [b"b"])
        with pytest.raises(huton.WrongType):
            len(view.bucket("b").as_set("q"))


def test_a_lost_lock_refuses_writes(node: huton.sync.Node) -> None:
    queue = node.bucket("fenced").as_deque("q", maxlen=1)
    with node.lock("lock") as lock:
        queue.extend([b"a", b"b"], holding=lock)

    with pytest.raises(huton.LockLost):
        queue.popleft(holding=lock)
    assert list(queue) == [b"b"]


def test_a_pop_waits_for_an_element(node: huton.sync.Node) -> None:
    ranking = node.bucket("waiting", codec="text").as_ranking("r")
    with pytest.raises(IndexError, match="empty ranking"):
        ranking.pop_min(timeout=0.05)

    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(ranking.pop_max, timeout=DEADLINE_S)
        ranking["a"] = 1.5
        assert waiting.result() == ("a", 1.5)


def test_update_does_not_take_a_field_for_its_timeout(server: huton.sync.Node) -> None:
    fields = server.bucket("options", codec="json").as_dict("d")

    with pytest.raises(huton.InvalidRequest, match="timeout= is ambiguous"):
        fields.update(retries=3, timeout=30)
    fields.update({"timeout": 30}, timeout=DEADLINE_S)
    assert fields.copy() == {b"timeout": 30}


def test_a_pickled_handle_keeps_its_codec_and_options(server: huton.sync.Node) -> None:
    bucket = server.bucket("pickled", codec="json")
    log, members = pickle.loads(pickle.dumps((bucket.as_deque("q", maxlen=1), bucket.as_set("s"))))

    log.extend([1, 2])
    members.update([{"a": 1, "b": 2}, {"b": 2, "a": 1}])

    assert (list(bucket.as_deque("q")), len(bucket.as_set("s"))) == ([2], 1)


@pytest.mark.parametrize("runtime", ["trio", "asyncio"])
def test_event_loops(address: huton.Address, runtime: str) -> None:
    def take(transaction: Any) -> object:
        return transaction.bucket(runtime, codec="json").as_deque("q").pop()

    async def main() -> list[object]:
        async with (huton if runtime == "trio" else huton.aio).connect(address) as node:
            queue = node.bucket(runtime, codec="json").as_deque("q")
            await queue.extend(range(4))
            return [await queue.popleft(timeout=DEADLINE_S), await node.transact(take), [each async for each in queue]]

    assert (trio.run(main) if runtime == "trio" else asyncio.run(main())) == [0, 3, [1, 2]]
