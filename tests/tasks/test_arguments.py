"""A run stops if its steps' arguments have changed places, and only then."""

from __future__ import annotations

import enum
import time
import uuid
from dataclasses import dataclass
from functools import partial
from pathlib import PurePath
from random import Random

import pytest

from huton.tasks._workflows import history
from tests.tasks.random_workflows import resolved
from tests.tasks.simulated import declare, in_memory, simulated, start_worker, work

Color = enum.Enum("Color", list("abcd"))


@dataclass(frozen=True)
class Item:
    """Can be in a set."""

    name: str


KINDS = [str, ord, str.encode, Color.__getitem__, Item, PurePath, lambda it: (it, 1), lambda it: uuid.UUID(it * 32)]
CALLS = {
    "step": lambda context, name, ship, item, _: context.step(name, ship, item),
    "keyword": lambda context, name, ship, item, _: context.step(name, ship, item=item),
    "key": lambda context, name, ship, item, _: context.step(name, ship, item, context.key(name)),
    "number": lambda context, name, ship, item, number: context.step(name, ship, item, number),
    "mutable": lambda context, name, ship, item, number: context.step(name, ship, item, [number]),
    "partial": lambda context, name, ship, item, _: context.step(name, partial(ship, item)),
    "lambda": lambda context, name, ship, item, _: context.step(name, lambda: ship(item)),
    "transact": lambda context, name, ship, item, _: context.transact(name, lambda _, it: ship(it), item),
    "start": lambda context, name, ship, item, _: context.start(name, ship, item),
}


@pytest.mark.parametrize("seed", range(len(KINDS)))
@pytest.mark.parametrize("call", CALLS)
@in_memory
def test_a_loop_whose_order_changes_ships_no_item_twice(tasks, call, seed):
    random, items, shipped = Random(f"{call}{seed}"), list(map(KINDS[seed], "abcd")), []
    style, order = random.choice(["plain", "asyncio"]), items.copy()

    def ship(item, *_):
        shipped.append(item)

    target = tasks.task(ship) if call == "start" else ship

    async def flow(context):
        for number, item in enumerate(order):
            await resolved(CALLS[call](context, f"ship {number}", target, item, number))
            await resolved(context.event(f"packed {number}"))

    run = declare(tasks, style, flow).enqueue()
    for number in range(len(items)):
        work(tasks, style)
        run.send(f"packed {number}")
        random.shuffle(order)
    work(tasks, style)

    assert len(set(shipped)) == len(shipped)
    assert run.info().status == "successful" or "the arguments of the saved step" in run.info().errors[-1]
    order[:] = [*shipped, *(each for each in items if each not in shipped)]
    work(tasks, style, 100)
    assert (run.result(0), shipped) == (None, order)


@pytest.mark.parametrize(
    ("before", "after", "strict", "status"),
    [
        ("a b", "x y c", True, "successful"),
        ("a a", "a a a", True, "successful"),
        ("a a", "b b b", True, "successful"),
        ("a b", "a x a", True, "successful"),
        ("a b", "b a", True, "ready"),
        ("a b", "x b a", True, "ready"),
        ("a b", "b a", False, "successful"),
    ],
)
@in_memory
def test_changed_arguments_stop_a_run_only_if_another_step_gets_them(tasks, *, before, after, strict, status):
    texts = before.split()

    @tasks.workflow(strict=strict)
    def flow(context):
        for number, text in enumerate(texts):
            context.step(f"mail {number}", len, text)
        context.event("go")

    run = flow.enqueue()
    work(tasks, "plain")
    texts[:] = after.split()
    run.send("go")
    work(tasks, "plain")

    assert (run.info().status, len(run.info().warnings)) == (status, not strict)
    assert {step.digest for step in run.info().steps} == {None}


@simulated
def test_a_run_stays_stopped_in_a_worker_that_keeps_its_history(tasks, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    order, shipped = ["a", "b"], []

    async def flow(context):
        for number, item in enumerate(order):
            await resolved(context.step(f"ship {number}", shipped.append, item))
            await resolved(context.event(f"packed {number}"))

    run = declare(tasks, "plain", flow).enqueue()
    work(tasks, "plain")
    order.reverse()
    run.send("packed 0")
    start_worker(tasks)
    time.sleep(10)

    assert shipped == ["a"]
    assert "the arguments of the saved step" in run.info().errors[-1]
