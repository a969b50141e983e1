"""The tasks of ``pool_suite``. They belong to Django unless ``POOL_DATA`` is set. Each gets the test's directory."""

from __future__ import annotations

import fcntl
import os
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path

from huton.tasks import Tasks
from huton.tasks._calls.runtimes import current_runtime
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.tasks.pool_options import LEASE_S, TIME_LIMITS, TRIES

IS_DJANGO = "POOL_DATA" not in os.environ

if IS_DJANGO:
    import django.tasks
    from django.utils import timezone, translation

    task = django.tasks.task(backend="pools")
else:
    tasks = Tasks(os.environ["POOL_DATA"], request_timeout=DEADLINE_S)

    def task(function):
        return tasks.task(function, tries=TRIES, backoff=0, lease=LEASE_S, timeout=TIME_LIMITS.get(function.__name__))

    hooked = []

    @tasks.on_start
    async def start():
        hooked.append("start")

    @tasks.around
    def around(run):
        hooked.append(run.id)
        yield

    @tasks.task
    def check_hooks(_directory):
        return [hooked.count("start"), hooked[-1] == tasks.current().id]

    @tasks.task(tries=1)
    async def interrupt(_directory):
        raise KeyboardInterrupt


tenant, loops = ContextVar("tenant", default=None), []


@contextmanager
def holding(directory):
    """Hold the directory's lock, which only the end of the block or of the process releases."""
    with Path(directory, "lock").open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            Path(directory, "overlap").touch()
        Path(directory, "began").touch()
        yield


@task
def overrun(directory):
    with holding(directory):
        wait_until(Path(directory, "go").exists)


@task
async def wait_forever(directory):
    with holding(directory):
        await current_runtime().sleep(10 * DEADLINE_S)


@task
async def overrun_in_loop(directory):
    with holding(directory):
        await current_runtime().sleep(10 * DEADLINE_S)


@task
def hang(_directory):
    sleep_at_least(10 * DEADLINE_S)


@task
async def count_loops(_directory):
    """Return how many event loops this process has used for this task."""
    loops.append(current_runtime().portal().args[0].__self__)
    return len(set(loops))


def swap_context():
    """Return what an earlier task has left behind, and leave something behind."""
    found = [tenant.get()]
    tenant.set("north")
    if IS_DJANGO:
        found += [translation.get_language() == "de", timezone.get_current_timezone_name() == "Asia/Tokyo"]
        translation.activate("de")
        timezone.activate("Asia/Tokyo")
    return list(filter(None, found))


@task
def leak(_directory):
    return swap_context()


@task
async def leak_in_loop(_directory):
    return swap_context()
