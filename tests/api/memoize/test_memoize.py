"""``Bucket.memoize``. The tests of faults run on a simulated cluster, in virtual time."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial, wraps

import msgspec
import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton.testing import SyncCluster, simulate
from tests.runtime.node.cluster import single_node_config
from tests.support.forking import forked_child
from tests.support.full_store import SMALL_QUOTA, fill
from tests.support.waiting import DEADLINE_S


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(single_node_config(tmp_path_factory.mktemp("node"))) as node:
        node.wait_ready()
        yield node


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open(tmp_path_factory.mktemp("shared"), shared=True) as node:
        yield node


@pytest.fixture
def cache(embedded: huton.sync.Node):
    embedded.bucket("cache").clear()
    return embedded.bucket("cache", codec="json")


@pytest.fixture(params=["embedded", "shared", "remote"])
def any_cache(request: pytest.FixtureRequest, embedded: huton.sync.Node):
    with huton.sync.connect(embedded.address) as client:
        node = client if request.param == "remote" else request.getfixturevalue(request.param)
        node.bucket("cache").clear()
        yield node.bucket("cache", codec="json")


@pytest.mark.real_time
def test_a_result_is_computed_once_until_it_is_invalidated(any_cache) -> None:
    calls = []

    @any_cache.memoize(ttl=timedelta(minutes=10))
    def pair(a: int, b: int = 2):
        """Return both numbers."""
        calls.append((a, b))
        return a, b

    # The first caller gets the decoded result too, so a hit and a miss are indistinguishable.
    assert [pair(1), pair(1, 2), pair(b=2, a=1), pair(3)] == [[1, 2], [1, 2], [1, 2], [3, 2]]
    assert calls == [(1, 2), (3, 2)]
    assert [600 - DEADLINE_S < entry.ttl <= 600 for entry in any_cache.scan()] == [True, True]
    pair.invalidate(1)
    assert [pair(1), pair(3)] == [[1, 2], [3, 2]]
    assert calls[2:] == [(1, 2)]
    pair.invalidate_all()
    assert any_cache.count() == 0
    assert (pair.__name__, pair.__doc__, list(inspect.signature(pair).parameters)) == (
        "pair",
        "Return both numbers.",
        ["a", "b"],
    )


@pytest.mark.real_time
def test_none_is_cached_and_exceptions_are_not(cache) -> None:
    outcomes = [KeyError("first"), None]

    @cache.memoize(ttl=None, name="lookup")
    def lookup():
        if isinstance(outcome := outcomes.pop(0), Exception):
            raise outcome

    with pytest.raises(KeyError, match="first"):
        lookup()
    assert (lookup(), lookup(), cache.count()) == (None, None, 1)


@pytest.mark.real_time
@pytest.mark.parametrize("how", ["invalidate", "invalidate_all", "clear"])
def test_a_result_that_is_invalidated_during_its_computation_is_not_stored(any_cache, how: str) -> None:
    prices = [1, 2]

    @any_cache.memoize(ttl=600, name="price")
    def price():
        if len(prices) == 2:
            getattr(any_cache if how == "clear" else price, how)()
        return prices.pop(0)

    assert [price(), price(), price()] == [1, 2, 2]


@pytest.mark.real_time
def test_invalidate_all_handles_many_results_and_spares_other_functions(cache) -> None:
    short, long = (cache.memoize(ttl=600, name=name)(lambda: 1) for name in ("a", "a:b"))
    cache.set_many({f"a:{number:064x}": number for number in range(2500)})
    assert short() == long() == 1
    short.invalidate_all()
    assert [key[:4] for key in cache] == [b"a:b:"]


@pytest.mark.real_time
def test_threads_share_one_computation(any_cache) -> None:
    calls, started = [], threading.Barrier(8)

    @any_cache.memoize(ttl=600, name="report")
    def report():
        calls.append(1)
        return len(calls)

    def call(_):
        started.wait(DEADLINE_S)
        return report()

    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(call, range(8))) == [1] * 8


@pytest.mark.real_time
def test_an_async_function_can_use_a_blocking_bucket_and_survives_cancellation(any_cache) -> None:
    async def main():
        started = asyncio.Event()

        @any_cache.memoize(ttl=600, name="report")
        async def report():
            if not started.is_set():
                started.set()
                await asyncio.Future()
            return "second"

        assert inspect.iscoroutinefunction(report)
        first = asyncio.create_task(report())
        await started.wait()
        others = asyncio.gather(*[report() for _ in range(20)])
        first.cancel()
        assert await others == ["second"] * 20
        await report.invalidate()

    asyncio.run(main())
    assert any_cache.count() == 0


@pytest.mark.slow
@pytest.mark.parametrize("has_old_result", [False, True])
def test_a_miss_that_is_cancelled_at_any_moment_leaves_no_key(huton_cluster, has_old_result) -> None:
    """An unreadable old result makes the caller write its marker separately."""

    async def program(node) -> None:
        started = []

        @node.bucket("cache", codec="json").memoize(ttl=600, name="report")
        async def report(number):
            started.append(number)
            return await trio.sleep(60)

        if has_old_result:
            keys = report.__memoize_keys__
            for number in range(80):
                await node.bucket("cache").set(keys.key((number,), {}, keys.identity()), b"not JSON")
        for number in range(80):
            with trio.move_on_after(0.0005 * 1.08**number):
                await report(number)
        await trio.sleep(5)
        assert 0 < len(started) < 80
        assert await node.bucket("cache").count() == 80 * has_old_result

    huton_cluster.start(program, on=huton_cluster.names[0])
    huton_cluster.finished()


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_miss_that_is_cancelled_just_before_the_node_closes_leaves_no_key(tmp_path, is_shared) -> None:
    async def program() -> int:
        async with huton.open(tmp_path, shared=is_shared) as node:

            @node.bucket("cache", codec="json").memoize(ttl=600, name="report")
            async def report():
                scope.cancel()
                await trio.sleep_forever()

            with trio.CancelScope() as scope:
                await report()
        async with huton.open(tmp_path, shared=is_shared) as node:
            return await node.bucket("cache").count()

    assert trio.run(program) == 0


@pytest.mark.real_time
def test_a_waiter_times_out_and_a_call_does_not_wait_for_itself(cache) -> None:
    @cache.memoize(ttl=600, timeout=0.01, name="report")
    def report():
        with ThreadPoolExecutor(1) as pool, pytest.raises(huton.LockTaken, match="still computing"):
            pool.submit(report).result()
        with pytest.raises(huton.InvalidRequest, match="calls itself"):
            report()
        return "done"

    assert report() == "done"


@pytest.mark.real_time
def test_methods_and_recursive_functions(cache) -> None:
    class Account:
        number = 7

        @cache.memoize(ttl=600, key=lambda self, year: (self.number, year))
        def total(self, year):
            return [self.number, year, fibonacci(10)]

    @cache.memoize(ttl=600)
    def fibonacci(n):
        return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

    assert Account().total(2027) == [7, 2027, 55]
    Account.total.invalidate(Account(), 2027)
    assert cache.count() == 11


@pytest.mark.real_time
def test_a_forked_child_does_not_wait_for_its_copy_of_the_parents_computation(shared) -> None:
    def child():
        with pytest.raises(huton.LockTaken):
            report(1)
        assert report(2) == 2

    @shared.bucket("forks", codec="json").memoize(ttl=600, timeout=0.05, name="report")
    def report(number):
        if number == 1:
            with forked_child(child):
                pass
        return number

    assert report(1) == 1
    assert shared.bucket("forks").count() == 2


@pytest.mark.real_time
def test_misuse_is_refused(cache, embedded) -> None:
    def numbers():
        yield 1

    async def coroutine():
        pass

    memoize = partial(cache.memoize, ttl=1)
    for attempt, message in [
        (lambda: memoize(ttl=0), "ttl"),
        (lambda: memoize(lease="long"), "lease"),
        (lambda: memoize(timeout=-1), "timeout"),
        (lambda: memoize(takeover_after=0), "takeover_after"),
        (lambda: memoize(key="users"), "expected a function"),
        (lambda: memoize(name="n" * 201)(abs), "201 bytes"),
        (lambda: memoize()(lambda: 1), "pass name="),
        (lambda: memoize()(numbers), "generator"),
        (lambda: memoize()(classmethod(abs)), "above the memoize decorator"),
        (lambda: memoize(name="f")(lambda: coroutine())(), "async def"),
        (lambda: memoize(name="f")(lambda: {1})(), "cannot encode"),
        (lambda: embedded.bucket("cache").memoize(ttl=1)(abs)(1), 'codec="json"'),
    ]:
        with pytest.raises(huton.InvalidRequest, match=message):
            attempt()


@pytest.mark.real_time
def test_closures_share_results_only_if_they_capture_the_same(cache) -> None:
    calls = 0

    def loader(tenant):
        @cache.memoize(ttl=600)
        def load():
            nonlocal calls
            calls += 1
            return tenant["name"]

        return load

    tenant = {"name": "a"}
    load = loader(tenant)
    assert (load(), loader({"name": "b"})(), loader({"name": "a"})(), calls) == ("a", "b", "a", 2)
    tenant["name"] = "c"
    assert load() == "c"
    load.invalidate()
    assert cache.count() == 0


@pytest.mark.real_time
@pytest.mark.parametrize("kind", [iter, list])
def test_a_call_without_a_safe_key_runs_uncached_with_one_warning(cache, kind) -> None:
    rows = kind([1, 2])

    @cache.memoize(ttl=600)
    def read():
        return (rows.pop(0) if isinstance(rows, list) else next(rows),)

    with pytest.warns(RuntimeWarning, match="read is not cached.*captures.*name=") as caught:
        assert [read(), read()] == [[1], [2]]
    assert [warning.filename for warning in caught] == [__file__]
    assert [key for key in cache if not key.endswith(b":computing")] == []


@pytest.mark.real_time
def test_invalidate_works_through_an_instance(cache) -> None:
    @dataclass
    class Account:
        number: int

        @cache.memoize(ttl=600)
        def balance(self, year=2027):
            return year

        @cache.memoize(ttl=600)
        async def limit(this):  # noqa: N805  # the name must not matter
            return 1

    account = Account(7)
    Account(8).balance(2026)
    for arguments in [(2026,), (account, 2026)]:
        account.balance(2026)
        account.balance.invalidate(*arguments)
        assert cache.count() == 1
    asyncio.run(account.limit())
    asyncio.run(account.limit.invalidate())
    assert cache.count() == 1

    assert inspect.ismethod(account.balance)
    assert inspect.iscoroutinefunction(account.limit)
    assert list(inspect.signature(account.balance).parameters) == ["year"]
    assert weakref.WeakMethod(account.balance)() == account.balance != Account(7).balance


@pytest.mark.real_time
@pytest.mark.parametrize(
    "above", [classmethod, lambda method: wraps(method)(lambda self, year: method(self, year=year))]
)
def test_invalidate_works_on_a_method_below_another_decorator(cache, above) -> None:
    class Bank:
        @above
        @cache.memoize(ttl=600, key=lambda _, year=2027: year)
        def rate(self, year=2027):
            return year

    assert (Bank().rate(2026), cache.count()) == (2026, 1)
    Bank().rate.invalidate(2026)
    assert cache.count() == 0


@pytest.mark.real_time
def test_a_result_that_does_not_decode_is_replaced(any_cache) -> None:
    memoizer = any_cache.memoize(ttl=600, name="f")
    memoizer._with_coder(None)(lambda: b"not JSON")()
    assert [memoizer(lambda: 1)(), memoizer(lambda: 2)()] == [1, 1]


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize(("size", "size_limit"), [(9 << 20, 1 << 20), (20_000, 10_000)])
def test_a_result_that_is_too_large_is_returned(any_cache, caplog, size: int, size_limit: int | None) -> None:
    memoizer = any_cache.memoize(ttl=600, name="f")
    memoizer._with_coder(None)(lambda: b"an older result")()
    [key], large = any_cache, memoizer(lambda: "x" * size)
    any_cache.set_size_limit(size_limit)
    try:
        assert [len(large()), len(large())] == [size, size]
    finally:
        any_cache.set_size_limit(None)
    assert key not in any_cache
    assert large.skipped_writes() == caplog.text.count("cannot store a result of f") == 2


def test_an_index_on_the_bucket_does_not_break_calls(huton_cluster: SyncCluster, caplog) -> None:
    row = msgspec.defstruct("Row", [("number", int)])
    bucket = huton_cluster.bucket("cache", type=row)
    make = bucket.memoize(ttl=600, name="make")(lambda number: row(number))
    assert make(1) == row(1)

    bucket.create_index(huton.Index(row, "number"))

    assert [make(1), make(2), make(2)] == [row(1), row(2), row(2)]
    assert make.skipped_writes() == caplog.text.count("does not fit an index") == 2


@pytest.mark.real_time
def test_a_full_store_does_not_break_calls(tmp_path) -> None:
    with huton.sync.open(tmp_path, shared=False, **SMALL_QUOTA) as node:

        @node.bucket("cache", codec="json").memoize(ttl=600, name="square")
        def square(number):
            if number == 2:
                fill(node)
            return number**2

        assert [square(1), square(2), square(3), square(1)] == [1, 4, 9, 1]
        assert square.skipped_writes() == 2
        square.invalidate(1)


@pytest.mark.slow
@pytest.mark.parametrize(("processes", "tasks"), [(1, 8), (8, 1), (3, 3)])
@pytest.mark.parametrize("outcome", ["raises", "too large", "recovers"])
def test_waiters_do_not_fail_one_after_another(huton_cluster: SyncCluster, processes, tasks, outcome) -> None:
    calls, durations = [], []
    huton_cluster.bucket("cache").set_size_limit(10_000)

    async def program(node):
        @node.bucket("cache").memoize(ttl=600, name="rates")
        async def rates():
            calls.append(1)
            await trio.sleep(1)
            if outcome == "raises" or len(calls) == 1:
                raise TimeoutError
            return bytes(20_000 if outcome == "too large" else 1)

        async def call():
            started = trio.current_time()
            with suppress(TimeoutError):
                await rates()
            durations.append(trio.current_time() - started)

        async with trio.open_nursery() as nursery:
            for _ in range(tasks):
                nursery.start_soon(call)

    for number in range(processes):
        huton_cluster.start(program, on=huton_cluster.names[number % 3], loop="trio")
    huton_cluster.finished()
    assert len(durations) == processes * tasks
    assert max(durations) < 4
    assert (b"\0" in [entry.value for entry in huton_cluster.bucket("cache").scan()]) == (outcome == "recovers")


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_one_caller_in_the_cluster_computes(huton_cluster: SyncCluster, loop: str) -> None:
    calls, results = [], []

    async def program(node):
        @node.bucket("cache", codec="text").memoize(ttl=60, lease=1, name="report")
        async def report():
            calls.append(node.name)
            await (trio if loop == "trio" else asyncio).sleep(3)  # Longer than the lease, which is renewed.
            return node.name

        results.append(await report())

    for _ in range(3):
        huton_cluster.start(program, loop=loop)
    huton_cluster.finished()
    assert len(calls) == 1
    assert results == calls * 9


def test_a_trio_bucket_refuses_a_plain_function(huton_cluster: SyncCluster) -> None:
    async def program(node):
        with pytest.raises(huton.InvalidRequest, match="make it async"):
            node.bucket("cache").memoize(ttl=60)(abs)

    huton_cluster.start(program, loop="trio")
    huton_cluster.finished()


def slow_report(node, results: dict[str, str]) -> None:
    @node.bucket("cache", codec="text").memoize(ttl=600, lease=2, name="report")
    def report():
        time.sleep(5)
        return node.name

    results[node.name] = report()
    time.sleep(1)  # The marker is deleted in the background.


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_another_caller_takes_over_and_the_first_stores_nothing(huton_cluster: SyncCluster, fault: str) -> None:
    first, second = [name for name in huton_cluster.names if name != huton_cluster.leader]
    results: dict[str, str] = {}
    huton_cluster.start(slow_report, results, on=first)
    huton_cluster.sleep(1)
    huton_cluster.start(slow_report, results, on=second)
    if fault == "kill":
        huton_cluster.kill(first)
    else:
        getattr(huton_cluster, fault)(first, seconds=4.5 if fault == "pause" else 20)
    huton_cluster.sleep(30)
    assert results == ({second: second} if fault == "kill" else {first: first, second: second})
    assert [entry.value for entry in huton_cluster.bucket("cache").scan()] == [second.encode()]


def test_a_caller_whose_lease_expired_stores_nothing_even_without_a_successor(huton_cluster: SyncCluster) -> None:
    member = next(name for name in huton_cluster.names if name != huton_cluster.leader)
    results: dict[str, str] = {}
    huton_cluster.start(slow_report, results, on=member)
    huton_cluster.sleep(1)
    huton_cluster.pause(member, 6)
    huton_cluster.sleep(15)
    assert (results, huton_cluster.bucket("cache").count()) == ({member: member}, 0)


def test_a_call_without_a_quorum_raises_and_does_not_compute(huton_cluster: SyncCluster) -> None:
    def program(node):
        time.sleep(5)
        with pytest.raises(huton.NoLeader):
            node.bucket("cache").memoize(ttl=60, name="f")(lambda: pytest.fail("computed"))()

    huton_cluster.start(program, on=huton_cluster.names[0])
    huton_cluster.sleep(1)
    huton_cluster.kill(huton_cluster.names[1:])
    huton_cluster.finished()


@pytest.mark.slow
@simulate(seeds=5, faults="all", lasting=3)
async def test_no_call_returns_a_result_from_before_a_finished_invalidation(cluster) -> None:
    source, invalidated = [0], [0]

    async def program(node):
        @node.bucket("cache", codec="json").memoize(ttl=600, lease=1, name="read")
        async def read():
            version = source[0]
            await trio.sleep(0.3)
            return version

        for step in range(4):
            if node.name == cluster.names[0]:
                source[0] += 1
                await read.invalidate()
                invalidated[0] = source[0]
                await trio.sleep(0.2 + 0.1 * step)
            else:
                at_least = invalidated[0]
                assert await read() >= at_least
                await trio.sleep(0.1)

    cluster.start(program)
    await cluster.finished(200)


@pytest.mark.slow
@pytest.mark.real_time
def test_a_large_result_is_stored_in_parts(any_cache) -> None:
    memoizer, text = any_cache.memoize(ttl=6000, name="f"), "1234567" * 1_300_000

    @memoizer
    async def small():
        return "small"

    assert {memoizer(lambda: text)(), memoizer(lambda: "small")(), asyncio.run(small())} == {text}
    [key] = any_cache
    assert 600 < any_cache.ttl(key) <= 6000
    asyncio.run(small.invalidate())
    assert any_cache.count() == 0
