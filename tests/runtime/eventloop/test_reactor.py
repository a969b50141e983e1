"""The reactor: the order of actions and coroutines, and fairness between them and trio tasks."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, nullcontext
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from huton._runtime.eventloop import poller
from huton._runtime.eventloop.coroutines import CallbackFuture, InTask
from huton._runtime.eventloop.reactor import (
    BURST_ITERATIONS_MAX,
    BURSTS_MAX,
    BUSY_SLICE_S,
    LINGER_S,
    TASK_CHECK_INTERVAL_S,
    Reactor,
    ReactorWakeup,
)
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.node.system import system_env
from huton.config import Config
from huton.errors import NoLeader, Overloaded, RequestError
from tests.runtime.node.cluster import local_cluster
from tests.server.harness import open_servers, read_until
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@asynccontextmanager
async def running() -> AsyncIterator[Reactor]:
    reactor = Reactor(make_network().poller())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        yield reactor
        nursery.cancel_scope.cancel()


def make_network():
    return system_env(Config(name="n1", data_dir=Path("unused"))).network


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[trio.abc.Stream, trio.abc.Stream]]:
    """Yield both ends of a TCP connection."""
    network = make_network()
    [listener] = await network.listen("127.0.0.1", 0)
    near = await network.connect("127.0.0.1", network.bound_port(listener))
    far = await listener.accept()
    async with listener, near, far:
        yield near, far


async def test_end_actions_run_after_nested_actions() -> None:
    """So messages are sent before the reactor waits for the disk."""
    told = []
    async with running() as reactor:
        reactor.call_before_end(partial(told.append, "disk"))
        reactor.call_soon(lambda: reactor.call_soon(partial(told.append, "message")))
        await until(lambda: len(told) == 2, "both")
    assert told == ["message", "disk"]


async def test_poll_again_includes_new_input_in_the_same_iteration() -> None:
    """End actions caused by that input run too, since nothing else would trigger them. It polls again only once."""
    told = []
    async with running() as reactor, connected() as (near, far):
        with closing(reactor.open_stream(far)) as wire, closing(reactor.open_stream(near)) as other:
            if wire.socket is None:
                pytest.skip("nothing is polled here")

            def sync() -> None:
                told.append("sync")
                wire.listen(9, arrived)
                other.send_now(b"entry")
                reactor.poll_again()

            def arrived(data: bytes) -> None:
                told.append(data)
                reactor.call_before_end(sync)

            reactor.run_iteration(sync)
            assert told == ["sync", b"entry", "sync"]
            wire.listen(9, lambda _: None)


async def test_self_rescheduling_action_does_not_starve_tasks() -> None:
    """Both the action and trio's tasks keep running."""
    count = 0

    def again() -> None:
        nonlocal count
        count += 1
        reactor.call_soon(again)

    async with running() as reactor:
        again()
        for _ in range(3):
            before = count
            await until(lambda before=before: count > before, "the action to run again")
        assert count > 3


class BusyPoller:
    """A poller that records each *wait_s* and finds input; with *has_to_wait*, only if it waits."""

    def __init__(self, *, has_to_wait: bool = False) -> None:
        self.has_to_wait = has_to_wait
        self.waits: list[float] = []
        self.enough = lambda: None

    async def wait(self) -> None:
        await trio.lowlevel.checkpoint()

    def poll(self, wait_s: float = 0.0) -> bool:
        self.waits.append(wait_s)
        if len(self.waits) == 12:
            self.enough()
        return bool(wait_s) or not self.has_to_wait

    def close(self) -> None:
        pass


@pytest.mark.parametrize("others", ["idle", "due", "not asked"])
def test_reactor_lingers_only_if_allowed_and_no_task_is_due(others: str) -> None:
    poller = BusyPoller(has_to_wait=True)

    async def look() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep, 0.0005 if others == "due" else 60)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(Reactor(poller, lambda: others != "not asked").run)
            enough = trio.Event()
            poller.enough = enough.set
            await enough.wait()
            nursery.cancel_scope.cancel()

    # Use a frozen clock.
    trio.run(look, clock=trio.testing.MockClock())
    # The first poll does not wait.
    assert not poller.waits[0]
    assert any(poller.waits) is (others == "idle")


@pytest.mark.parametrize(("apart_s", "lingers"), [(0.0005, 5), (0.01, 1)])
def test_reactor_stops_lingering_after_input_that_comes_alone(apart_s: float, lingers: int) -> None:
    clock, waits = trio.testing.MockClock(), []

    class Alone(BusyPoller):
        async def wait(self) -> None:
            if len(self.waits) == 5:
                self.scope.cancel()
            self.waits.append(0)
            await trio.testing.wait_all_tasks_blocked()
            clock.jump(apart_s)

        def poll(self, wait_s: float = 0.0) -> bool:
            waits.append(wait_s)
            return False

    async def look() -> None:
        poller = Alone()
        with trio.CancelScope() as poller.scope:
            await Reactor(poller, lambda: True).run()

    trio.run(look, clock=clock)
    assert waits.count(LINGER_S) == lingers


@pytest.mark.parametrize("wanted", [False, True])
def test_busy_reactor_uses_long_slices_unless_tasks_ran_recently(wanted: bool) -> None:
    """Each iteration takes 0.1 ms here."""
    clock, stays = trio.testing.MockClock(), []

    class Busy(BusyPoller):
        async def wait(self) -> None:
            stays.append(len(self.waits) * 0.0001)
            self.waits.clear()
            await trio.testing.wait_all_tasks_blocked()
            if len(stays) == 3:
                self.scope.cancel()
            await trio.lowlevel.checkpoint()

        def poll(self, wait_s: float = 0.0) -> bool:
            clock.jump(0.0001)
            if wanted and len(stays) == 1:
                self.work.set()
            return super().poll(wait_s)

    async def look() -> None:
        poller = Busy()
        async with trio.open_nursery() as nursery:
            poller.scope, poller.work = nursery.cancel_scope, trio.Event()
            nursery.start_soon(poller.work.wait)
            nursery.start_soon(Reactor(poller, lambda: True).run)

    trio.run(look, clock=clock)
    assert stays[1:] == pytest.approx([0.0005, LINGER_S] if wanted else [BUSY_SLICE_S, BUSY_SLICE_S], abs=0.0006)


def test_reactor_checks_for_tasks_periodically_during_a_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    """It does not check before every wait, but a woken task need not wait for the end of the slice."""
    clock, looks, statistics = trio.testing.MockClock(), [], trio.lowlevel.current_statistics
    monkeypatch.setattr(trio.lowlevel, "current_statistics", lambda: looks.append(None) or statistics())

    class Busy(BusyPoller):
        async def wait(self) -> None:
            await trio.testing.wait_all_tasks_blocked()

        def poll(self, wait_s: float = 0.0) -> bool:
            clock.jump(0.00005)
            if trio.current_time() > 0.0035:
                self.work.set()
            return super().poll(wait_s)

    async def look() -> float:
        poller = Busy(has_to_wait=True)
        poller.work = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Reactor(poller, lambda: True).run)
            await poller.work.wait()
            nursery.cancel_scope.cancel()
        return trio.current_time()

    assert trio.run(look, clock=clock) <= 0.0036 + TASK_CHECK_INTERVAL_S
    assert len(looks) < 20


def test_continued_slice_rarely_checks_for_tasks_and_polls_once_per_arrival(monkeypatch) -> None:
    clock, looks, statistics = trio.testing.MockClock(), [], trio.lowlevel.current_statistics
    monkeypatch.setattr(trio.lowlevel, "current_statistics", lambda: looks.append(None) or statistics())
    stays = 0

    class Busy(BusyPoller):
        async def wait(self) -> None:
            nonlocal stays
            stays += 1
            if stays == 2:
                looks.clear()
                self.waits.clear()
            elif stays == 3:
                self.scope.cancel()
            await trio.testing.wait_all_tasks_blocked()

        def poll(self, wait_s: float = 0.0) -> bool:
            clock.jump(0.0002 if wait_s else 0)
            return super().poll(wait_s)

    poller = Busy(has_to_wait=True)

    async def look() -> None:
        with trio.CancelScope() as poller.scope:
            await Reactor(poller, lambda: True).run()

    trio.run(look, clock=clock)
    assert poller.waits.count(LINGER_S) >= 0.9 * BUSY_SLICE_S / 0.0002
    assert len(looks) <= BUSY_SLICE_S / TASK_CHECK_INTERVAL_S + 1
    assert poller.waits.count(0.0) <= len(looks) + 2


@pytest.mark.parametrize("apart_s", [0.0012, 0.002, 0.004, 0.01])
def test_task_woken_by_the_second_of_two_messages_runs_at_once(apart_s: float) -> None:
    """A follower sees this pattern: first the entry, then the reply."""
    clock, late = trio.testing.MockClock(), []

    class Twice(BusyPoller):
        arrivals, number, woken_at = 0, 0, 0.0

        async def wait(self) -> None:
            await trio.testing.wait_all_tasks_blocked()
            self.number += 1
            clock.jump(max(0, self.number * apart_s - trio.current_time()))
            self.arrivals = 2

        def poll(self, wait_s: float = 0.0) -> bool:
            if self.arrivals == 2 or (self.arrivals and wait_s):
                self.arrivals -= 1
                if not self.arrivals:
                    clock.jump(0.0003)
                    self.woken_at = trio.current_time()
                    self.work.set()
                return True
            clock.jump(wait_s)
            return False

    async def look() -> None:
        poller = Twice()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Reactor(poller, lambda: True).run)
            for _ in range(20):
                poller.work = trio.Event()
                await poller.work.wait()
                late.append(trio.current_time() - poller.woken_at)
            nursery.cancel_scope.cancel()

    trio.run(look, clock=clock)
    assert max(late) == 0


def test_busy_reactor_yields_even_with_a_frozen_clock() -> None:
    poller = BusyPoller()

    async def look() -> None:
        with trio.CancelScope() as scope:
            poller.enough = lambda: setattr(poller, "wait", trio.sleep_forever)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(Reactor(poller, lambda: True).run)
                await trio.testing.wait_all_tasks_blocked()
                scope.cancel()

    trio.run(look, clock=trio.testing.MockClock())
    assert 12 <= len(poller.waits) <= 2 * (1 + BURSTS_MAX * BURST_ITERATIONS_MAX)


async def test_yield_action_runs_once_after_a_burst() -> None:
    poller, seen = BusyPoller(), []
    reactor = Reactor(poller)
    poll = poller.poll

    def arrive(wait_s: float) -> bool:
        if not poller.waits:
            reactor.call_on_yield(lambda: seen.append(len(poller.waits)))
        return poll(wait_s)

    poller.poll = arrive
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        await until(lambda: seen, "the last action")
        nursery.cancel_scope.cancel()
    assert seen == [1 + BURST_ITERATIONS_MAX]


async def test_all_connections_are_read_before_any_receiver_runs() -> None:
    """A connection that gets data without a receiver is no longer polled."""
    order = []
    reactor = Reactor(make_network().poller())
    async with connected() as (near, far), connected() as (other_near, other_far):
        wires = [reactor.open_stream(far), reactor.open_stream(other_far)]

        def go_on(data: bytes) -> None:
            order.append((data, [wire.socket.receive(9) for wire in wires]))

        for wire, stream in zip(wires, (near, other_near), strict=True):
            wire.listen(9, go_on)
            await stream.send_all(b"a")
            await trio.lowlevel.wait_readable(wire.stream.fileno())
        reactor.run_iteration(lambda: None)
        assert order == [(b"a", [None, None])] * 2

        await near.send_all(b"b")
        await trio.lowlevel.wait_readable(far.fileno())
        assert [reactor._poller.poll() for _ in range(3)][-1] is False
        wires[0].listen(9, order.append)
        reactor.run_iteration(lambda: None)
        assert order[2:] == [b"b"]
        for wire in wires:
            wire.close()
    reactor._poller.close()


@pytest.mark.parametrize("polled", [True, False])
async def test_coroutine_echoes_large_data(polled: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Data that arrives between two receives is kept, and large sends complete."""
    if not polled:
        monkeypatch.delattr("select.epoll", raising=False)
    long = bytes(range(256)) * 40_000

    async def echo() -> int:
        size = 0
        while data := await wire.receive(100_000):
            size += len(data)
            await InTask(partial(trio.sleep, 0))
            await wire.send(data)
        return size

    async with running() as reactor, connected() as (near, far), trio.open_nursery() as nursery:
        with closing(reactor.open_stream(far)) as wire:
            assert (wire.socket is not None) is polled

            async def ask() -> None:
                await near.send_all(long)
                await near.send_eof()

            nursery.start_soon(ask)
            sizes: list[int] = []

            async def serve() -> None:
                sizes.append(await reactor.run_coroutine(echo()))
                await far.send_eof()

            nursery.start_soon(serve)
            assert await read_until(near) == long
            assert sizes == [len(long)]


@pytest.mark.parametrize("polled", [True, False])
@pytest.mark.parametrize("end", ["enough", "hung up", "error"])
async def test_receive_each_delivers_data_until_stop_eof_or_error(
    polled: bool, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not polled:
        monkeypatch.delattr("select.epoll", raising=False)
    taken = []

    def take(data: bytes) -> bool:
        taken.append(bytes(data))
        if data == b"b" and end == "error":
            raise LookupError("mine")
        return data != b"b" or end == "hung up"

    async with running() as reactor, connected() as (near, far):
        await near.send_all(b"abc")
        await near.send_eof()
        with closing(reactor.open_stream(far)) as wire:
            with pytest.raises(LookupError) if end == "error" else nullcontext():
                assert await reactor.run_coroutine(wire.receive_each(1, take)) is (end == "enough")
            assert b"".join(taken) + await reactor.run_coroutine(wire.receive(1)) == b"abc"
            assert len(taken) == (3 if end == "hung up" else 2)


async def test_large_reads_are_used_only_after_a_full_small_read(monkeypatch: pytest.MonkeyPatch) -> None:
    asked, arriving = [], [10, poller.SMALL_READ_BYTES, 1 << 18, 10, 10]

    def read(fileno: int, size: int) -> bytes:
        asked.append(size)
        return bytes(arriving.pop(0))

    async with running() as reactor, connected() as (_, far):
        with closing(reactor.open_stream(far)) as wire, monkeypatch.context() as patched:
            if wire.socket is None:
                pytest.skip("nothing is polled here")
            patched.setattr(poller, "_read", read)
            while arriving:
                wire.socket.receive(1 << 18)
    assert [size > poller.SMALL_READ_BYTES for size in asked] == [False, False, True, True, False]


async def test_coroutine_error_propagates_only_to_its_task() -> None:
    """The error may be raised before or after the first await."""

    async def fail(wait: bool) -> None:
        if wait:
            await wakeup.wait()
        raise LookupError("mine")

    async with running() as reactor, trio.open_nursery() as nursery:
        wakeup = ReactorWakeup(reactor)
        with pytest.raises(LookupError, match="mine"):
            await reactor.run_coroutine(fail(False))
        nursery.start_soon(trio.testing.wait_all_tasks_blocked)
        reactor.call_soon(wakeup.set)
        with pytest.raises(LookupError, match="mine"):
            await reactor.run_coroutine(fail(True))


async def test_cancelled_coroutine_is_not_resumed() -> None:
    """A late callback has no effect."""
    resumed = []
    ended = []

    async def work() -> None:
        try:
            await CallbackFuture(lambda resume: (resumed.append(resume), scope.cancel()))
            ended.append("went on")
        finally:
            ended.append("stopped")

    async with running() as reactor:
        with trio.CancelScope() as scope:
            await reactor.run_coroutine(work())
        resumed[0](None)
    assert ended == ["stopped"]


async def test_closing_the_reactor_fails_receives() -> None:
    """Otherwise the receivers would wait forever."""
    async with connected() as (_, far):
        async with running() as reactor:
            wire = reactor.open_stream(far)
            raised = []

            async def listen() -> None:
                try:
                    await reactor.run_coroutine(wire.receive(1))
                except Closed as error:
                    raised.append(error)

            with trio.CancelScope(shield=True):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(listen)
                    await trio.testing.wait_all_tasks_blocked()
                    wire.on_reactor_closed()
        assert len(raised) == 1
        with pytest.raises(Closed):
            await reactor.run_coroutine(reactor.open_stream(far).receive(1))


@pytest.mark.slow
async def test_concurrent_reads_share_one_request(tmp_path: Path) -> None:
    """Their number is still bounded, and each gets its own exception instance."""
    async with local_cluster(tmp_path, request_timeout=0.5) as cluster:
        await cluster.ready()
        await cluster.stop("n2", "n3")
        node = cluster.node("n1")
        driver = node._backend.core.driver
        await until(lambda: node.status().leader is None, "quorum loss")
        driver._reads_max = 20
        errors: list[RequestError] = []

        async def read() -> None:
            try:
                await node.bucket("b").get(b"k")
            except RequestError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(21):
                nursery.start_soon(read)
            await until(lambda: errors, "a refusal")
            assert len(driver.replica.reads) == 1
        assert [type(error) for error in errors] == [Overloaded, *[NoLeader] * 20]
        assert len({id(error) for error in errors}) == 21


@pytest.mark.slow
async def test_cluster_works_without_epoll(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As on macOS, each connection then waits in its own task."""
    monkeypatch.delattr("select.epoll", raising=False)
    async with open_servers(tmp_path, size=3) as servers:
        for name in servers.resp:
            async with await servers.connect_resp(name) as stream:
                await stream.send_all(b"INCR n\r\n" * 3 + b"GET n\r\nSET n 0\r\nQUIT\r\n")
                assert await read_until(stream) == b":1\r\n:2\r\n:3\r\n$1\r\n3\r\n+OK\r\n+OK\r\n"


async def test_run_now_runs_yield_actions_after_its_last_iteration() -> None:
    """Timers cannot fire before trio runs again, so a series of writes needs to update them only once."""
    order = []

    def action(name: str) -> None:
        reactor.call_on_yield(partial(order.append, f"yield {name}"))
        reactor.call_before_end(partial(order.append, f"end {name}"))

    async with running() as reactor:
        reactor.run_now([partial(action, "a"), partial(action, "b")])
        assert order == ["end a", "end b", "yield a", "yield b"]
