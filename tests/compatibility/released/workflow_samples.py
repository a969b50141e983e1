"""Workflows as written for huton 0.8.0, and as corrected for the body's own loop.

    python workflow_samples.py record DIRECTORY    with huton 0.8.0: leaves unfinished runs in DIRECTORY/data
    python workflow_samples.py finish DIRECTORY    with huton 0.8.0: finishes them, and prints the further effects

Each workflow calls ``paid(context)`` in one of the forms below, ships or releases the order, and awaits "archived".
A timeout lasts ``SHORT_S`` and has expired in the sample, or lasts ``LONG_S`` and is still running.
"""

import asyncio
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

import huton.sync
from huton.tasks import StepFailed, Tasks

SHORT_S, LONG_S = 1, 9_000

effects = []


def act(context, name):
    return context.step(name, effects.append, f"{context.id} {name}")


async def native(context, seconds):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await act(context, "ask")
            return await context.event("paid")


async def trio_scope(context, seconds):
    with trio.move_on_after(seconds):
        await act(context, "ask")
        return await context.event("paid")


async def block(context, seconds):
    with suppress(TimeoutError), context.timeout("payment", seconds):
        await act(context, "ask")
        return await context.event("paid")


async def wait_for(context, seconds):
    with suppress(TimeoutError):
        return await asyncio.wait_for(context.event("paid"), seconds)


async def own_timeout(context, seconds):
    with suppress(TimeoutError):
        return await context.event("paid", timeout=seconds)


async def no_timeout(context, _seconds):
    return await context.event("paid")


async def nested(context, seconds, *, is_native, is_outer):
    def limit(name, duration):
        return asyncio.timeout(duration) if is_native else context.timeout(name, duration)

    with suppress(TimeoutError):
        async with limit("outer", seconds if is_outer else 2 * LONG_S):
            with suppress(TimeoutError):
                async with limit("inner", 2 * LONG_S if is_outer else seconds):
                    return await context.event("paid")
            await act(context, "remind")
    return None


async def gathered(context, seconds, *, is_native):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds) if is_native else context.timeout("payment", seconds):
            return (await asyncio.gather(context.event("paid"), context.event("checked"), act(context, "ask")))[0]


async def nursery(context, seconds):
    with trio.move_on_after(seconds):
        async with trio.open_nursery() as branches:
            branches.start_soon(context.event, "paid")
            branches.start_soon(act, context, "ask")
        return True


async def joined(context, seconds):
    with suppress(TimeoutError), context.timeout("payment", seconds):
        return (await context.gather(context.event("paid"), act(context, "ask")))[0]


async def slow_step(context, seconds):
    with suppress(TimeoutError):
        return await asyncio.wait_for(context.step("charge", asyncio.sleep, LONG_S), seconds)


async def limited_step(context, seconds):
    with suppress(StepFailed):
        return await context.using(timeout=seconds).step("charge", asyncio.sleep, LONG_S)


async def nap(context, seconds, *, is_native):
    await (asyncio.sleep(0.01) if is_native else context.sleep("nap", 0))
    return await block(context, seconds)


async def with_child(context, seconds, child):
    with suppress(TimeoutError), context.timeout("payment", seconds):
        return await context.result(await context.start("child", child))


FORMS = {
    "timeout": (native, block),
    "trio scope": (trio_scope, block),
    "trio nursery": (nursery, joined),
    "wait_for": (wait_for, own_timeout),
    "removed": (wait_for, no_timeout),
    "inner": (partial(nested, is_native=True, is_outer=False), partial(nested, is_native=False, is_outer=False)),
    "outer": (partial(nested, is_native=True, is_outer=True), partial(nested, is_native=False, is_outer=True)),
    "gather": (partial(gathered, is_native=True), partial(gathered, is_native=False)),
    "nap": (partial(nap, is_native=True), partial(nap, is_native=False)),
    "step": (slow_step, limited_step),
    "block": (block, block),
    "child": (with_child, with_child),
}
"""The old and the corrected form, by the name of the workflow."""

RUNS = [(name, seconds) for name in FORMS for seconds in (SHORT_S, LONG_S) if (name, seconds) != ("step", LONG_S)]


def declare(node, *, is_corrected, strict=True):
    tasks = Tasks(node)
    child = tasks.workflow(lambda context: context.event("paid"), name="supplier", retention=None)

    def order(paid):
        async def flow(context, seconds):
            await act(context, "ship" if await paid(context, seconds) else "release")
            await context.event("archived")

        return flow

    for name, forms in FORMS.items():
        paid = partial(with_child, child=child) if name == "child" else forms[is_corrected]
        queue = "trio" if "trio" in name else "default"
        tasks.workflow(order(paid), name=name, queue=queue, retention=None, strict=strict)
    return tasks


def work(tasks):
    tasks.work(queues=["default"], burst=True)
    trio.run(partial(tasks.awork, queues=["trio"], burst=True))


def record(directory):
    with huton.sync.open(directory / "data", shared=False) as node:
        tasks = declare(node, is_corrected=False)
        for name, seconds in RUNS:
            tasks.registered[name].using(key=str(seconds)).enqueue(seconds)
        for _ in range(3):
            work(tasks)
            time.sleep(SHORT_S)
    (directory / "written-at").write_text(str(int(time.time())))


def wake(tasks, run_id, transaction):
    (store := tasks._connection.store(transaction)).wake(run_id, store.state(run_id))


def finish(directory):
    with huton.sync.open(directory / "data", shared=False) as node:
        tasks = declare(node, is_corrected=False)
        runs = {name: tasks.registered[name].run(key=str(LONG_S)) for name, seconds in RUNS if seconds == LONG_S}
        tasks.run(runs["child"].info().steps[0].value).send("paid", True)
        for event in ("paid", "checked", "archived"):
            for name, seconds in RUNS:
                tasks.registered[name].run(key=str(seconds)).send(event, True)
        for _ in range(2):  # A worker postpones the runs that it refuses.
            for info in tasks.runs("ready"):
                node.transact(partial(wake, tasks, info.id))
            work(tasks)
        left = [(info.task, info.errors[-1:]) for info in tasks.runs() if info.status != "successful"]
        print(sorted(each.partition(" ")[2] for each in effects), left)


if __name__ == "__main__":
    {"record": record, "finish": finish}[sys.argv[1]](Path(sys.argv[2]))
