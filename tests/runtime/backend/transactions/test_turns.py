"""``transact`` stays fair on a hot key. Most of these tests run on a simulated cluster, in virtual time."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise
from math import inf
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import pytest
import trio

import huton
from huton._api.retries import ATTEMPTS_MAX, TURN_S
from huton._runtime.backend.transactions.turns import LINGER_NS, POLL_VALID_NS, Turns
from huton._server.http.locks import locks_json
from huton.core.kv.commands import Acquire, Release, Renew
from huton.core.kv.coordination.locks import scan_locks
from huton.core.kv.coordination.turns import turn_lock_name
from huton.core.kv.queries import TurnsQuery
from huton.testing import SyncCluster
from tests.runtime.backend.fake_cluster import S, about, bug, on_fake_cluster, settle, takes
from tests.support.waiting import DEADLINE_S

LATENCY_S = 0.4
"""The allowance for the writes that hand a turn over. With seed 1, a write takes about 40 ms."""


def add(transaction: Any, key: str = "n") -> None:
    transaction.bucket("b").increment(key)


class Commits:
    """Records the commits of callers that each keep running a transaction, until there are *total* commits."""

    def __init__(self, total: float) -> None:
        self.total = total
        self.callers: list[object] = []
        self.times: list[float] = []

    @property
    def are_missing(self) -> bool:
        return len(self.callers) < self.total

    def record(self, caller: object) -> None:
        if self.are_missing:
            self.callers.append(caller)
            self.times.append(time.monotonic())

    @property
    def rate(self) -> float:
        return (len(self.times) - 1) / (self.times[-1] - self.times[0])

    @property
    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in pairwise(self.times))

    def assert_fair(self, callers: int) -> None:
        counts = Counter(self.callers)
        assert len(counts) == callers, counts
        assert min(counts.values()) >= self.total / callers / 3, counts


async def keep_committing(node: Any, commits: Commits, function: Callable[..., Any] = add) -> None:
    caller = object()
    while commits.are_missing:
        await node.transact(function)
        commits.record(caller)


def keep_committing_in_thread(node: Any, commits: Commits) -> None:
    caller = object()
    while commits.are_missing:
        node.transact(add)
        commits.record(caller)


async def many_tasks(node: Any, commits: Commits, tasks: int) -> None:
    async with trio.open_nursery() as nursery:
        for _ in range(tasks):
            nursery.start_soon(keep_committing, node, commits)


@contextmanager
def simulated(seed: int = 1) -> Iterator[tuple[SyncCluster, str, str, str]]:
    """Yield a cluster, its leader and its followers. At the end, wait for the programs; ``Conflict`` fails the test."""
    with huton.testing.open_cluster(seed=seed) as cluster:
        cluster.bucket("b").get("n")
        assert cluster.leader is not None
        first, second = [name for name in cluster.names if name != cluster.leader]
        yield cluster, cluster.leader, first, second
        cluster.finished(within=300)


def turn_locks(node: Any) -> list[bytes]:
    return [name for name, _ in scan_locks(node._backend.replica.state())]


# ------------------------------------------------------------------ shares and rates


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("runtime", ["trio", "asyncio", "threads"])
def test_callers_on_three_nodes_get_a_third_of_an_equal_share(runtime: Any, seed: int) -> None:
    commits = Commits(45)
    with simulated(seed) as (cluster, *_):
        if runtime == "threads":
            cluster.start(keep_committing_in_thread, commits)
        else:
            cluster.start(keep_committing, commits, loop=runtime)

    commits.assert_fair(3)


@pytest.mark.slow
def test_one_follower_keeps_its_share_against_the_leader() -> None:
    """The queue is often empty for a moment, which must not let the leader's caller stop taking turns."""
    commits = Commits(200)
    with simulated(seed=2) as (cluster, leader, follower, _):
        cluster.start(keep_committing, commits, on=(leader, follower))

    assert min(Counter(commits.callers[50:]).values()) >= 50


@pytest.mark.slow
def test_shares_are_per_caller_and_not_per_process() -> None:
    commits = Commits(100)
    with simulated() as (cluster, leader, first, second):
        cluster.start(many_tasks, commits, 8, on=leader)
        cluster.start(keep_committing, commits, on=(first, second))

    commits.assert_fair(10)
    assert max(Counter(commits.callers).values()) <= 15


@pytest.mark.long
@pytest.mark.parametrize(("processes", "tasks"), [(1, 16), (16, 1)])
def test_48_callers_reach_a_quarter_of_the_rate_of_one_caller_at_the_leader(processes: int, tasks: int) -> None:
    alone, together = Commits(50), Commits(48 * 5)
    with simulated(seed=2) as (cluster, leader, *_):
        cluster.start(keep_committing, alone, on=leader)
        cluster.finished()
        for _ in range(processes):
            cluster.start(many_tasks, together, tasks)

    together.assert_fair(48)
    assert together.rate >= alone.rate / 4


def take_job(transaction: Any) -> None:
    jobs = transaction.bucket("jobs")
    jobs.delete(jobs.scan(limit=1)[0].key)


def add_both(transaction: Any) -> None:
    add(transaction, "m")
    add(transaction, "n")


def add_after_scan(transaction: Any) -> None:
    bucket = transaction.bucket("b")
    bucket.set("n", b"%d" % len(bucket.scan()))


def copy(transaction: Any) -> None:
    transaction.bucket("copies").set("n", transaction.bucket("b").get("n", b""))


@pytest.mark.slow
@pytest.mark.parametrize(
    "functions",
    [
        (take_job, take_job, take_job),
        (add, lambda transaction: add(transaction, "m"), add_both),
        (add, add_after_scan),
        (add, copy),
    ],
    ids=["scans", "two hot keys", "a scan over a hot key", "only reading the hot key"],
)
def test_other_shapes_of_transaction_do_not_starve(functions: tuple[Callable[[Any], None], ...]) -> None:
    """The first function runs at the leader, and the last one is at a disadvantage."""
    commits = [Commits(float("inf")) for _ in functions[1:]] + [Commits(8)]
    with simulated() as (cluster, *members):
        cluster.bucket("jobs").set_many({f"{number:03}": b"" for number in range(200)})
        for member, function, own in zip(members, functions, commits, strict=False):
            cluster.start(keep_committing, own, function, on=member)
        deadline = cluster.now + 6
        while commits[-1].are_missing and cluster.now < deadline:
            cluster.sleep(0.1)
        assert not commits[-1].are_missing
        for own in commits:
            own.total = 0


@pytest.mark.slow
def test_slow_function_gets_a_turn_that_is_long_enough() -> None:
    commits = Commits(float("inf"))

    async def slow_add(transaction: Any) -> None:
        add(transaction)
        await trio.sleep(1.5 * TURN_S)

    async def slow_caller(node: Any) -> None:
        with trio.fail_after(DEADLINE_S):
            await node.transact(slow_add)
        commits.total = 0

    with simulated() as (cluster, leader, follower, _):
        cluster.start(keep_committing, commits, on=leader)
        cluster.start(slow_caller, on=follower)


# ------------------------------------------------------------------ callers that die, hang or give up


async def hang_in_turn(node: Any, has_turn: list[bool]) -> None:
    """Call ``transact`` with a function that hangs as soon as it runs in a turn."""

    async def function(transaction: Any) -> None:
        add(transaction)
        if any(turn.granted.is_set() for queue in Turns.of(node._backend)._queues.values() for turn in queue):
            has_turn.append(True)
            await trio.sleep_forever()

    with trio.move_on_after(5):
        while True:
            await node.transact(function)


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "hanging"])
def test_caller_that_stops_in_its_turn_delays_the_others_by_about_a_second(is_killed: bool) -> None:
    commits, has_turn = Commits(30), list[bool]()
    with simulated() as (cluster, leader, first, second):
        cluster.start(keep_committing, commits, on=(leader, first))
        cluster.start(hang_in_turn, has_turn, on=second)
        while not has_turn and commits.are_missing:
            cluster.sleep(0.01)
        if is_killed:
            cluster.kill(second)
            cluster.sleep(3)
            cluster.restart(second)

    assert 0.8 < commits.longest_pause < 1 + LATENCY_S


@pytest.mark.slow
@pytest.mark.parametrize("delay", [1.0, 1.07, 1.14])
def test_process_that_dies_at_any_point_delays_the_others_by_about_a_second(delay: float) -> None:
    commits = Commits(70)
    with simulated() as (cluster, _, _, follower):
        cluster.start(many_tasks, commits, 2)
        cluster.sleep(delay)
        cluster.kill(follower, back_after=3)

    assert commits.longest_pause < 1 + LATENCY_S


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["trio", "asyncio", "threads"])
def test_caller_that_gives_up_does_not_delay_the_others(runtime: Any) -> None:
    """Calls are cancelled or time out at random points, or their function raises an error during the turn."""
    commits, random = Commits(50), Random(1)

    def unreliable(transaction: Any) -> None:
        add(transaction)
        if random.random() < 0.3:
            raise LookupError

    async def on_trio(node: Any) -> None:
        while commits.are_missing:
            with trio.move_on_after(random.uniform(0, 0.3)), suppress(LookupError):
                await node.transact(unreliable)

    async def on_asyncio(node: Any) -> None:
        while commits.are_missing:
            with suppress(TimeoutError, LookupError):
                await asyncio.wait_for(node.transact(unreliable), random.uniform(0, 0.3))

    def in_thread(node: Any) -> None:
        while commits.are_missing:
            with suppress(TimeoutError, LookupError):
                node.transact(unreliable, timeout=random.uniform(0, 0.3))

    with simulated() as (cluster, leader, first, second):
        cluster.start(keep_committing, commits, on=(leader, first))
        program = {"trio": on_trio, "asyncio": on_asyncio, "threads": in_thread}[runtime]
        cluster.start(program, on=second, loop=None if runtime == "threads" else runtime)

    assert commits.longest_pause < LATENCY_S


@pytest.mark.parametrize("keys", ["n", pytest.param("abcde", marks=pytest.mark.slow)])
def test_waiting_callers_get_an_error_when_the_quorum_is_lost(keys: str) -> None:
    failed_at: list[float] = []

    async def caller(node: Any, own_keys: str) -> None:
        with suppress(huton.NoLeader, huton.OutcomeUnknown):
            await keep_committing(
                node, Commits(float("inf")), lambda transaction: [add(transaction, key) for key in own_keys]
            )
        failed_at.append(cluster.now)

    async def program(node: Any) -> None:
        async with trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(caller, node, keys[number : number + 1] or keys)

    with simulated() as (cluster, _, first, second):
        cluster.start(program, on=(first, second))
        cluster.sleep(1.5 if len(keys) == 1 else 4)
        cluster.partition(*cluster.names)
        lost_at = cluster.now

    timeout = huton.Config(name="a", data_dir="none").request_timeout
    assert len(failed_at) == 20
    assert max(failed_at) - lost_at < 2 * timeout + 3


@pytest.mark.slow
@huton.testing.simulate(seeds=3, faults="crash partition pause", lasting=3)
async def test_turns_lose_no_update_under_faults(cluster: Any) -> None:
    results: list[int] = []

    async def caller(node: Any) -> None:
        for _ in range(10):
            results.append(await node.transact(lambda transaction: transaction.bucket("b").increment("n")))
            await trio.sleep(0.02)

    cluster.start(caller)
    cluster.start(caller)
    await cluster.finished(within=120)

    assert len(set(results)) == len(results) >= 60


# ------------------------------------------------------------------ what turns leave alone


@pytest.mark.slow
def test_plain_writes_and_other_keys_do_not_wait_for_a_turn() -> None:
    commits, has_turn = Commits(30), list[bool]()

    async def bystander(node: Any) -> None:
        with trio.fail_after(0.5):
            await node.bucket("b").increment("n")
            await node.transact(add, "other")
            await node.transact(lambda transaction: transaction.bucket("b").set("n", b"0"))
            await node.transact(copy)
            async with node.transaction() as transaction:
                add(transaction)

    with simulated() as (cluster, leader, first, _):
        cluster.start(keep_committing, commits, on=leader)
        cluster.start(hang_in_turn, has_turn, on=first)
        while not has_turn:
            cluster.sleep(0.01)
        cluster.sleep(0.2)
        cluster.start(bystander, on=leader)


@pytest.mark.slow
def test_turns_are_invisible_and_end_with_the_contention() -> None:
    commits, attempts = Commits(30), list[None]()

    async def observer(node: Any) -> None:
        had_locks = False
        async with node.bucket("b").watch() as watch:
            await watch.next()
            while commits.are_missing:
                assert [change.key for change in (await watch.next()).changes] == [b"n"]
                had_locks |= bool(turn_locks(node))
                assert locks_json(node._backend.replica.state(), 0, b"", 10) == []
        assert had_locks
        assert await node.buckets() == [b"b"]

    async def contend_and_continue_alone(node: Any) -> None:
        await keep_committing(node, commits)
        await keep_committing(node, Commits(15))
        assert turn_locks(node) == []
        await node.transact(lambda transaction: attempts.append(add(transaction)))

    with simulated() as (cluster, leader, first, second):
        cluster.start(observer, on=second)
        cluster.start(keep_committing, commits, on=first)
        cluster.start(contend_and_continue_alone, on=leader)

    assert len(attempts) == 1


@pytest.mark.slow
def test_conflict_says_how_often_the_transaction_was_tried() -> None:
    """A turn does not protect against plain writes: the commit's conditions decide."""
    calls: list[None] = []

    async def program(node: Any) -> None:
        async def interrupted(transaction: Any) -> None:
            calls.append(add(transaction))
            with huton.outside_transaction():
                await node.bucket("b").increment("n")

        with pytest.raises(huton.Conflict, match=r"nothing was written \(tried 50 times\)$") as caught:
            await node.transact(interrupted)
        assert caught.value.attempts == len(calls) == ATTEMPTS_MAX

    with simulated() as (cluster, leader, *_):
        cluster.start(program, on=leader)


# ------------------------------------------------------------------ the queues, request by request

NAME = turn_lock_name((b"b", b"n"))


async def use_turn(node, seconds=0.0):
    """Wait for a turn, and keep it for *seconds*. Return when it began, or None if it failed."""
    turn = Turns.of(node.backend).request(NAME)
    await turn.granted.wait()
    began_at = None if turn.has_failed else trio.current_time()
    assert turn.is_over == turn.has_failed
    await trio.sleep(seconds)
    turn.end()
    return began_at


async def poll(node):
    turns = Turns.of(node.backend)
    while not turns.is_poll_due:
        await trio.sleep(0.002)
    turns.poll_soon()
    await settle()
    return turns.is_contended(NAME)


@pytest.mark.parametrize(("has_polled", "expected"), [(False, [0, 2, 6, 4]), (True, [0, 2, 4, 6])])
@on_fake_cluster
async def test_a_process_keeps_the_lock_for_new_callers_unless_it_knows_of_another_process(
    cluster, has_polled, expected
):
    first, second = cluster.node(), cluster.node()
    calls = [cluster.start(use_turn, first, 2), cluster.start(use_turn, first, 2)]
    for node in (second, first):
        await settle()
        calls.append(cluster.start(use_turn, node, 2))
    Turns.of(first.backend).request(NAME).end()
    assert not has_polled or await poll(first)
    began_at = [await call.result() for call in calls]

    assert [*sorted(began_at[:2]), *began_at[2:]] == list(map(about, expected))
    await settle()
    assert (turn_locks(first), first.backend.tasks, second.backend.tasks) == ([], [], [])
    assert not Turns.of(second.backend).are_in_use
    with takes(0):
        await first.stop()


@on_fake_cluster
async def test_a_turn_ends_at_its_limit(cluster):
    node = cluster.node()
    turn = Turns.of(node.backend).request(NAME)
    await turn.granted.wait()
    turn.limit(3)

    assert (await use_turn(node), turn.is_over, turn.has_failed) == (about(3), True, False)


@pytest.mark.parametrize(("is_remote", "held", "expected"), [(False, 2, 2), (True, 0.5, 0.5), (True, 2, 2.3)])
@on_fake_cluster
async def test_the_first_caller_starts_when_the_lock_looks_free(cluster, is_remote, held, expected):
    """A remote client cannot tell that from the end of a long poll, and so waits for the grant after a long wait."""
    node = cluster.node()
    node.backend.is_remote = is_remote
    cluster.start(use_turn, cluster.node(), held)
    await settle()
    call = cluster.start(use_turn, node)
    await settle()
    node.delay(0.3, Acquire)

    assert await call.result() == about(expected)


@on_fake_cluster
async def test_an_early_start_ends_the_turn_if_another_process_gets_the_lock(cluster):
    node = cluster.node()
    cluster.start(use_turn, cluster.node(), 0.5)
    await settle()
    turn = Turns.of(node.backend).request(NAME)
    await settle()
    node.delay(1.5, Acquire)
    cluster.start(use_turn, cluster.node(), 5)
    await trio.sleep(3)

    assert (turn.granted.is_set(), turn.is_over, turn.has_failed) == (True, True, False)


@pytest.mark.parametrize(
    ("kind", "error", "after", "seconds"),
    [
        (Acquire, huton.NoLeader, 0.5, 0.5),
        (Acquire, trio.ClosedResourceError, 0.5, 0.5),
        (Acquire, bug, 0.5, 0.5),
        (Renew, huton.PermissionDenied, 0, 1 / 3),
        (Renew, huton.NoLeader, 0, 0.99),
    ],
)
@on_fake_cluster
async def test_all_callers_proceed_if_the_lock_fails(cluster, kind, error, after, seconds):
    node = cluster.node()
    node.fail(bug() if error is bug else error, kind, times=inf, after=after)
    Turns.of(node.backend).request(NAME)
    with takes(seconds):
        assert await use_turn(node) is None

    assert cluster.take_logs() == ["ERROR"] * (error is bug)


@on_fake_cluster
async def test_callers_proceed_if_the_release_hangs_or_the_node_closes(cluster):
    node = cluster.node()
    node.delay(inf, Release)
    await use_turn(node)
    await settle()
    assert (await use_turn(node), trio.current_time()) == (None, about(1))
    for how in ("stop", "kill"):
        node = cluster.node()
        Turns.of(node.backend).request(NAME)
        waiting = cluster.start(use_turn, node)
        await settle()
        with takes(0):
            await getattr(node, how)()
            assert await waiting.result() is None
        assert bool(node.sent(Release)) == (how == "stop")
        with pytest.raises(huton.Closed):
            Turns.of(node.backend).request(NAME)


@on_fake_cluster
async def test_a_poll_reports_only_other_processes_and_its_result_lingers(cluster):
    node, other = cluster.node(), cluster.node()
    turns = Turns.of(node.backend)
    assert not (await poll(node) or turns.are_in_use)
    own = cluster.start(use_turn, node, 0.1)
    await settle()
    assert await poll(node)
    await own.result()
    assert not turns.is_contended(NAME)
    for pause, is_contended in ((LINGER_NS // 2, True), (LINGER_NS, False), (POLL_VALID_NS, False)):
        call = cluster.start(use_turn, other, 0.05)
        await settle()
        assert await poll(node)
        await call.result()
        await trio.sleep(pause / S)
        turns.poll_soon()
        assert turns.are_in_use == (pause < POLL_VALID_NS)
        assert await poll(node) == is_contended


@pytest.mark.parametrize(
    ("round_trip", "error", "is_contended", "pause"),
    [
        (0.005, None, False, 0.05),
        (0.1, None, False, 0.2),
        (0.1, None, True, 0.01),
        (0.005, huton.NoLeader, False, 0.04),
    ],
)
@on_fake_cluster
async def test_the_pause_between_two_polls(cluster, round_trip, error, is_contended, pause):
    node = cluster.node()
    turns = Turns.of(node.backend)
    await poll(node)
    if is_contended:
        cluster.start(use_turn, cluster.node(), inf)
    await trio.sleep(0.1)
    node.fail(error, TurnsQuery, after=round_trip - 0.002)
    for seconds in (round_trip / 2, round_trip / 2 + 0.9 * pause):
        turns.poll_soon()
        await trio.sleep(seconds)
        assert not turns.is_poll_due
    await trio.sleep(0.2 * pause)

    assert (turns.is_poll_due, len(node.sent(TurnsQuery))) == (True, 2)


# ------------------------------------------------------------------ real nodes


@pytest.mark.real_time
def test_closing_the_node_ends_the_wait_for_a_turn(tmp_path: Path) -> None:
    config = huton.Config(
        name="one",
        data_dir=tmp_path / "one",
        bind="127.0.0.1:0",
        expect=1,
        request_timeout=DEADLINE_S,
        view_age_max=DEADLINE_S,
    )
    commits = Commits(float("inf"))

    async def caller(node: huton.Node) -> None:
        # A read that is pending when the node stops raises NoLeader, and a write raises OutcomeUnknown.
        with pytest.raises((huton.Closed, huton.NoLeader, huton.OutcomeUnknown)):
            await keep_committing(node, commits)

    async def main() -> None:
        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery, huton.open_node(config) as node:
                for _ in range(8):
                    nursery.start_soon(caller, node)
                async with node.bucket("b").watch() as watch:
                    while len(commits.callers) < 20:
                        await watch.next()

    trio.run(main)


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True], ids=["embedded", "shared"])
def test_threads_of_a_node_and_of_remote_clients_take_turns(tmp_path: Path, shared: bool) -> None:
    config = huton.Config(
        name="one",
        data_dir=tmp_path / "one",
        bind="127.0.0.1:0",
        expect=1,
        shared=shared,
        request_timeout=DEADLINE_S,
        view_age_max=DEADLINE_S,
    )
    commits, start = Commits(150), Event()

    def caller(node: Any) -> None:
        start.wait()
        keep_committing_in_thread(node, commits)

    with huton.sync.open_node(config) as node, ExitStack() as stack:
        node.wait_ready()
        clients = [
            stack.enter_context(huton.sync.connect(str(node.address), request_timeout=DEADLINE_S)) for _ in range(2)
        ]
        with ThreadPoolExecutor(6) as pool:
            futures = [pool.submit(caller, each) for each in (node, *clients) * 2]
            start.set()
        assert [future.result() for future in futures] == [None] * 6

    commits.assert_fair(6)
