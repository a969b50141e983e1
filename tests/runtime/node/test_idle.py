"""An idle sole member sleeps, and nothing that it promises happens later for that. The tests use virtual time."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager
from types import SimpleNamespace

import attrs
import pytest
import trio
import trio.testing

import huton
from huton._runtime.node.system import system_env
from huton.config import make_directory_config


class Clock:
    """Follows trio's clock, which stands still while the machine is suspended."""

    def __init__(self):
        self.suspended_ns = 0
        self.wakeups = set()

    def now(self):
        return 10**12 + round(trio.current_time() * 1e9) + self.suspended_ns

    utc = now

    async def sleep_until(self, deadline_ns):
        late_ns = 1_000 + deadline_ns // 10**9 % 2 * 3_000_000  # A late wakeup must not count as a pause.
        try:
            await trio.sleep(max(0, deadline_ns - self.now() + late_ns) / 1e9)
        finally:
            self.wakeups.add(self.now() // 10**6)


@asynccontextmanager
async def open_node(path, clock, **settings):
    async def run_sync(function):
        await trio.lowlevel.checkpoint()
        return function()

    offload = SimpleNamespace(
        may_run_inline=True,
        run_sync=run_sync,
        run_timed=lambda function: function(),
        start=lambda function, on_done: trio.lowlevel.current_trio_token().run_sync_soon(on_done, function()),
    )
    config = make_directory_config(path, {"shared": False, **settings})
    async with huton.open_node(config, env=attrs.evolve(system_env(config), clock=clock, offload=offload)) as node:
        await node.wait_ready()
        yield node


def run(main):
    trio.run(main, Clock(), clock=trio.testing.MockClock(autojump_threshold=0))


SETTINGS = pytest.mark.parametrize("settings", [{}, {"election_timeout": 0.2}, {"pause_time_while_down": True}])


@SETTINGS
def test_an_idle_node_wakes_about_once_a_second_and_writes_nothing(tmp_path, settings):
    async def main(clock):
        async with open_node(tmp_path, clock, **settings) as node:
            await node.bucket("b").set("k", b"v", ttl=100)
            await trio.sleep(2)
            log = node._backend.core.driver.replica.raft.log
            last_index = log.last_index
            clock.wakeups.clear()

            await trio.sleep(30.5)

            assert len(clock.wakeups) <= 36
            assert await node.bucket("b").ttl("k") == pytest.approx(67.5, abs=0.01)
            assert log.last_index == last_index

    run(main)


@SETTINGS
def test_keys_expire_on_time_after_any_sleep(tmp_path, settings):
    async def main(clock):
        rng = random.Random(1)
        for _ in range(2):
            async with open_node(tmp_path, clock, **settings) as node:
                bucket = node.bucket("b")
                for _ in range(6):
                    await trio.sleep(rng.uniform(0, 4))
                    await bucket.set("k", b"v", ttl=(ttl := rng.choice([0.1, 0.7, 2.2, 5])))
                    await trio.sleep(ttl - 0.03)
                    assert bucket.count_local() == 1
                    await trio.sleep(0.06)
                    assert bucket.count_local() == 0

    run(main)


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_suspend_during_a_sleep_counts_as_downtime(tmp_path, is_paused):
    async def main(clock):
        async with open_node(tmp_path, clock, pause_time_while_down=is_paused) as node:
            bucket = node.bucket("b")
            await bucket.set("k", b"v", ttl=30)
            await trio.sleep(3.3)

            clock.suspended_ns += 40 * 10**9

            assert (await bucket.get_entry("k") is not None) == is_paused

    run(main)


def test_a_request_restores_the_rate_of_the_periodic_checks(tmp_path):
    """Clients with a short timeout need the keep-alives of a long command."""

    async def main(clock):
        async with open_node(tmp_path, clock) as node:
            await trio.sleep_until(5.1)
            with trio.fail_after(0.3):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(node._backend.core.driver.ticker.wait)
                    await trio.sleep(0.01)
                    await node.bucket("b").set("k", b"v")

    run(main)
