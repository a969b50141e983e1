"""The calls of a transaction run in their caller, and are still atomic under threads, interrupts and timeouts."""

import asyncio
import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count

import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton._api.bridge.trio_thread import TrioLoop
from huton._runtime.backend.remote.backend import RpcBackend
from huton.core.kv.queries import TransactionQuery
from huton.testing import open_cluster
from tests.api.bridge.interrupts import Injection, Interrupt, interrupt
from tests.support.forking import forked_child
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

FORMS = {
    "within": lambda node, transaction, name: node.bucket(name, codec="json").within(transaction),
    "plain": lambda node, transaction, name: transaction.bucket(name, codec="json"),
}
in_both_forms = pytest.mark.parametrize("join", FORMS.values(), ids=FORMS)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with ExitStack() as stack:
        path, timeout = tmp_path_factory.mktemp("nodes"), {"request_timeout": DEADLINE_S}
        embedded = stack.enter_context(huton.sync.open(path / "embedded", shared=False, bind="127.0.0.1:0", **timeout))
        embedded.wait_ready()
        yield {
            "embedded": embedded,
            "shared": stack.enter_context(huton.sync.open(path / "shared", **timeout)),
            "connect": stack.enter_context(huton.sync.connect(embedded.address, **timeout)),
        }


@pytest.fixture(params=["embedded", "shared", "connect"])
def node(nodes, request):
    return nodes[request.param]


@pytest.fixture
def name(request):
    return request.node.name[-64:]


@contextmanager
def visits_to_the_loop():
    visits = []
    with pytest.MonkeyPatch.context() as patch:
        for method in (TrioLoop.submit, TrioLoop.run_sync):
            patch.setattr(TrioLoop, method.__name__, lambda *args, real=method: visits.append(real) or real(*args))
        yield visits


@in_both_forms
def test_calls_of_a_thread_do_not_visit_the_event_loop(node, join, name):
    def use(transaction):
        with visits_to_the_loop() as visits:
            bucket = join(node, transaction, name)
            bucket["k"] = bucket.get("k", 0) + 1
            bucket.as_dict("d").set("field", bucket.increment("n"))
            assert bucket.as_dict("d")["field"] == bucket["k"]
            transaction.queue("jobs").put(b"")
            transaction.publish("channel", b"")
        return not visits

    wait_until(lambda: node.transact(use))


def test_calls_on_asyncio_do_not_visit_the_loop_of_an_embedded_node(nodes, name):
    node = huton.aio.Node(nodes["embedded"]._inner, nodes["embedded"]._loop)

    async def use(transaction):
        with visits_to_the_loop() as visits:
            bucket = node.bucket(name).within(transaction)
            await bucket.set("k", await bucket.get("k", b""))
            transaction.bucket(name).increment("n")
        return not visits

    wait_until(lambda: asyncio.run(node.transact(use)))


def test_threads_that_share_a_transaction_lose_no_update(node, name):
    interval_s = sys.getswitchinterval()
    with ThreadPoolExecutor(4) as pool, node.transaction() as transaction:
        buckets = [join(node, transaction, name) for join in FORMS.values()]
        sys.setswitchinterval(1e-6)
        try:
            results = list(pool.map(lambda number: buckets[number % 2].increment(f"{number // 4}"), range(400)))
        finally:
            sys.setswitchinterval(interval_s)

    assert sorted(results) == sorted([1, 2, 3, 4] * 100)
    assert list(node.bucket(name).values()) == [b"4"] * 100


def test_event_loops_may_share_a_transaction(nodes, name):
    node = huton.aio.Node(nodes["connect"]._inner, nodes["connect"]._loop)

    async def increment(bucket):
        return await asyncio.gather(*[bucket.increment(f"{number}") for number in range(5)])

    async def main():
        async with node.transaction() as transaction:
            bucket = node.bucket(name).within(transaction)
            await asyncio.gather(increment(bucket), asyncio.to_thread(asyncio.run, increment(bucket)))

    asyncio.run(main())
    assert list(nodes["connect"].bucket(name).values()) == [b"2"] * 5


def test_simulated_threads_may_share_a_transaction():
    def increment(bucket, barrier):
        for _ in range(5):
            barrier.wait()
            bucket.increment("n")

    def main():
        with huton.sync.open("data") as node:
            with ThreadPoolExecutor(3) as pool, node.transaction() as transaction:
                arguments = node.bucket("b").within(transaction), threading.Barrier(3)
                for future in [pool.submit(increment, *arguments) for _ in range(3)]:
                    future.result()
            return node.bucket("b").get("n")

    with open_cluster(nodes=1) as cluster:
        assert cluster.start_main(main, on="n1").wait() == {"n1": b"15"}


@in_both_forms
def test_interrupted_call_commits_all_of_its_writes_or_none(nodes, join, name):
    node, outcomes = nodes["embedded"], set()
    for number in count():
        injection, keys = Injection(number, interrupt), [f"{number} a", f"{number} b"]
        with suppress(huton.Conflict), node.transaction() as transaction:
            bucket = join(node, transaction, name)
            with suppress(Interrupt), injection.active():
                bucket.set_many(dict.fromkeys(keys, 1), only_if="absent")
            bucket.set(f"{number} later", 1)
        outcomes.add(tuple(key in node.bucket(name) for key in (*keys, f"{number} later")))
        if injection.where is None:
            break

    assert outcomes == {(False, False, False), (False, False, True), (True, True, True)}


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_interrupted_call_with_a_timeout_blocks_no_other_thread(nodes, name):
    """A signal handler can run at the start of any Python function, also one of the standard library."""

    def interrupt_a_call(frame, event, argument):
        if event == "call" and next(remaining_calls) == 0:
            raise Interrupt

    node = nodes["embedded"]
    with ThreadPoolExecutor(1) as pool, closing(node.transaction().__enter__()) as transaction:
        bucket, previous = node.bucket(name).within(transaction), sys.getprofile()
        for number in count():
            remaining_calls = count(number, -1)
            gc.disable()  # A collection would run the finalizers of other tests.
            try:
                with suppress(Interrupt):
                    sys.setprofile(interrupt_a_call)
                    bucket.set("k", b"", timeout=DEADLINE_S)
                    sys.setprofile(previous)
                    break
            finally:
                sys.setprofile(previous)
                gc.enable()
            pool.submit(bucket.set, "other", b"", timeout=DEADLINE_S).result()

    assert number


@pytest.fixture
def stalled_node(monkeypatch):
    """Keeps the queries of transactions with a timeout waiting while the first of the returned events is clear."""
    query, may_reply, is_waiting = RpcBackend.query, threading.Event(), threading.Event()

    async def stall(backend, *args):
        if isinstance(args[0], TransactionQuery) and not may_reply.is_set():
            is_waiting.set()
            await trio.to_thread.run_sync(may_reply.wait, DEADLINE_S, abandon_on_cancel=True)
        return await query(backend, *args)

    may_reply.set()
    monkeypatch.setattr(RpcBackend, "query", stall)
    yield may_reply, is_waiting
    may_reply.set()


def test_timeout_ends_a_wait_for_the_node_or_for_another_thread(nodes, name, stalled_node):
    node, (may_reply, is_waiting) = nodes["connect"], stalled_node
    with ThreadPoolExecutor(1) as pool, node.transaction() as transaction:
        bucket = node.bucket(name).within(transaction)
        may_reply.clear()
        slow = pool.submit(bucket.increment, "slow", timeout=DEADLINE_S)
        assert is_waiting.wait(DEADLINE_S)
        with pytest.raises(TimeoutError, match="another thread"):
            bucket.set("queued", b"", timeout=0.01)
        may_reply.set()
        assert slow.result() == 1
        may_reply.clear()
        with pytest.raises(TimeoutError):
            bucket.increment("timed out", timeout=0.01)
        may_reply.set()

    assert list(node.bucket(name)) == [b"slow"]


def test_commit_waits_for_the_running_call_of_another_thread(nodes, name, stalled_node):
    node, (may_reply, is_waiting) = nodes["connect"], stalled_node
    with ThreadPoolExecutor(1) as pool:
        with node.transaction() as transaction:
            may_reply.clear()
            slow = pool.submit(node.bucket(name).within(transaction).increment, "n", timeout=DEADLINE_S)
            assert is_waiting.wait(DEADLINE_S)
            threading.Timer(0.05, may_reply.set).start()
        assert slow.result() == 1

    assert node.bucket(name)["n"] == b"1"


@in_both_forms
def test_forked_child_cannot_write_in_the_transaction(node, join, name):
    def in_child():
        with pytest.raises(huton.WrongProcess):
            bucket.set("child", 1)

    with node.transaction() as transaction:
        bucket = join(node, transaction, name)
        with forked_child(in_child):
            bucket.set("parent", 1)

    assert list(node.bucket(name)) == [b"parent"]
