"""``Bucket.within``, and the plain reads that it replaces.

``tests/guarantees/bucket_model`` compares the results of both forms.
"""

import logging
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import anyio
import pytest

import huton
import huton.aio
import huton.sync
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.rpc import blocking_client
from huton.cli.agent_process import free_addresses
from huton.tasks import Tasks
from huton.testing import open_cluster
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

APIS = {"trio": huton, "asyncio": huton.aio}
on_both_loops = pytest.mark.parametrize("backend", APIS)


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """The address of a member that runs in huton's background thread."""
    (bind,) = free_addresses(1)
    with huton.sync.open(tmp_path_factory.mktemp("member") / "data", shared=False, bind=bind) as node:
        node.wait_ready()
        yield bind


@pytest.fixture
def run(address, backend, request):
    """Call an async function with a client on *backend*, and a new bucket."""

    async def main(function):
        async with APIS[backend].connect(address, request_timeout=DEADLINE_S) as node:
            await function(node, node.bucket(request.node.name[-64:], codec="json"))

    return lambda function: anyio.run(main, function, backend=backend)


@on_both_loops
def test_concurrent_calls_take_turns(run):
    async def main(node, bucket):
        await bucket.as_deque("q").extend(range(10))
        async with node.transaction() as transaction, anyio.create_task_group() as group:
            joined = bucket.within(transaction)
            awaited = getattr(transaction, "_inner", transaction)._awaited
            query_at, queries, popped = awaited._query_at, [], []

            async def count(*args):
                queries.append(args)
                return await query_at(*args)

            async def pop():
                popped.append(await joined.as_deque("q").popleft())

            awaited._query_at = count
            for _ in range(10):
                group.start_soon(pop)
        assert popped == list(range(10))
        assert len(queries) == 2 * 10  # Each pop first looks at its element, and no call had to begin again.

    run(main)


@on_both_loops
def test_awaited_call_sees_a_plain_call_that_interrupts_it(run):
    async def main(node, bucket):
        await bucket.as_deque("q").extend([1, 2])
        async with node.transaction() as transaction:
            joined = bucket.within(transaction)
            awaited = getattr(transaction, "_inner", transaction)._awaited
            query_at = awaited._query_at

            async def interrupt(*args):
                awaited._query_at = query_at
                assert transaction.bucket(bucket.name).as_deque("q").popleft() == b"1"
                return await query_at(*args)

            awaited._query_at = interrupt
            assert await joined.as_deque("q").popleft() == 2

    run(main)


@on_both_loops
def test_conflict_in_a_task_group_causes_a_retry(run):
    async def main(node, bucket):
        seen = []

        async def read_both(transaction):
            joined = bucket.within(transaction)
            seen.append(await joined.get("a"))
            if len(seen) == 1:
                with huton.outside_transaction():
                    await bucket.set_many({"a": 1, "b": 1})
            async with anyio.create_task_group() as group:
                group.start_soon(joined.get, "b")

        await node.transact(read_both)
        assert seen == [None, 1]

    run(main)


@on_both_loops
def test_append_reads_nothing(run):
    async def main(node, bucket):
        async with node.transaction() as transaction:
            await bucket.within(transaction).as_deque("q").append(2)
            with huton.outside_transaction():
                await bucket.as_deque("q").append(1)
        assert await bucket.as_deque("q").slice() == [1, 2]

    run(main)


@on_both_loops
def test_bucket_may_come_from_another_client_of_the_cluster(run, backend, address):
    async def main(node, bucket):
        async with APIS[backend].connect(address, request_timeout=DEADLINE_S) as other:
            async with other.transaction() as transaction:
                await bucket.within(transaction).increment("n")
                with huton.outside_transaction():
                    assert await bucket.get("n") is None
            assert await bucket.get("n") == 1

    run(main)


def test_bucket_may_come_from_another_handle_in_a_simulation():
    def main():
        with huton.sync.open("data") as first, huton.sync.open("data") as second:
            first.transact(lambda transaction: second.bucket("b").within(transaction).set("k", b"v"))
            return first.bucket("b").get("k")

    with open_cluster(nodes=1) as cluster:
        assert cluster.start_main(main, on="n1").wait() == {"n1": b"v"}


@on_both_loops
def test_unsupported_calls_are_refused(run, backend, tmp_path):
    async def main(node, bucket):
        async with node.transaction() as transaction, APIS[backend].open(tmp_path, shared=False) as other:
            joined = bucket.within(transaction)
            for call, message in [
                (joined.watch, "watches"),
                (joined.mirror, "mirrors"),
                (joined.usage, "usage"),
                (partial(joined.set_size_limit, 10**6), "size limits"),
                (partial(joined.memoize, ttl=1), "memoize"),
                (partial(joined.get_local, "k"), "local reads"),
                (joined.scan_local, "local reads"),
                (partial(joined.get, "k", min_revision=1), "min_revision"),
                (partial(joined.set, "k", 1, holding=node.lock("l")), "holding: pass it to transact"),
                (partial(joined.expire, "k", 1, when="no-ttl"), "when"),
                (partial(joined.as_deque("q").pop, timeout=1), "a pop that waits"),
                (partial(bucket.within, node), "expected a transaction"),
                (partial(other.bucket("b").within, transaction), "another node"),
            ]:
                with pytest.raises(huton.InvalidRequest, match=message):
                    await call()
            for handle in (joined, joined.as_dict("d"), node.bucket("raw").within(transaction)):
                with pytest.raises(TypeError, match="transact"):
                    pickle.dumps(handle)
        for call in (partial(joined.set, "k", 1), partial(joined.get, "k"), partial(joined.set_many, {})):
            with pytest.raises(huton.Closed):
                await call()

    run(main)


@on_both_loops
def test_concurrent_enqueues_in_a_transaction_see_each_other(run, address):
    async def main(node, bucket):
        with huton.sync.connect(address) as own_node:
            tasks, calls = Tasks(own_node, bucket=f"tasks{len(await node.buckets())}"), []
            task = tasks.task(name="task", limit=1)(lambda text: calls.append(text))
            async with node.transaction() as transaction:
                async with anyio.create_task_group() as group:
                    for _ in range(3):
                        group.start_soon(task.using(key="a", transaction=transaction).aenqueue, "once")
                for text in ("replaced", "latest"):
                    await task.using(key="b", debounce=0, transaction=transaction).aenqueue(text)
                with anyio.CancelScope() as scope:
                    scope.cancel()
                    await task.using(key="c", transaction=transaction).aenqueue("cancelled")
                with huton.outside_transaction():
                    assert await tasks.aruns() == []
            assert len(await tasks.aruns()) == 2
            await tasks.awork(burst=True)
            assert sorted(calls) == ["latest", "once"]

    run(main)


def test_transact_step_stays_in_the_asyncio_loop(address):
    with huton.sync.connect(address) as node:
        tasks = Tasks(node, bucket="steps")

        @tasks.workflow(name="flow")
        async def flow(context) -> bool:
            async def loop_thread():
                return threading.get_ident()

            thread = await context.step("thread", loop_thread)
            return await context.transact("step", lambda _: threading.get_ident() == thread)

        run = flow.enqueue()
        anyio.run(partial(tasks.awork, burst=True))
        assert run.result(DEADLINE_S) is True


@on_both_loops
def test_slow_plain_read_in_a_loop_warns_once(run, address, monkeypatch, caplog):
    def read(transaction):
        return transaction.bucket("b").get("k"), transaction.bucket("b").get("l")

    async def main(node, _):
        await node.transact(read)

    monkeypatch.setattr(blocking_client, "SLOW_READ_S", 0)
    with caplog.at_level(logging.WARNING, "huton.node"):
        with huton.sync.connect(address) as node:
            node.transact(read)
        assert "bucket.within" not in caplog.text
        run(main)
    assert caplog.text.count("bucket.within") == 1


def test_thread_does_not_wait_for_the_read_of_another(address):
    with huton.sync.connect(address, request_timeout=DEADLINE_S) as node, ThreadPoolExecutor(1) as pool:
        node.bucket("threads").set("k", b"v")
        with node._inner._backend.connection.blocking_client._lock:
            future = pool.submit(node.transact, lambda transaction: transaction.bucket("threads").get("k"))
            assert future.result(DEADLINE_S) == b"v"


def test_small_collection_of_a_shared_node_is_read_directly(tmp_path, monkeypatch):
    def read(transaction):
        fields = transaction.bucket("b").as_dict("d")
        fields["new"] = b"2"
        return fields.get("old"), fields.get("new"), len(fields)

    with huton.sync.open(tmp_path) as node:
        node.bucket("b").as_dict("d").set("old", b"1")
        monkeypatch.setattr(RpcConnection, "query_blocking", lambda *_: pytest.fail("the read asked the node"))
        assert node.transact(read) == (b"1", b"2", 2)


@pytest.mark.parametrize("has_other_member", [False, True])
def test_plain_read_avoids_a_member_in_its_own_loop(tmp_path, monkeypatch, has_other_member):
    own, other = free_addresses(2)
    settings = {"shared": False, "peers": own, "expect": 2} if has_other_member else {"shared": False}
    create_connection, dialed, is_done = blocking_client.socket.create_connection, [], threading.Event()

    def dial(address, *args):
        dialed.append(address[1])
        return create_connection(address, *args)

    def run_other_member():
        with huton.sync.open(tmp_path / "other", name="other", bind=other, **settings):
            is_done.wait()

    async def main():
        async with huton.open(tmp_path / "own", name="own", bind=own, **settings) as member:
            await member.wait_ready()
            async with huton.connect(own, request_timeout=DEADLINE_S) as client:
                assert await client.transact(lambda each: client.bucket("b").within(each).increment("n")) == 1
                monkeypatch.setattr(blocking_client.socket, "create_connection", dial)
                if has_other_member:
                    assert await client.transact(lambda each: each.bucket("b").increment("n")) == 2
                else:
                    with pytest.raises(huton.InvalidRequest, match="member runs"):
                        await client.transact(lambda each: each.bucket("b").increment("n"))

    with ThreadPoolExecutor(1) as pool:
        try:
            if has_other_member:
                pool.submit(run_other_member)
            anyio.run(main, backend="trio")
        finally:
            is_done.set()
    assert own.port not in dialed


@on_both_loops
def test_entry_shows_the_ttl_that_a_write_has_kept(run):
    async def main(node, bucket):
        await bucket.set_many({"a": 0, "b": 0}, ttl=3600)
        async with node.transaction() as transaction:
            joined = bucket.within(transaction)
            await joined.set_many({"a": 1, "b": 1, "new": 1}, ttl="keep")
            entries = [*await joined.get_many(["a", "new"]), *await joined.scan("b")]
            assert [0 < entry.ttl <= 3600 for entry in entries] == [True, False, True]
            with huton.outside_transaction():
                await bucket.set("a", 2, ttl="keep")  # The transaction has read only the TTL, so it does not conflict.
        assert await bucket.get("a") == 1

    run(main)


@on_both_loops
def test_increment_checks_its_condition_before_the_type_of_the_key(run):
    async def main(node, bucket):
        await bucket.as_set("s").add(1)
        async with node.transaction() as transaction:
            with huton.outside_transaction():
                for each in (bucket, bucket.within(transaction)):
                    with pytest.raises(huton.CompareFailed):
                        await each.increment("s", only_if="absent")
                    with pytest.raises(huton.WrongType):
                        await each.increment("s", only_if="present")

    run(main)
