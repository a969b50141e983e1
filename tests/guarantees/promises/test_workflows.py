"""The promises about the timeouts, choices and failed steps of workflows, and about deployments."""

from __future__ import annotations

import time
from collections import defaultdict

import anyio
import pytest

from huton.tasks import EventTimeout, StepFailed
from tests.guarantees.promises.crossings import CONFLICT, MARK, crossed, until
from tests.guarantees.promises.workers import NAME, book, new_tasks, note_takeover, work_until


async def now():
    return time.time()


@crossed
async def test_a_deadline_holds_across_tries(trial):
    """A step within a timeout is crossed. Each awaited event is sent too late, before a further replay."""
    tasks, members, paths, duration = new_tasks(), [], set(), max(trial.cut, 1) + 2.5

    @tasks.workflow(lease=trial.lease, backoff=0)
    async def flow(context):
        note_takeover(trial, members)
        began, path = await context.step("began", now), []
        try:
            with context.timeout("block", duration):
                path.append(await context.transact("book", book(trial)))
                await context.sleep("nap", 0.8)
                try:
                    path.append(await context.event("inner", timeout=0.2))
                except EventTimeout:
                    path.append("no event")
                path.append(await context.event("late"))
        except TimeoutError:
            path.append("expired")
        ended = await context.step("ended", now)
        paths.add(tuple(path))
        await context.event("finish")
        return ended - began

    async def wait(node):
        await until(lambda: paths)
        # Only the deadline of a single wait refuses an event. That of a block does not.
        assert [await run.asend(event, "sent") for event in ("inner", "late", "finish")] == [False, True, True]
        return await run.aresult()

    run = await flow.aenqueue()
    elapsed = await work_until(trial, tasks, wait, None)

    assert paths == {(1, "no event", "expired")}
    assert duration - 0.05 <= elapsed < duration + 0.5


@crossed
async def test_each_replay_makes_the_same_choices(trial):
    """The step after ``first``, or the one after a caught failure, is crossed. The other choice then arrives too."""
    tasks, members, seen, charges = new_tasks(), [], defaultdict(set), []
    winner, loser = trial.choose(("b", "a"), ("a", "b"))
    target = "book" if trial.has(CONFLICT) else trial.choose("book", "refund", "refund")

    async def charge():
        charges.append(len(seen["refunded"]))
        raise ConnectionError

    def refund(transaction):
        if target == "refund":
            trial.contend(transaction)
        return transaction.bucket("refunds").increment(MARK)

    @tasks.workflow(lease=trial.lease, backoff=0)
    async def flow(context):
        if not seen["refunded"]:  # After a later wait, the run may move without a lost lease.
            note_takeover(trial, members)
        seen["first"].add(await context.first("choice", "a", "b"))
        if target == "book":
            await context.transact("book", book(trial))
        try:
            await context.using(tries=2, backoff=0).step("charge", charge)
        except StepFailed as error:
            seen["error"].add(error.error_type)
            seen["refunded"].add(await context.transact("refund", refund))
        seen["nothing"].add(await context.first("nothing", "c", timeout=0.3))
        await context.event("finish")

    async def wait(node):
        await until(lambda: seen["nothing"])
        await run.asend("c")
        await run.asend("finish")
        await run.aresult()

    run = await flow.aenqueue()
    await run.asend(winner)
    trial.start_at_interruption(lambda node: run.asend(loser))
    await work_until(trial, tasks, wait, None)

    assert seen == {"first": {winner}, "error": {"builtins.ConnectionError"}, "refunded": {1}, "nothing": {None}}
    assert len(charges) >= 2
    assert not any(charges), "a step ran again after its failure was compensated"


@crossed
async def test_a_run_resumes_with_new_code(trial):
    """The old worker's step is crossed while a new worker starts. A strict run stops there, until the rollback."""
    old, new, members, calls, is_strict = new_tasks(), new_tasks(), [], [], trial.choose(False, True)
    options = {"name": "flow", "lease": trial.lease, "backoff": 0, "strict": is_strict, "tries": 2}
    bookings = []

    async def note(name):
        calls.append(name)
        return name

    def begin():
        if not bookings:  # After the later wait, the run may move without a lost lease.
            note_takeover(trial, members)

    @new.task(name="added", tries=1)
    async def added_task():
        return new.current().attempt

    @old.workflow(**options)
    async def flow(context):
        begin()
        results = [await context.step(name, note, name) for name in ("one", "two")]
        results.append(await context.first("wait", "event", timeout=0))
        results.append(await context.transact("book", book(trial)))
        bookings.append(results[-1])
        await context.event("deployed")
        return results

    @new.workflow(**options)
    async def edited(context):
        begin()
        await context.step("added", note, "added")
        results = [await context.step(name, note, "edited") for name in ("two", "one")][::-1]
        results.append(await context.first("wait", "event", timeout=60))
        results.append(await context.transact("book", book(trial)))
        await context.event("deployed")
        return results

    async def wait(node):
        await until(lambda: trial.is_healed)
        await anyio.sleep(0.5)

    child, run = await added_task.aenqueue(), await flow.aenqueue()
    await work_until(trial, old, wait, None, successor=new)
    for event in ("event", "deployed"):
        await run.asend(event, NAME)
    if is_strict:
        with pytest.raises(TimeoutError):
            await run.aresult(1)
        assert "ReplayMismatch" in (await run.ainfo()).errors[-1]
        trial.stop_elsewhere()
        trial.start(lambda node: old.awork())

    assert await run.aresult(70) == ["one", "two", None, 1]
    assert calls == ["one", "two", *["added"] * (not is_strict)]
    assert await child.aresult(70) == 1
