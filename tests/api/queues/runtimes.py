"""Run one async scenario on trio, on asyncio and on threads.

On threads, the scenario gets its node through ``Blocking``, which makes ``huton.sync`` look like the trio API. No
``await`` then suspends, so ``run_now`` can run the coroutine in a plain thread.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import trio

import huton
from tests.runtime.backend.fake_backend import run_now
from tests.support.waiting import DEADLINE_S, asleep_at_least, sleep_at_least, until, wait_until


class Blocking:
    """Gives an object of ``huton.sync`` the interface of its trio class."""

    def __init__(self, target):
        self.target = target

    def __getattr__(self, name):
        value = getattr(self.target, name)
        if not inspect.ismethod(value):
            return value

        def call(*args, **kwargs):
            return wrap(value(*map(unwrap, args), **{key: unwrap(each) for key, each in kwargs.items()}))

        async def call_async(*args, **kwargs):
            return call(*args, **kwargs)

        trio_class = getattr(huton, type(self.target).__name__)
        return call_async if inspect.iscoroutinefunction(getattr(trio_class, name)) else call

    async def __aenter__(self):
        return wrap(self.target.__enter__())

    async def __aexit__(self, *exc_info):
        return self.target.__exit__(*exc_info)

    def __aiter__(self):
        return self

    async def __anext__(self):
        if (item := next(self.target, None)) is None:
            raise StopAsyncIteration
        return wrap(item)


def wrap(value):
    return Blocking(value) if type(value).__module__ == "huton.sync" or isinstance(value, Iterator) else value


def unwrap(value):
    if inspect.iscoroutinefunction(value):
        return lambda *args: run_now(value(*map(wrap, args)))
    return value.target if isinstance(value, Blocking) else value


class Runtime:
    """What a scenario needs from its runtime, besides huton."""

    can_cancel = True

    async def until(self, condition):
        """Wait until *condition*, a plain or async function, returns a true value."""
        await until(condition)

    async def sleep(self, seconds):
        await asleep_at_least(seconds)

    async def wait_for_loss(self, job):
        """Do what a long job does: get cancelled, or check the lease."""
        await self.until(lambda: None if self.can_cancel else job.check())


class Trio(Runtime):
    """Runs scenarios in trio tasks."""

    module = huton
    Event = trio.Event

    async def gather(self, *functions):
        async with trio.open_nursery() as nursery:
            for function in functions:
                nursery.start_soon(function)

    async def cancel_when(self, event, function):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(function)
            await event.wait()
            nursery.cancel_scope.cancel()

    def run(self, open_node, scenario):
        async def main():
            with trio.fail_after(DEADLINE_S):
                async with open_node(self.module) as node:
                    await scenario(self, node)

        trio.run(main)

    def start(self, cluster, scenario, on="n1"):
        async def program(node):
            return await scenario(self, node)

        return cluster.start(program, on=on, loop=type(self).__name__.lower())


class Asyncio(Trio):
    """Runs scenarios in asyncio tasks."""

    module = huton.aio
    Event = asyncio.Event

    async def gather(self, *functions):
        await asyncio.gather(*(function() for function in functions))

    async def cancel_when(self, event, function):
        task = asyncio.create_task(function())
        await event.wait()
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    def run(self, open_node, scenario):
        async def main():
            async with asyncio.timeout(DEADLINE_S), open_node(self.module) as node:
                await scenario(self, node)

        asyncio.run(main())


class Threads(Runtime):
    """Runs scenarios in threads."""

    module = huton.sync
    can_cancel = False
    Event = threading.Event

    async def until(self, condition):
        wait_until(lambda: run_now(result) if inspect.isawaitable(result := condition()) else result)

    async def sleep(self, seconds):
        sleep_at_least(seconds)

    async def gather(self, *functions):
        with ThreadPoolExecutor(len(functions)) as pool:
            for future in [pool.submit(partial(run_now, function())) for function in functions]:
                future.result()

    def run(self, open_node, scenario):
        with open_node(self.module) as node:
            run_now(scenario(self, Blocking(node)))

    def start(self, cluster, scenario, on="n1"):
        def program(node):
            return run_now(scenario(self, Blocking(node)))

        return cluster.start(program, on=on)


RUNTIMES = {"trio": Trio(), "asyncio": Asyncio(), "threads": Threads()}
