"""Tasks that succeed, fail, wait and crash."""

import asyncio
import multiprocessing
import os
import signal
import sys
import time
from functools import reduce

from django.conf import settings
from django.core.cache import cache
from django.db import connection
from django.tasks import task

import huton

seen = []
"""What the tasks have recorded in this process."""

UNSTORABLE = {
    "object": object,
    "bytes": lambda: b"\xff",
    "large": lambda: "x" * (10 << 20),
    "deep": lambda: reduce(lambda inner, _: [inner], range(100_000), []),
    "digits": lambda: 10**5000,
}


@task
def echo(*args, **kwargs):
    seen.append(args)
    return [args, kwargs]


@task(takes_context=True)
async def describe(context, number):
    await asyncio.sleep(0)
    return [context.attempt, context.task_result.id, context.task_result.status, number]


@task
def divide(number, message=""):
    if message:
        raise ValueError(message)
    return 1 / number


@task
def leave():
    sys.exit(3)


@task
def unstorable(kind):
    return UNSTORABLE[kind]()


@task(takes_context=True)
def flaky(context, failures):
    if context.attempt <= failures:
        raise ConnectionError(f"attempt {context.attempt}")
    return context.attempt


@task
def chain(remaining):
    time.sleep(0.05)  # The other queue's burst ends meanwhile.
    seen.append(remaining)
    if remaining:
        chain.using(queue_name="mail" if remaining % 2 else "default").enqueue(remaining - 1)


@task
def query():
    with connection.cursor() as cursor:
        cursor.execute("select 1")
    seen.append(connection.connection)


@task
def wait_for_file(name):
    while not (settings.BASE_DIR / name).exists():
        time.sleep(0.02)
    return os.getpid()


@task
async def wait_in_coroutine(name):
    while not (settings.BASE_DIR / name).exists():
        await asyncio.sleep(0.02)
    return os.getpid()


@task
def signal_own_thread():
    time.sleep(0.2)  # Let the main thread block first.
    signal.raise_signal(signal.SIGTERM)


@task
def nap(seconds):
    time.sleep(seconds)


@task(takes_context=True)
def refused(context, times):
    seen.append(context.attempt)
    if len(seen) <= times:
        raise huton.StorageFull("the disk is full")


@task
def follow_up():
    echo.enqueue("x" * 5000)
    asyncio.run(echo.aenqueue("x" * 5000))


@task
def terminate_child():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode


@task
def kill_worker(after=0):
    time.sleep(after)
    os.kill(os.getpid(), signal.SIGKILL)


@task
def count(number):
    cache.incr("count")
    time.sleep(0.02)
    return number


def plain():
    seen.append("plain")


@task
async def meet(count):
    """Wait until *count* tasks run in this event loop."""
    seen.append(loop := asyncio.get_running_loop())
    while len(seen) < count:
        await asyncio.sleep(0.02)
    return seen.count(loop)


@task
def overrun():
    time.sleep(600)
