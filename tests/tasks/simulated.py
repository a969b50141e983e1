"""Run a test of ``huton.tasks`` as a program on a simulated cluster, or without a node."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from functools import partial

import pytest
import trio

import huton
from huton.tasks import Tasks
from huton.tasks._calls.runtimes import complete
from tests.tasks.in_memory import current, open_memory

WORKERS = ("threads", pytest.param("asyncio", marks=pytest.mark.long), "trio")

every_style = pytest.mark.parametrize("style", ["plain", "asyncio", "trio"])

_requested = []


def simulated(test):
    """Call *test* with a new ``Tasks`` object and its pytest arguments, on virtual time.

    If it has an argument ``worker``, it can call ``start_async`` and ``start_worker_on``.
    """

    def wrapper(**arguments):
        with huton.testing.open_cluster(nodes=1) as cluster:
            main = cluster.start_main(lambda: test(Tasks("unused"), **arguments))
            while "worker" in arguments and not main.done and cluster.now < 500:
                cluster.sleep(0.1)
                while _requested:
                    function, loop = _requested.pop()
                    cluster.start_main(function, loop=loop)
            main.wait(within=500)

    signature = inspect.signature(test)
    wrapper.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
    return wrapper


def in_memory(test):
    """Like ``simulated``, within the limits of ``tests.tasks.in_memory``."""

    def wrapper(**arguments):
        with open_memory():
            test(Tasks("unused"), **arguments)

    wrapper.__signature__ = inspect.signature(simulated(test))
    return wrapper


def in_memory_and_simulated(test):
    """Run *test* in both ways. The gate can afford the first for all cases, and the second uses a real worker."""

    @pytest.mark.parametrize("harness", [in_memory, pytest.param(simulated, marks=pytest.mark.slow)])
    def wrapper(harness, **arguments):
        harness(test)(**arguments)

    first = inspect.Parameter("harness", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    wrapper.__signature__ = inspect.Signature([first, *inspect.signature(simulated(test)).parameters.values()])
    return wrapper


def declare(tasks, style, flow, **options):
    """Declare the async function *flow* as a workflow. In the style "plain", it gets a plain context."""
    function = (lambda context, *args: complete(flow(context, *args))) if style == "plain" else flow
    return tasks.workflow(function, name="flow", **options)


async def race(context, name, seconds, call):
    """Return the result of *call*, or cancel it and return None if the sleep *name* ends first."""
    task, timer = asyncio.create_task(call), asyncio.create_task(context.sleep(name, seconds))
    await asyncio.wait([task, timer], return_when=asyncio.FIRST_COMPLETED)
    (timer if task.done() else task).cancel()
    await asyncio.wait([task, timer])
    return None if task.cancelled() else task.result()


def start_worker(tasks, **options):
    if memory := current.get():
        memory.start_worker(tasks)
    else:
        threading.Thread(target=tasks.work, kwargs=options, daemon=True).start()


def start_async(function, loop):
    """Start *function* on "asyncio" or "trio", which only the cluster can do."""
    _requested.append((function, loop))


def start_worker_on(tasks, worker, **options):
    """Start a worker on "threads", "asyncio" or "trio"."""
    if worker == "threads":
        start_worker(tasks, **options)
    elif memory := current.get():
        memory.start_worker(tasks, "awork" if worker == "asyncio" else worker)
    else:
        start_async(partial(tasks.awork, **options), worker)


def work(tasks, style, *pauses):
    """Run a burst now, and one after each of *pauses*."""
    for seconds in (0, *pauses):
        time.sleep(seconds)
        if memory := current.get():
            memory.work(tasks, style)
        elif style == "trio":
            trio.run(partial(tasks.awork, burst=True))
        elif style == "awork":
            asyncio.run(tasks.awork(burst=True))
        else:
            tasks.work(burst=True)
