"""A memoized function is no less available than the plain one: hung computations and outages, in virtual time."""

from __future__ import annotations

import time

import pytest
import trio

import huton
from huton.testing import SyncCluster


def start_callers(cluster, function, starts, *, is_one_process, **options):
    """Call the memoized *function* at the times *starts*. Return a dict that gets each call's duration and result."""
    outcomes = {}

    async def program(node, starts):
        memoized = node.bucket("cache", codec="json").memoize(name="f", **{"ttl": 600, **options})(function)

        async def call(start):
            await trio.sleep(start)
            began = trio.current_time()
            result = await memoized()
            outcomes[start] = round(trio.current_time() - began), result

        async with trio.open_nursery() as nursery:
            for start in starts:
                nursery.start_soon(call, start)

    cluster.bucket("cache").clear()
    for number, group in enumerate([starts] if is_one_process else [[each] for each in starts]):
        cluster.start(program, group, on=cluster.names[number % 3], loop="trio")
    return outcomes


def taking(*seconds):
    """Return a function whose calls take these times in turn. Each call returns its number."""
    durations = iter(enumerate(seconds, 1))

    async def function():
        number, duration = next(durations)
        await trio.sleep(duration)
        return number

    return function


each_layout = pytest.mark.parametrize("is_one_process", [True, False])


@pytest.mark.slow
def test_a_hung_computation_is_taken_over_by_default(huton_cluster: SyncCluster) -> None:
    outcomes = start_callers(huton_cluster, taking(3600, 0), [0, 1], is_one_process=False)
    huton_cluster.sleep(35)
    assert outcomes == {1: (29, 2)}


@pytest.mark.slow
@each_layout
def test_one_waiter_takes_over_and_later_misses_do_not_wait(huton_cluster: SyncCluster, is_one_process) -> None:
    function = taking(3600, 1, 0)
    outcomes = start_callers(
        huton_cluster, function, [0, 1, 2, 7], is_one_process=is_one_process, takeover_after=3, ttl=2
    )
    huton_cluster.sleep(9)
    assert outcomes == {1: (3, 2), 2: (2, 2), 7: (0, 3)}


@each_layout
def test_a_slow_computation_stores_its_result_after_a_takeover(huton_cluster: SyncCluster, is_one_process) -> None:
    """Otherwise each takeover would make the previous computation useless, and none would ever be stored."""
    outcomes = start_callers(huton_cluster, taking(3, 3), [0, 1, 4], is_one_process=is_one_process, takeover_after=2)
    huton_cluster.sleep(7)
    assert [outcomes[start][1] for start in (0, 1, 4)] == [1, 2, 1]


@each_layout
def test_no_caller_waits_for_a_long_line_of_hung_computations(huton_cluster: SyncCluster, is_one_process) -> None:
    starts = [0, 0.2, 0.4, 0.6, 0.8]
    function = taking(3600, 3600, 3600, 3600, 0)
    outcomes = start_callers(huton_cluster, function, starts, is_one_process=is_one_process, takeover_after=2)
    huton_cluster.sleep(6)
    assert list(outcomes.values()) == [(4, 5)]


def test_takeovers_can_be_turned_off(huton_cluster: SyncCluster) -> None:
    outcomes = start_callers(huton_cluster, taking(31), [0, 1], is_one_process=True, takeover_after=None)
    huton_cluster.finished()
    assert outcomes == {0: (31, 1), 1: (30, 1)}


def test_invalidation_reaches_every_computation_of_a_takeover(huton_cluster: SyncCluster) -> None:
    outcomes = start_callers(huton_cluster, taking(4, 3), [0, 1], is_one_process=False, takeover_after=2)
    huton_cluster.sleep(3)
    huton_cluster.start(
        lambda node: node.bucket("cache").memoize(ttl=1, name="f")(lambda: b"").invalidate_all(), on="n3"
    )
    huton_cluster.finished()
    assert (len(outcomes), huton_cluster.bucket("cache").count()) == (2, 0)


@pytest.mark.parametrize("value", ["no", 1, None])
def test_fail_open_must_be_a_bool(huton_cluster: SyncCluster, value) -> None:
    with pytest.raises(huton.InvalidRequest, match=r"fail_open is .*: expected True or False"):
        huton_cluster.bucket("cache").memoize(ttl=60, fail_open=value)


def test_fail_open_computes_during_an_outage_and_caches_again_afterwards(huton_cluster: SyncCluster) -> None:
    def program(node):
        count = iter(range(100))
        function = node.bucket("cache", codec="json").memoize(ttl=60, name="f", fail_open=True)(lambda: next(count))
        assert [function(), function()] == [0, 0]
        time.sleep(3)
        assert function() == 1
        began = time.monotonic()
        assert [function(), function(), function.skipped_writes()] == [2, 3, 3]
        assert time.monotonic() - began < 0.1
        with pytest.raises(huton.NoLeader):
            function.invalidate()
        time.sleep(8)
        assert function() == 0

    huton_cluster.start(program, on="n1")
    huton_cluster.sleep(2)
    huton_cluster.partition("n1", seconds=15)
    huton_cluster.finished()


def test_a_miss_takes_two_writes_and_leaves_only_its_result(huton_cluster: SyncCluster) -> None:
    def program(node):
        cache, other = node.bucket("cache"), node.bucket("other")
        before = other.set("key", b"")
        cache.memoize(ttl=60, name="f")(lambda: b"result")()
        time.sleep(0.5)
        assert other.set("key", b"") - before - 1 == 2
        [key] = cache
        assert node.lock(b"memoize/cache/" + key).acquire(timeout=0)

    huton_cluster.start(program, on="n1")
    huton_cluster.finished()
