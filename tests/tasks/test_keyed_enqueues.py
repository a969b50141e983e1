"""An ``enqueue`` in a workflow's body happens once, even if it has a key and its run has expired."""

from __future__ import annotations

import time

import pytest

from huton._runtime.runs.records import evolve
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from tests.tasks.random_workflows import resolved
from tests.tasks.simulated import declare, every_style, in_memory, simulated, work

RETENTION_S = 60


def subscribe(tasks, style, script, charges):
    """Enqueue a workflow that follows *script*. Each single letter in that is the key of a charge."""
    charge = tasks.task(lambda key, _at: charges.append(key), name="charge", retention=RETENTION_S)

    async def flow(context):
        for number, word in enumerate(script.split()):
            if len(word) == 1:
                task = charge.using(key=word)
                run = await resolved((task.enqueue if style == "plain" else task.aenqueue)(word, time.time()))
                assert run.id == charge.run(key=word).id
            elif word == "step":
                await resolved(context.step(f"step {number}", int))
            else:
                await resolved(context.sleep(f"sleep {number}", 100) if word == "sleep" else context.event(word))

    return declare(tasks, style, flow).enqueue()


def expire_charges(tasks):
    bucket = tasks.node.bucket("tasks")
    for key in "ab":
        bucket.delete(*[each.key for each in bucket.scan(tasks.registered["charge"].run(key=key).id)])


def store_as_version_0_8(tasks, run):
    def change(transaction):
        store = tasks._connection.store(transaction)
        store.bucket.delete(*[each.key for each in store.bucket.scan(f"{run.id}/transact/")])
        store.save(run.id, state := store.state(run.id), evolve(state, guarded=None))

    tasks.node.transact(change)


@every_style
@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("a sleep", "a"),
        ("a paid", "a"),
        ("a step paid step", "a"),
        ("a a b sleep", "ab"),
        ("step a paid b sleep", "ab"),
        ("paid a early", "a"),
        ("a sleep a", "aa"),
    ],
)
@in_memory
def test_each_call_happens_once(tasks, style, script, expected, is_old):
    run = subscribe(tasks, style, script, charges := [])
    run.send("early")
    work(tasks, style)
    if is_old:
        store_as_version_0_8(tasks, run)
    assert "yet to read the event 'early'" in Replayer(tasks, ASYNCIO, 60).check(run.id).reason
    for _ in range(2):
        expire_charges(tasks)
        time.sleep(101)
        run.send("paid")
        work(tasks, style)

    assert (run.result(0), "".join(charges), run.info().warnings) == (None, expected, [])


@in_memory
def test_an_early_event_does_not_hide_a_new_call_of_an_old_run(tasks):
    run = subscribe(tasks, "plain", "paid a early", charges := [])
    work(tasks, "plain")
    store_as_version_0_8(tasks, run)
    time.sleep(2 * RETENTION_S)
    for event in ("paid", "early"):
        run.send(event)
    work(tasks, "plain")

    assert (run.result(0), charges) == (None, ["a"])


@in_memory
def test_a_key_that_changes_stops_the_run(tasks):
    charge, keys = tasks.task(lambda: None, name="charge"), ["first"]

    @tasks.workflow
    def flow(context):
        charge.using(key=keys[-1]).enqueue()
        context.event("go")

    run = flow.enqueue()
    work(tasks, "plain")
    assert Replayer(tasks, ASYNCIO, 60).check(run.id).verdict == "same"
    keys.append("second")
    run.send("go")
    work(tasks, "plain")

    assert "without reaching the saved step \"enqueue charge with the key 'first' #1\"" in run.info().errors[-1]


@pytest.mark.slow
@simulated
def test_an_enqueue_in_a_transaction_belongs_in_a_step(tasks):
    mail = tasks.task(lambda: None, name="mail")

    def send(transaction):
        mail.using(transaction=transaction).enqueue()

    outside = tasks.workflow(lambda _: tasks.node.transact(send), name="outside").enqueue()
    tasks.workflow(lambda context: context.transact("send", send), name="inside").enqueue()
    tasks.work(burst=True)

    assert "use context.transact" in outside.info().errors[-1]
    assert sorted(run.task for run in tasks.runs("successful")) == ["inside", "mail"]
