"""When ``transact`` tries again, and for which keys it takes turns. ``test_turns.py`` measures the fairness."""

from __future__ import annotations

from itertools import pairwise
from math import inf

import pytest
import trio

import huton
from huton import Closed, Conflict, NoLeader
from huton._api.retries import ATTEMPTS_MAX, TURNS_MAX, run_with_retries
from huton._runtime.backend.transactions.turns import Turns
from huton.core.kv.commands import Acquire, Release, TransactionCommand
from huton.core.kv.coordination.locks import scan_locks
from huton.core.kv.coordination.turns import turn_lock_name
from tests.runtime.backend.fake_cluster import about, on_fake_cluster, settle, takes

pytestmark = pytest.mark.slow


class Caller:
    """A process whose transactions increment keys. Its backoff is always the longest one.

    Attributes:
        times, turns: for each attempt, when it began, and which turn locks were held soon afterwards.
    """

    def __init__(self, cluster):
        self.node, self.other = cluster.node(), cluster.node().bucket("b")
        self.times, self.turns, self.backoffs = [], [], []
        self._cluster = cluster
        self.node.backend.random.uniform = lambda low, high: self.backoffs.append((low, high)) or high

    async def transact(self, conflicts, *, last="n", seconds=(), limit=None, before=lambda _: None):
        """Conflict on each key of *conflicts* in one attempt, and then change *last*. Return the number of attempts."""

        async def function(transaction):
            number = len(self.times)
            self.times.append(trio.current_time())
            before(transaction)
            key = conflicts[number] if number < len(conflicts) else last
            transaction.bucket("b").increment(key)
            await trio.sleep(seconds[number] if number < len(seconds) else 0.004)
            self.turns.append(held_turns(self._cluster))
            if number < len(conflicts):
                with huton.outside_transaction():
                    await self.other.increment(key)
            return number + 1

        return await run_with_retries(self.node.tries(limit), None, None, function)


def held_turns(cluster):
    return {name for name, lock in scan_locks(cluster.store.state()) if lock.until > cluster.store.cluster_time}


def turns_on(keys):
    return {turn_lock_name((b"b", key.encode())) for key in keys}


async def hold_turn(cluster, key, seconds):
    turn = Turns.of(cluster.node().backend).request(*turns_on(key))
    await turn.granted.wait()
    turn.limit(seconds)


# ------------------------------------------------------------------- backoff and limits


@on_fake_cluster
async def test_without_turns_the_backoff_doubles_until_the_last_attempt(cluster, monkeypatch):
    caller = Caller(cluster)
    monkeypatch.setattr("huton._api.retries.OPTIMISTIC_ATTEMPTS", inf)
    with pytest.raises(Conflict, match="tried 50 times") as caught:
        await caller.transact("n" * 60)

    assert caught.value.attempts == len(caller.times) == ATTEMPTS_MAX
    assert caller.backoffs == [(0, min(0.002 * 2**number, 0.25)) for number in range(ATTEMPTS_MAX - 1)]
    assert caller.times[-1] - caller.times[-2] == about(0.25)
    assert not caller.node.sent(Acquire)


@pytest.mark.parametrize(("limit", "attempts", "tried"), [(0, 1, "once"), (1.5, 2, "2 times")])
@on_fake_cluster
async def test_no_attempt_follows_a_conflict_after_the_timeout(cluster, limit, attempts, tried):
    with pytest.raises(TimeoutError, match=f"tried {tried}") as caught:
        await Caller(cluster).transact("nnn", seconds=[1, 1, 1], limit=limit)

    assert caught.value.__cause__.attempts == attempts


@pytest.mark.parametrize("others", [[], [KeyError()]])
@on_fake_cluster
async def test_a_group_is_retried_only_if_it_has_nothing_but_conflicts(cluster, others):
    errors = [ExceptionGroup("", [Conflict(""), *others]), ExceptionGroup("", [Conflict("")]), Conflict("")]

    def function(_):
        if errors:
            raise errors.pop()

    call = cluster.start(cluster.node().transact, function)
    await trio.sleep(1)

    assert (errors, type(call.outcome)) == ([], ExceptionGroup if others else type(None))


# ------------------------------------------------------------------- taking turns


@on_fake_cluster
async def test_a_caller_takes_a_turn_after_two_conflicts_and_keeps_it_for_three_more(cluster):
    caller = Caller(cluster)
    assert await caller.transact("n" * 7, before=lambda transaction: transaction.bucket("b").increment("quiet")) == 8
    await settle()

    assert caller.turns == [set()] * 2 + [turns_on("n")] * 6
    assert [sum(time < began for time in caller.node.times(Release)) for began in caller.times] == [0] * 6 + [1, 2]
    assert caller.times[3] - caller.times[2] == pytest.approx(0.02, abs=0.005), "others get time to notice the turn"
    assert held_turns(cluster) == set()


@on_fake_cluster
async def test_a_caller_joins_the_queue_after_one_conflict_if_others_are_in_it(cluster):
    caller = Caller(cluster)
    await hold_turn(cluster, "n", 3)

    async def copy(transaction):
        transaction.bucket("copies").set("n", transaction.bucket("b").get("n", b""))
        caller.times.append(trio.current_time())
        await settle()
        if len(caller.times) == 1:
            with huton.outside_transaction():
                await caller.other.increment("n")

    await caller.node.transact(copy)

    assert caller.times == [about(0), about(3)]


@pytest.mark.parametrize(("previous", "limit"), [(0.1, 1), (2, 4), (8, 10)])
@on_fake_cluster
async def test_a_turn_lasts_twice_as_long_as_the_previous_attempt_within_limits(cluster, previous, limit):
    caller = Caller(cluster)
    await caller.transact("nnn", seconds=[0, previous, 20])

    assert caller.node.times(Release)[0] - caller.times[2] == about(limit)
    assert caller.turns[2:] == [set(), turns_on("n")], "the next attempt waits for a new turn"


@on_fake_cluster
async def test_a_caller_keeps_turns_on_the_keys_that_were_contended_last(cluster):
    caller, keys = Caller(cluster), "abcdefghijkl"
    await caller.transact(keys, seconds=[0.01] * 13)

    assert caller.turns[-1] == turns_on(keys[-TURNS_MAX:])


@on_fake_cluster
async def test_callers_that_meet_keys_in_opposite_orders_do_not_wait_for_each_other(cluster):
    calls = [cluster.start(Caller(cluster).transact, keys, last=keys[0]) for keys in ("aab", "bba")]
    for call in calls:
        await call.result()

    assert trio.current_time() < 0.5


@pytest.mark.parametrize(("stop", "written", "inside"), [("d", "abcd", "bc"), (None, "abcdefghijkl", "bcdefgh")])
@on_fake_cluster
async def test_a_scan_takes_a_turn_on_its_range_and_then_on_the_keys_that_it_writes_there(
    cluster, stop, written, inside
):
    def scan_and_write(transaction):
        transaction.bucket("b").scan(start="b", stop=stop)
        transaction.bucket("a").increment("c")
        for key in written:
            transaction.bucket("b").increment(key)

    caller, on_range = Caller(cluster), {turn_lock_name((b"b", b"b", stop and stop.encode()))}
    await caller.transact("cccc", last="c", before=scan_and_write)

    assert caller.turns == [set(), set(), on_range, *[on_range | turns_on(inside)] * 2]


@on_fake_cluster
async def test_without_a_quorum_a_caller_waits_for_only_one_of_its_turns(cluster):
    caller = Caller(cluster)
    caller.node.fail(NoLeader, Acquire, times=inf, after=1)
    await caller.transact("aabc")

    assert [round(later - earlier) for earlier, later in pairwise(caller.times)] == [0, 1, 1, 1]


@pytest.mark.parametrize("when", ["waiting", "in its turn"])
@on_fake_cluster
async def test_a_cancelled_caller_gives_up_its_turn(cluster, when):
    if when == "waiting":
        await hold_turn(cluster, "n", 0.4)
    caller = Caller(cluster)
    with trio.move_on_after(0.2):
        await caller.transact("nn", seconds=[0.01, 0, inf])
    await trio.sleep(0.3)

    assert (len(caller.node.sent(Release)), held_turns(cluster)) == (1, set())


# ------------------------------------------------------------------- deferrals


@pytest.mark.parametrize(("limit", "times"), [(None, [0, 3]), (1, [0, 1]), (0.002, [0])])
@on_fake_cluster
async def test_a_caller_without_a_conflict_waits_for_the_turns_of_others_until_its_timeout(cluster, limit, times):
    caller = Caller(cluster)
    await hold_turn(cluster, "n", 3)
    await caller.transact("", limit=limit)

    assert caller.times == list(map(about, times))
    assert (len(caller.node.sent(TransactionCommand)), await caller.other.get("n")) == (1, b"1")


@on_fake_cluster
async def test_a_deferral_is_not_a_conflict_even_if_the_timeout_has_passed_since(cluster):
    await hold_turn(cluster, "n", 3)
    policy = cluster.node().tries(1)
    with pytest.raises(Conflict) as caught:
        async with policy.new_attempt(None, None) as transaction:
            transaction.bucket("b").increment("n")
            await settle()
    with pytest.raises(Closed):
        transaction.bucket("b").get("n")
    await trio.sleep(1)

    with takes(0):
        await policy.wait_before_retry(caught.value)


@on_fake_cluster
async def test_a_function_that_raises_in_its_first_turn_gives_it_up(cluster):
    caller = Caller(cluster)
    await hold_turn(cluster, "n", 0.1)
    with pytest.raises(IndexError):
        await caller.transact("", before=lambda _, once=[0]: once.pop())
    await settle()

    assert (caller.times, held_turns(cluster)) == ([about(0), about(0.1)], set())


@on_fake_cluster
async def test_only_a_read_and_a_write_of_the_contended_key_wait_for_a_turn(cluster):
    async def call(function):
        async def slowly(transaction):
            function(transaction.bucket("b"))
            await trio.sleep(0.004)

        with takes(0):
            await node.transact(slowly)

    node = cluster.node()
    await hold_turn(cluster, "n", 3)
    await call(lambda bucket: bucket.increment("other"))
    await call(lambda bucket: bucket.set("n", b"1"))
    await call(lambda bucket: bucket.set("copy", bucket.get("n")))
    await call(lambda bucket: (bucket.increment("n"), bucket._transaction.close()))
    assert Turns.of(node.backend).are_in_use

    with takes(3 - trio.current_time()):
        await node.transact(lambda transaction: transaction.bucket("b").increment("n"))


@on_fake_cluster
async def test_a_function_that_picks_another_contended_key_each_time_is_deferred_only_twice(cluster):
    node, keys = cluster.node(), list("abcd")

    async def function(transaction):
        transaction.bucket("b").increment(keys.pop(0))
        await settle()

    for seconds, key in enumerate(keys, 1):
        await hold_turn(cluster, key, seconds)
    await node.transact(function)

    assert [entry.key for entry in await node.bucket("b").scan()] == [b"c"]


@on_fake_cluster
async def test_a_thread_may_skip_the_event_loop_only_while_nobody_takes_turns(cluster):
    node, scheduled = cluster.node(), []

    def try_begin():
        buffer = node.tries().new_attempt(None, None)._buffer
        has_begun = buffer.try_begin((cluster.store.revision, 0), scheduled.append)
        assert (buffer.is_open, buffer.needs_loop) == (has_begun, not has_begun)
        return has_begun

    assert not try_begin(), "only the event loop may create the queues"
    await node.transact(lambda _: None)
    assert (try_begin(), scheduled) == (True, [])
    await settle()
    await hold_turn(cluster, "n", 3)
    await trio.sleep(0.1)
    assert try_begin()
    scheduled.pop()()
    await settle()

    assert not try_begin()
