"""A transaction, and in a shared directory the wait for a quick task, need no task in the event loop."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from math import inf

import pytest

import huton
from huton._api.bridge.trio_thread import TrioLoop
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.rpc import thread_writes
from huton.tasks import Tasks
from huton.tasks._calls import connection
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with huton.sync.open(tmp_path_factory.mktemp("data"), request_timeout=DEADLINE_S) as node:
        yield node


def increment(transaction, name="counts"):
    return transaction.bucket(name).increment("n")


def test_transact_needs_no_event_loop_and_no_query(node, monkeypatch):
    calls = []
    monkeypatch.setattr(thread_writes, "OPEN_AFTER_WRITES", 1)
    for owner, name in ((TrioLoop, "submit"), (TrioLoop, "run_sync"), (RpcConnection, "query_blocking")):
        method = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args, method=method: calls.append(method) or method(*args))

    def is_direct():
        calls.clear()
        node.transact(lambda each: (increment(each), each.queue("jobs").put(b"")))
        return not calls

    wait_until(is_direct)


def test_an_embedded_transaction_needs_no_task(tmp_path, monkeypatch):
    with huton.sync.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
        check_that_no_task_begins(node, monkeypatch)


def test_a_remote_transaction_needs_no_task_to_begin(tmp_path, monkeypatch):
    with (
        huton.sync.open(tmp_path, shared=False, bind="127.0.0.1:0", request_timeout=DEADLINE_S) as node,
        huton.sync.connect(node.address, request_timeout=DEADLINE_S) as client,
    ):
        check_that_no_task_begins(client, monkeypatch)


def test_remote_reads_of_collections_do_not_block_the_event_loop(tmp_path):
    """The member runs in the same event loop as its client, so it could not reply."""
    with (
        huton.sync.open(tmp_path, shared=False, bind="127.0.0.1:0", request_timeout=DEADLINE_S) as node,
        huton.sync.connect(node.address, request_timeout=DEADLINE_S) as client,
    ):
        node.bucket("b").as_dict("d").set("field", b"1")
        with client.view() as view, client.transaction() as transaction:
            assert [each.bucket("b").as_dict("d").get("field") for each in (view, transaction)] == [b"1", b"1"]


def check_that_no_task_begins(node, monkeypatch):
    calls, begin = [], TransactionBuffer.begin
    monkeypatch.setattr(TransactionBuffer, "begin", lambda self: calls.append(None) or begin(self))

    def is_direct():
        calls.clear()
        written = node.bucket("counts").increment("n")
        assert node.transact(increment) == written + 1
        return not calls

    wait_until(is_direct)
    test_a_direct_read_conflicts_and_sees_one_state(node)


def test_a_direct_read_conflicts_and_sees_one_state(node):
    bucket = node.bucket("pair")
    bucket.set_many({"a": b"1", "b": b"1"})

    with pytest.raises(huton.Conflict), node.transaction() as transaction:  # the second read raises
        transaction.bucket("pair").get("a")
        with huton.outside_transaction():
            bucket.set_many({"a": b"2", "b": b"2"})
        pytest.fail(f"read {transaction.bucket('pair').get('b')} after 1")
    with pytest.raises(huton.Conflict), node.transaction() as transaction:  # the commit raises
        transaction.bucket("pair").increment("a")
        with huton.outside_transaction():
            bucket.set("a", b"7")

    assert bucket.get("a") == b"7"


def test_ttls_and_collections_are_read_as_from_the_node(node):
    bucket = node.bucket("kinds")
    bucket.set("expiring", b"", ttl=1000)
    bucket.as_set("set").add(b"x")

    with node.transaction() as transaction:
        assert 0 < transaction.bucket("kinds").ttl("expiring") < inf
        with pytest.raises(huton.WrongType):
            transaction.bucket("kinds").get("set")


def test_contending_threads_lose_no_update(node):
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda _: node.transact(increment, "contended"), range(24)))

    assert sorted(results) == list(range(1, 25))


def test_a_quick_result_needs_no_watch(node, monkeypatch):
    tasks, has_polled, peek = Tasks(node), threading.Event(), connection.peek
    run = tasks.task(lambda: has_polled.wait(DEADLINE_S), name="wait").enqueue()
    monkeypatch.setattr(connection, "peek", lambda *args: has_polled.set() or peek(*args))
    monkeypatch.setattr(connection, "POLL_PAUSES_S", [0.01] * round(DEADLINE_S * 100))
    monkeypatch.setattr(connection, "POLL_FAILURES_MAX", inf)
    monkeypatch.setattr(huton.sync.Bucket, "watch", None)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(tasks.work, burst=True)
        assert run.result() is True
