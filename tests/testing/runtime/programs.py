"""Small programs that must have the same outcome for real and in a simulation.

Each takes a list, and appends its events. Their order may differ between a real and a simulated run, so a program
asserts the orders that are guaranteed. ``python -m tests.testing.runtime.programs`` prints the simulated traces.
"""

from __future__ import annotations

import asyncio
import concurrent.futures as futures
import json
import os
import queue
import sched
import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress

TICK = 0.002
NAMES = "abcdefgh"
PROGRAMS = {}


def program(function):
    PROGRAMS[function.__name__] = function
    return function


def note_later(log, event):
    time.sleep(TICK)
    log.append(event)
    return event


def start_threads(target, *args):
    threads = [threading.Thread(target=target, args=(*args, name)) for name in NAMES]
    for thread in threads:
        thread.start()
    return threads


async def note(log, event):
    log.append(event)
    await asyncio.sleep(TICK)
    return event


async def note_cancellation(log, event):
    try:
        await asyncio.Event().wait()
    finally:
        log.append(event)


# ------------------------------------------------------------------ the end of a process


@program
def threads_outlive_main(log):
    start_threads(note_later, log)


@program
def thread_starts_a_timer(log):
    threading.Thread(target=lambda: threading.Timer(TICK, log.append, ["timer"]).start()).start()


@program
def daemons_and_their_threads_are_not_awaited(log):
    started = threading.Event()

    def daemon():
        threading.Thread(target=threading.Event().wait).start()
        started.set()
        threading.Event().wait()

    threading.Thread(target=daemon, daemon=True).start()
    log.append(started.wait())


@program
def pool_finishes_its_jobs_at_exit(log):
    pool = futures.ThreadPoolExecutor(2)
    for name in NAMES:
        pool.submit(note_later, log, name)


@program
def exit_runs_cleanup_and_waits(log):
    start_threads(note_later, log)
    try:
        sys.exit(0)
    finally:
        log.append("finally")


@program
def immediate_exit_does_neither(log):
    threading.Thread(target=threading.Event().wait).start()
    log.append("before")
    try:
        os._exit(0)
    finally:
        log.append("finally")


@program
def asyncio_run_waits_for_its_threads(log):
    async def main():
        asyncio.get_running_loop().run_in_executor(None, note_later, log, "job")

    asyncio.run(main())
    assert log == ["job"]


# ------------------------------------------------------------------ asyncio


@program
def asyncio_as_completed(log):
    async def main():
        for each in asyncio.as_completed([note(log, name) for name in NAMES]):
            log.append((await each).upper())

    asyncio.run(main())


@program
def asyncio_wait(log):
    async def main():
        done, _ = await asyncio.wait([asyncio.create_task(note(log, name)) for name in NAMES])
        log.extend(task.result().upper() for task in done)

    asyncio.run(main())


@program
def task_group_cancels_its_tasks(log):
    async def main():
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout, asyncio.TaskGroup() as group:
                for name in NAMES:
                    group.create_task(note_cancellation(log, name))
                await asyncio.sleep(0)
                timeout.reschedule(0)

    asyncio.run(main())


@program
def asyncio_run_cancels_the_remaining_tasks(log):
    tasks = []

    async def main():
        tasks.extend(asyncio.create_task(note_cancellation(log, name)) for name in NAMES)
        await asyncio.sleep(0)

    asyncio.run(main())


# ------------------------------------------------------------------ threading, concurrent.futures, queue and sched


@program
def barrier_and_semaphore(log):
    barrier, semaphore = threading.Barrier(len(NAMES)), threading.Semaphore(2)

    def work(name):
        barrier.wait()
        with semaphore:
            note_later(log, name)

    start_threads(work)


@program
def waits_time_out(log):
    lock, condition = threading.Lock(), threading.Condition()
    with lock, condition:
        log.extend([lock.acquire(timeout=TICK), condition.wait(TICK), threading.Event().wait(TICK)])
    with suppress(queue.Empty):
        log.append(queue.SimpleQueue().get(timeout=TICK))


@program
def futures_as_completed_and_wait(log):
    with futures.ThreadPoolExecutor(3) as pool:
        jobs = [pool.submit(note_later, log, name) for name in NAMES]
        log.extend(job.result().upper() for job in futures.wait(jobs).done)
        log.extend(job.result() * 2 for job in futures.as_completed(jobs))


@program
def bounded_queue(log):
    items = queue.Queue(1)
    start_threads(items.put)
    log.extend(items.get() for _ in NAMES)


@program
def scheduler_sleeps_until_each_deadline(log):
    sleeps = []
    scheduler = sched.scheduler(time.monotonic, lambda seconds: (sleeps.append(seconds), time.sleep(seconds)))
    for number in range(20):
        scheduler.enter(number / 3000, 0, log.append, [number])
    scheduler.run()
    assert len(sleeps) < 100


@program
def spinning_lets_time_pass(log):
    threading.Timer(TICK / 4, log.append, ["timer"]).start()
    while not log:
        time.sleep(0)


@program
def negative_sleep_is_an_error(log):
    try:
        time.sleep(-1)
    except ValueError as error:
        log.append(str(error))


# ------------------------------------------------------------------ trio and SQLite


@program
def trio_tasks_and_threads(log):
    import trio.testing  # Only this program pays for the import in its real process.

    async def work(send, name):
        await send.send(await trio.to_thread.run_sync(note_later, log, name))
        try:
            await trio.sleep_forever()
        finally:
            log.append(name * 2)

    async def main():
        send, receive = trio.open_memory_channel(len(NAMES))
        async with trio.open_nursery() as nursery:
            for name in NAMES:
                nursery.start_soon(work, send, name)
            log.extend([(await receive.receive()).upper() for _ in NAMES])
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(main)


@program
def sqlite_time_and_randomness(log):
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table events (name, at default current_timestamp)")
        db.execute("create index days on events (date(at))")
        before = int(time.time())
        db.executemany("insert into events (name) values (?)", NAMES)
        for value in ("strftime('%s', at)", "strftime('%s')", "strftime('%s', datetime('NOW', '+1 day')) - 86400"):
            assert before <= int(db.execute(f"select {value} from events").fetchone()[0]) <= time.time()
        log.extend(name for (name,) in db.execute("select name from events order by random()"))
        log.extend(db.execute("select date('2024-02-28', '+1 day'), time(null), length(randomblob(3))").fetchone())


def simulated_trace(name, seed=1):
    from huton.testing import open_cluster

    log = []
    with open_cluster(nodes=1, seed=seed) as cluster:
        cluster.start_main(PROGRAMS[name], log).wait()
        return list(log)


class PrintedLog(list):
    """Prints each event at once, so that the output of a real process is complete however it ends."""

    def append(self, event):
        super().append(event)
        os.write(1, f"{json.dumps(event)}\n".encode())

    def extend(self, events):
        for event in events:
            self.append(event)


if __name__ == "__main__":
    if sys.argv[1:]:
        PROGRAMS[sys.argv[1]](PrintedLog())
    else:
        print(json.dumps({name: simulated_trace(name) for name in PROGRAMS}))
