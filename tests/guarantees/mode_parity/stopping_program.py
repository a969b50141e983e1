"""A program that is stopped while it holds a lock, runs a job and pops an element. It then writes in ``finally``.

Usage: python -m tests.guarantees.mode_parity.stopping_program MODE RUNTIME STOP TARGET NAME

TARGET is a directory, or an address for the mode "connect". NAME names the bucket, the lock and the queue. The program
prints the element that it has received, if any, and then the type of the exception that has stopped it.
"""

from __future__ import annotations

import asyncio
import atexit
import signal
import sys
import threading
from contextlib import suppress

threads = []
atexit.register(lambda: [thread.join() for thread in threads])  # This runs after huton's exit handler.

import anyio  # noqa: E402
import pytest  # noqa: E402
import trio  # noqa: E402

import huton  # noqa: E402
from huton._runtime.backend import blocking  # noqa: E402
from tests.support.long_timeouts import LEASE_S, raise_waits  # noqa: E402
from tests.support.waiting import DEADLINE_S, until, wait_until  # noqa: E402

MODE, RUNTIME, STOP, TARGET, NAME = sys.argv[1:]

reached = set()


class Failure(Exception):
    """The error of a sibling task."""


def is_busy():
    return reached == {"job", "pop"}


def hold_the_reply_of_the_pop():
    """The cluster has removed the element, but the caller does not have it until the program stops."""
    write, submit, attempts = blocking._write, blocking._Attempt._submit, {}

    async def note_attempt(attempt, allow_close):
        attempts[id(attempt._call)] = attempt
        await submit(attempt, allow_close)

    async def write_and_wait(backend, command):
        result = await write(backend, command)
        if attempt := attempts.get(id(command)):
            reached.add("pop")
            await until(lambda: attempt._is_abandoned or backend.held_leases._closing)
        return result

    blocking._write, blocking._Attempt._submit = write_and_wait, note_attempt


def open_node(api):
    if MODE == "connect":
        return api.connect(TARGET, token="secret", request_timeout=DEADLINE_S)
    return api.open(TARGET, shared=MODE == "shared", request_timeout=DEADLINE_S)


# ---------------------------------------------------------------------- trio and asyncio


async def serve(node):
    async def run_job(job):
        reached.add("job")
        await anyio.sleep_forever()

    async def pop():
        print((await node.bucket(NAME).as_deque("deque").popleft(timeout=None)).decode())

    try:
        async with node.lock(NAME, ttl=LEASE_S), anyio.create_task_group() as group:
            group.start_soon(pop)
            await node.queue(NAME, lease=LEASE_S).work(run_job)
    finally:
        with anyio.CancelScope(shield=True):
            await node.bucket(NAME).set("stopped", b"cleanly")


async def open_and_serve():
    async with open_node(huton if RUNTIME == "trio" else huton.aio) as node:
        await serve(node)


async def stop_when_busy(cancel):
    await until(is_busy)
    if STOP == "cancellation":
        cancel()
    elif STOP == "sibling":
        raise Failure
    elif STOP == "exit":
        sys.exit()
    else:
        signal.raise_signal(signal.SIGINT)


async def run_on_trio():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop_when_busy, nursery.cancel_scope.cancel)
        await open_and_serve()


async def run_on_asyncio():
    async with asyncio.TaskGroup() as group:
        group.create_task(stop_when_busy(group.create_task(open_and_serve()).cancel))


async def leave_open_on_asyncio():
    """Return a node whose lock and job are held, as for a module variable."""
    node = await open_node(huton.aio)
    await node.lock(NAME, ttl=LEASE_S).acquire()
    await node.queue(NAME, lease=LEASE_S).take()
    reached.add("job")
    start_thread(asyncio.run, pop_on_asyncio(node))
    await until(is_busy)
    return node


async def pop_on_asyncio(node):
    print((await node.bucket(NAME).as_deque("deque").popleft(timeout=None)).decode())


# ---------------------------------------------------------------------- threads


def start_thread(function, *args):
    def run():
        with suppress(huton.Closed):
            function(*args)

    threads.append(threading.Thread(target=run, daemon=True))
    threads[-1].start()


def start_job(node):
    def run_job(job):
        reached.add("job")
        threading.Event().wait()

    start_thread(node.queue(NAME, lease=LEASE_S).work, run_job)


def pop_in_thread(node):
    print(node.bucket(NAME).as_deque("deque").popleft(timeout=None).decode())


def send_when_busy(number):
    wait_until(is_busy)
    signal.pthread_kill(threading.main_thread().ident, number)


def run_in_threads():
    """A thread has no cancellation. A handler of SIGTERM raises an exception instead."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with open_node(huton.sync) as node:
        try:
            with node.lock(NAME, ttl=LEASE_S):
                start_job(node)
                if STOP == "sibling":
                    start_thread(pop_in_thread, node)
                    wait_until(is_busy)
                    raise Failure
                start_thread(send_when_busy, signal.SIGINT if STOP == "ctrl-c" else signal.SIGTERM)
                pop_in_thread(node)
        finally:
            node.bucket(NAME).set("stopped", b"cleanly")


def leave_open_in_threads():
    node = open_node(huton.sync)
    node.lock(NAME, ttl=LEASE_S).acquire()
    start_job(node)
    start_thread(pop_in_thread, node)
    wait_until(is_busy)
    return node


def leaves(error):
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in leaves(each)]
    return [type(error).__name__]


raise_waits(pytest.MonkeyPatch())
hold_the_reply_of_the_pop()
signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    if STOP == "exit" and RUNTIME == "threads":
        kept = leave_open_in_threads()
        atexit.register(lambda: kept.bucket(NAME).set("stopped", b"cleanly"))
    elif STOP == "exit" and RUNTIME == "asyncio":
        kept = asyncio.run(leave_open_on_asyncio())
        atexit.register(lambda: asyncio.run(kept.bucket(NAME).set("stopped", b"cleanly")))
    elif RUNTIME == "threads":
        run_in_threads()
    elif RUNTIME == "trio":
        trio.run(run_on_trio)
    else:
        asyncio.run(run_on_asyncio())
except BaseException as error:
    print(*leaves(error))
