"""The test's own access to a simulated cluster."""

from __future__ import annotations

import time
from contextlib import AsyncExitStack
from datetime import date
from inspect import isawaitable, signature
from itertools import islice

import pytest

import huton.aio
import huton.sync
from huton.testing import Cluster, SyncCluster, TestFailed, simulate


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_async_bucket_takes_a_codec(loop) -> None:
    @simulate(seeds=1, faults="", loop=loop)
    async def check(cluster) -> None:
        await cluster.bucket("a", codec="json").set("k", [1])
        assert await cluster.bucket("a").get("k") == b"[1]"

    check()


def test_program_reads_what_the_test_wrote_with_types(huton_cluster) -> None:
    huton_cluster.bucket("a", type=date, key_type=str).set("k", date.max)
    reader = huton_cluster.start(lambda node: node.bucket("a", type=date, key_type=str).get("k"), on="n1")
    assert reader.wait() == {"n1": date.max}


def test_program_that_opens_its_own_node_can_use_a_view(huton_cluster) -> None:
    def main():
        with huton.sync.open("data") as node:
            node.bucket("a").set("k", b"old")
            with node.view() as view:
                node.bucket("a").set("k", b"new")
                return view.bucket("a").get("k")

    assert huton_cluster.start_main(main, on="n1").wait() == {"n1": b"old"}


# ------------------------------------------------------------------ the methods of a node

ABOUT_MEMBERS = {"name", "address", "status", "metrics", "behind", "report", "transfer_leadership"}
ABOUT_MEMBERS |= {f"{verb}_member" for verb in ("add", "remove", "replace", "promote")}
PLUMBING = {"close", "from_sync", "tries"}

runtimes = pytest.mark.parametrize("runtime", ["trio", "asyncio", "threads"])


@pytest.mark.parametrize(
    ("cluster", "node"), [(Cluster, huton.Node), (Cluster, huton.aio.Node), (SyncCluster, huton.sync.Node)]
)
def test_cluster_has_the_methods_of_a_node(cluster, node) -> None:
    names = {name for name in dir(node) if not name.startswith("_")} - ABOUT_MEMBERS - PLUMBING
    assert names <= set(dir(cluster))
    for name in names:
        assert list(signature(getattr(cluster, name)).parameters) == list(signature(getattr(node, name)).parameters)


async def done(result):
    return await result if isawaitable(result) else result


async def take(items, count):
    """Return up to *count* items of a plain or async iterable."""
    if not hasattr(items, "__aiter__"):
        return list(islice(items, count))
    taken = []
    async for item in items:
        taken.append(item)
        if len(taken) == count:
            break
    return taken


async def enter(stack, manager):
    manager = await done(manager) if not hasattr(manager, "__aenter__") else manager
    return await stack.enter_async_context(manager) if hasattr(manager, "__aenter__") else stack.enter_context(manager)


def without_loop(function):
    """Return a plain version of the async *function*, which must never suspend."""

    def run(*args):
        with pytest.raises(StopIteration) as stop:
            function(*args).send(None)
        return stop.value.value

    return run


def run_test(runtime, test, **options):
    if runtime == "threads":
        simulate(**options)(lambda cluster: without_loop(test)(cluster))()
    else:
        simulate(loop=runtime, **options)(test)()


async def tour(node):
    """Use every feature of *node*, on any runtime, and return the results."""
    stock, users = node.bucket("stock", type=int, key_type=str), node.bucket("users", codec="text", key_type=str)
    jobs, seen = node.queue("jobs"), [await done(node.wait_ready()), [each.name for each in node.members()]]
    await done(stock.set_many({"tea": 5, "jam": 1}))
    await done(users.as_dict("ada").update({"city": "London"}))
    await done(users.as_deque("log").append("first"))
    seen += [await take(items, 9) for items in (stock.keys(), stock.values(), stock.items())]
    seen += [await done(users.as_dict("ada").copy()), await done(users.as_deque("log").popleft(timeout=1))]
    seen.append(await done(node.transact(lambda transaction: stock.within(transaction).increment("tea", -1))))
    async with AsyncExitStack() as stack:
        view = await enter(stack, node.view())
        watch = await enter(stack, stock.watch("tea"))
        mirror = await enter(stack, stock.mirror())
        subscription = await enter(stack, node.subscribe("news"))
        lock = await enter(stack, node.lock("job"))
        await enter(stack, node.semaphore("pool", 2))
        async with AsyncExitStack() as block:
            transaction = await enter(block, node.transaction(holding=lock))
            transaction.bucket("stock", type=int).set("tea", 9)
            transaction.queue("jobs").put(b"job")
        await done(node.publish("news", b"hello"))
        seen += [view.bucket("stock").get("tea"), mirror["jam"], (await take(subscription, 1))[0].value]
        seen.append([change.value for batch in await take(watch, 2) for change in batch.changes])
        seen.append(stack.enter_context(node.view_local()).bucket("stock").get("tea"))
    await done(jobs.work(lambda job: seen.append(job.value), burst=True))
    seen += [await done(node.buckets()), await done(node.queues()), (await done(node.rate_limit("ada", 1))).allowed]
    seen.append(b"London" in b"".join(await take(node.backup(), 99)))
    terms = node.lead("boss")
    seen.append(type((await take(terms, 1))[0]))
    await done(terms.aclose() if hasattr(terms, "aclose") else terms.close())
    return seen


@pytest.mark.slow
@runtimes
def test_cluster_behaves_like_the_node_of_a_program(runtime) -> None:
    results = []

    async def in_the_test(cluster):
        results.append(await tour(cluster))

    async def in_a_program(cluster):
        program = without_loop(tour) if runtime == "threads" else tour
        results.append((await done(cluster.start(program, on="n1").wait()))["n1"])

    for test in (in_the_test, in_a_program):
        run_test(runtime, test, seeds=1, faults="")

    assert results[0] == results[1]
    assert results[0][2:8] == [["jam", "tea"], [1, 5], [("jam", 1), ("tea", 5)], {"city": "London"}, "first", 4]


def produce(node, count):
    """Announce each number once, in a bucket, a deque and a channel."""

    def announce(transaction):
        numbers = transaction.bucket("numbers", type=int)
        if (number := numbers.get("last", 0) + 1) <= count:
            numbers.set("last", number)
            numbers.as_deque("all").append(number)
            transaction.publish("numbers", number, type=int)
        return number < count

    while node.transact(announce):
        time.sleep(1)


@pytest.mark.slow
@runtimes
@pytest.mark.parametrize("fault", ["kill", "partition"])
def test_waiting_calls_and_views_outlive_the_member_that_served_them(runtime, fault) -> None:
    async def test(cluster):
        numbers = cluster.bucket("numbers", type=int)
        await done(numbers.set("last", 0))
        await done(cluster.sleep(1))  # Now all members are equal, so the calls start on n1.
        async with AsyncExitStack() as stack:
            view = await enter(stack, cluster.view())
            watch = await enter(stack, numbers.watch("last"))
            await take(watch, 1)
            subscription = await enter(stack, cluster.subscribe("numbers", type=int))
            getattr(cluster, fault)("n1")
            cluster.start(produce, 3, on="n2")
            assert [await done(numbers.as_deque("all").popleft(timeout=60)) for _ in range(3)] == [1, 2, 3]
            assert [batch.changes[0].value for batch in await take(watch, 3)] == [1, 2, 3]
            assert [message.value for message in await take(subscription, 3)] == [1, 2, 3]
            assert view.bucket("numbers").get("last") == b"0"

    run_test(runtime, test, seeds=1, faults="", limit=60)


def test_transaction_is_repeated_if_no_member_has_its_state(huton_cluster) -> None:
    tries = []

    def read(transaction):
        tries.append(1)
        if len(tries) == 1:
            huton_cluster.kill("*", back_after=1)
        return transaction.bucket("a").get("k")

    huton_cluster.bucket("a").set("k", b"stored")
    assert huton_cluster.transact(read) == b"stored"
    assert len(tries) == 2


def test_invariant_can_be_the_first_to_use_the_cluster(huton_cluster) -> None:
    huton_cluster.always(lambda: huton_cluster.bucket("a").get_local("k") is None)
    with pytest.raises(TestFailed, match="is False"):
        huton_cluster.start(lambda node: node.bucket("a").set("k", b""), on="n1").wait()


def test_local_reads_do_not_go_back_when_members_crash(huton_cluster) -> None:
    bucket = huton_cluster.bucket("a")
    bucket.set("k", b"stored")
    huton_cluster.kill("*", back_after=1)
    for _ in range(30):
        assert bucket.get_local("k") == b"stored"
        huton_cluster.sleep(0.1)
    bucket.set("k", b"new")
    assert bucket.get_local("k") == b"new"
