"""Ctrl-C at any point of a trio program comes out as ``KeyboardInterrupt``, and leaves its cleanup a working node."""

from __future__ import annotations

import dis
import signal
import sys
from contextlib import aclosing, asynccontextmanager, contextmanager
from itertools import count
from pathlib import Path
from random import Random

import pytest
import trio

import huton
from huton._runtime.eventloop.interrupts import ProtectedNursery
from tests.guarantees.mode_parity.cases import PATIENT, address
from tests.support.long_timeouts import LEASE_S, raise_waits
from tests.support.waiting import DEADLINE_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real_time,
    # Ctrl-C may come between the call of the program's function and the ``await`` of its result.
    pytest.mark.filterwarnings("ignore:coroutine '(use_each_feature|square_of).<locals>.* was never awaited"),
]

PACKAGE = f"{Path(huton.__file__).parent}/"
TRIO = f"{Path(trio.__file__).parent}/"
RESUME = dis.opmap["RESUME"]
MODES = ("embedded", "shared", "connect")


@pytest.fixture(autouse=True)
def _let_trio_handle_ctrl_c(monkeypatch):
    raise_waits(monkeypatch)
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


@asynccontextmanager
async def open_node(mode, path):
    """In the mode "connect", the member runs in the same event loop, so Ctrl-C also meets its server."""
    settings = {"bind": address(), "client_token": "secret"} if mode == "connect" else {}
    async with huton.open(path, shared=mode == "shared", **settings, **PATIENT) as node:
        if mode == "connect":
            async with huton.connect(node.address, token="secret", **PATIENT) as client:
                yield client
        else:
            yield node


@contextmanager
def profiled(function):
    sys.setprofile(function)
    try:
        yield
    finally:
        sys.setprofile(None)


def press_ctrl_c(frame):
    """Call the handler as Python does if the signal arrives in *frame*."""
    signal.getsignal(signal.SIGINT)(signal.SIGINT, frame)


async def square_of(bucket, number):
    @bucket.memoize(ttl=None, name="square")
    async def square(number):
        return b"%d" % (number * number)

    return await square(number)


async def use_each_feature(node, name, popped):
    bucket = node.bucket(name)

    async def transfer(transaction):
        await bucket.within(transaction).get("count")
        transaction.bucket(name).set("transferred", b"")

    async def run_job(job):
        await bucket.increment("count")
        await job.release()
        stop.set()

    stop = trio.Event()
    async with node.lock(name, ttl=LEASE_S), bucket.watch() as watch, node.subscribe(name) as messages:
        popped.append(await bucket.as_deque("deque").popleft(timeout=None))
        await node.queue(name, lease=LEASE_S).work(run_job, stop=stop)
        await node.transact(transfer)
        await anext(watch)
        await node.publish(name, b"")
        await anext(messages)
        await square_of(bucket, 3)
        await bucket.count()
    async with node.semaphore(f"{name} permit", 1, ttl=LEASE_S), bucket.mirror("count"):
        await node.rate_limit(name, 1)
        await anext(bucket.keys())
    async with node.queue(f"{name} timer").periodic("timer", b"", every=LEASE_S), node.transaction() as transaction:
        transaction.bucket(name).set("transferred", b"")
    async with aclosing(node.lead(name, ttl=LEASE_S)) as terms, await anext(terms), aclosing(node.backup()) as blocks:
        await anext(blocks)


async def interrupt_at(node, name, number, *, unprotected=False):
    """Press Ctrl-C at the call or return *number* in huton or trio. Return the count of those, if it was too small.

    With *unprotected*, count only the points at which trio raises the interrupt at once.
    """
    bucket, queue, popped, events, where = node.bucket(name), node.queue(name, tries=1), [], count(), []
    await bucket.as_deque("deque").append(b"element")
    await queue.put(b"job")

    def on_event(frame, event, _):
        # No handler runs when a coroutine is suspended or resumed by an exception, which are events too.
        is_possible = event == "c_return" or (event == "call" and frame.f_lasti <= frame.f_code.co_code.index(RESUME))
        if where or not (is_possible and frame.f_code.co_filename.startswith((PACKAGE, TRIO))):
            return
        # This function has the protection of *frame*.
        if not (unprotected and trio.lowlevel.currently_ki_protected()) and next(events) == number:
            where.append(f"Ctrl-C in {frame}")
            press_ctrl_c(frame)

    is_interrupted = False
    try:
        with profiled(on_event):
            await use_each_feature(node, name, popped)
        await trio.lowlevel.checkpoint()
    except KeyboardInterrupt:
        is_interrupted = True

    assert is_interrupted == bool(where), where
    with trio.fail_after(DEADLINE_S):
        assert await bucket.increment("cleanups", 7) == 7, where
        assert await square_of(bucket, 3) == b"9", where
        async with node.lock(name), node.semaphore(f"{name} permit", 1), await queue.take() as job:
            assert job.attempt == 1, where
        assert popped or await bucket.as_deque("deque").popleft(timeout=None) == b"element", where
    return next(events)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("rounds", [12, pytest.param(150, marks=pytest.mark.long)])
def test_ctrl_c_at_any_point(mode, rounds, tmp_path):
    async def main():
        async with open_node(mode, tmp_path) as node:
            await interrupt_at(node, "imports", -1)
            events = await interrupt_at(node, "count", -1)
            for number in Random(rounds).sample(range(events), rounds):
                await interrupt_at(node, str(number), number)

    trio.run(main)


@pytest.mark.long
def test_ctrl_c_at_each_unprotected_point(tmp_path):
    async def main():
        async with open_node("connect", tmp_path) as node:
            await interrupt_at(node, "imports", -1)
            events = await interrupt_at(node, "count", -1, unprotected=True)
            assert events > 100
            for number in range(events):
                await interrupt_at(node, str(number), number, unprotected=True)

    trio.run(main)


@pytest.mark.parametrize("mode", MODES)
def test_background_tasks_and_wakeups_are_protected(mode, tmp_path):
    checked, exposed = set(), set()

    def on_event(frame, event, _):
        if event != "call" or not trio.lowlevel.in_trio_task():
            return
        code = frame.f_code
        is_wakeup = not {"reschedule", "wait_task_rescheduled", "start_soon"}.isdisjoint(code.co_names)
        is_background = trio.lowlevel.current_task().name not in program_tasks
        if code.co_filename.startswith(PACKAGE) and (is_wakeup or is_background):
            checked.add(code.co_qualname)
            if not trio.lowlevel.currently_ki_protected():  # This function has the protection of *frame*.
                exposed.add(code.co_qualname)

    async def main():
        program_tasks.add(trio.lowlevel.current_task().name)
        with profiled(on_event):
            async with open_node(mode, tmp_path) as node:
                await node.bucket("b").as_deque("deque").append(b"element")
                await node.queue("b").put(b"job")
                await use_each_feature(node, "b", [])

    program_tasks = set()
    trio.run(main)

    assert {"TaskWaiter.wait", "Wakeup.wait", "Consumer._run"} <= checked
    assert exposed == {"_call_interruptibly"}


@pytest.mark.parametrize("caller", ["transact", "work", "memoize"])
def test_ctrl_c_ends_an_endless_loop_in_a_function_of_the_program(caller, tmp_path):
    async def function(_):
        signal.raise_signal(signal.SIGINT)
        pytest.fail("the interrupt waits for a checkpoint")

    async def main():
        async with open_node("embedded", tmp_path) as node:
            await node.queue("jobs").put(b"job")
            if caller == "transact":
                await node.transact(function)
            elif caller == "work":
                await node.queue("jobs").work(function)
            else:
                await node.bucket("cache").memoize(ttl=None)(function)(1)

    with pytest.raises(KeyboardInterrupt):
        trio.run(main)


def must_be_interrupted(*_):
    signal.raise_signal(signal.SIGINT)
    pytest.fail("the interrupt waits for a checkpoint")


class EndlessItems(dict):
    """A mapping that computes its items."""

    items = must_be_interrupted


ENDLESS_CODEC = (must_be_interrupted, bytes)
CALLS_WITH_ENDLESS_ARGUMENTS = {
    "put_many": lambda node: node.queue("jobs").put_many(map(must_be_interrupted, "a")),
    "get_many": lambda node: node.bucket("b").get_many(map(must_be_interrupted, "a")),
    "typed get_many": lambda node: node.bucket("b", codec="json").get_many(map(must_be_interrupted, "a")),
    "set_many": lambda node: node.bucket("b").set_many(EndlessItems()),
    "subscribe": lambda node: node.subscribe(patterns=map(must_be_interrupted, "a")),
    "extend": lambda node: node.bucket("b").as_deque("k").extend(map(must_be_interrupted, "a")),
    "update": lambda node: node.bucket("b").as_ranking("k").update(map(must_be_interrupted, "a")),
    "put": lambda node: node.queue("jobs", codec=ENDLESS_CODEC).put(1),
    "publish": lambda node: node.publish("channel", 1, codec=ENDLESS_CODEC),
    "append": lambda node: node.bucket("b", codec=ENDLESS_CODEC).as_deque("k").append(1),
}


@pytest.mark.parametrize("call", CALLS_WITH_ENDLESS_ARGUMENTS)
def test_ctrl_c_ends_an_endless_loop_in_an_iterator_or_encoder(call, tmp_path):
    async def main():
        async with open_node("embedded", tmp_path) as node:
            await CALLS_WITH_ENDLESS_ARGUMENTS[call](node)

    with pytest.raises(KeyboardInterrupt):
        trio.run(main)


@pytest.mark.parametrize("mode", MODES)
def test_ctrl_c_that_arrives_as_the_node_closes_still_releases_locks_and_jobs(mode, tmp_path):
    async def main():
        async with open_node(mode, tmp_path) as node:
            await node.lock("lock", ttl=LEASE_S).acquire()
            await node.queue("jobs").put(b"job")
            await node.queue("jobs").take()
            trio.lowlevel.enable_ki_protection(lambda: signal.raise_signal(signal.SIGINT))()

    async def reopen():
        async with open_node(mode, tmp_path) as node, node.lock("lock", timeout=0):
            assert await node.queue("jobs").take(timeout=0) is not None

    with pytest.raises(KeyboardInterrupt):
        trio.run(main)
    trio.run(reopen)


def test_starting_a_task_is_protected_even_if_the_caller_is_not():
    protected = []

    class Spawns(trio.abc.Instrument):
        def task_spawned(self, task):
            protected.append(trio.lowlevel.currently_ki_protected())

    async def child(task_status=trio.TASK_STATUS_IGNORED):
        task_status.started()

    async def main():
        trio.lowlevel.add_instrument(Spawns())
        async with ProtectedNursery() as nursery:
            nursery.start_soon(child)
            await nursery.start(child)

    trio.run(main)

    assert protected == [True, True]
