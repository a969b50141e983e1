"""Run workers of ``huton.tasks`` in a scenario."""

from __future__ import annotations

import asyncio
import socket
from functools import partial

import anyio

import huton.sync
from huton.tasks import Tasks
from tests.guarantees.promises.crossings import DIRECTORY, MARK

NAME = MARK.decode()


def new_tasks():
    return Tasks(partial(huton.sync.open, DIRECTORY))


async def cancel_once(coroutine):
    """Await *coroutine* on asyncio. anyio would repeat a cancellation in a busy loop while the worker stops."""
    task = asyncio.create_task(coroutine)
    try:
        await asyncio.shield(task)
    finally:
        task.cancel()
        with anyio.CancelScope(shield=True):
            await asyncio.wait([task])


async def work_until(trial, tasks, wait, marker=MARK, *, successor=None, **options):
    """Cross a worker's write, and return the result of *wait*.

    The second member then starts a worker too, with the code of *successor* if that is given.
    """

    async def work():
        with trial.crossed(marker):
            await (tasks.awork(**options) if trial.example.loop == "trio" else cancel_once(tasks.awork(**options)))

    trial.start_at_interruption(lambda node: (successor or tasks).awork(**options))
    async with anyio.create_task_group() as group:
        group.start_soon(work)
        try:
            with anyio.fail_after(60):
                result = await trial.elsewhere(wait)
            await trial.settle()
            return result
        finally:
            trial.note_failover()
            group.cancel_scope.cancel()


def note_takeover(trial, members):
    """Call this in a task. A run that moves away from a worker that is cut off has lost its lease there."""
    members.append(socket.gethostname())
    trial.note_holders(members)


def book(trial):
    """Return a function for ``context.transact`` that counts its commits. The first of them is crossed."""

    def function(transaction):
        trial.contend(transaction)
        return transaction.bucket("data").increment(MARK)

    return function
