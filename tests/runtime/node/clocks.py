"""A machine whose clocks the test moves by hours."""

from contextlib import asynccontextmanager

import attrs

from huton import open_node
from huton._runtime.node.system import system_env
from huton._util.system.boot_clock import boot_clock_ns
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import asleep_at_least

HOUR = 3600


class Machine:
    """A clock that is ``hours`` ahead of the real one, and whose wall clock is another ``wrong_hours`` ahead."""

    def __init__(self):
        self.hours = self.wrong_hours = 0
        self.boot_id = b"first"

    def now(self):
        return boot_clock_ns() + self.hours * HOUR * 10**9

    def utc(self):
        return self.now() + (500_000 + self.wrong_hours) * HOUR * 10**9

    async def sleep_until(self, deadline_ns):
        await asleep_at_least(max(0, deadline_ns - self.now() + 1000) / 1e9)

    def env(self, config):
        return attrs.evolve(system_env(config), clock=self, boot_id=self.boot_id)

    @asynccontextmanager
    async def run(self, path, **settings):
        config = single_node_config(path, **settings)
        async with open_node(config, env=self.env(config)) as node:
            await node.wait_ready()
            yield node
