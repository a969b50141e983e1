"""Workflows that a release has suspended resume correctly, also if the upgrade renames a function and adds a field."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.releases import released_python
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

SHOP = f"""
import asyncio, contextlib, dataclasses, time
from huton.tasks import Tasks

tasks = Tasks("data", shared=False, request_timeout={DEADLINE_S})
real_time = time.time

@dataclasses.dataclass
class Order:
    name: str

@tasks.task
def confirm(order: Order):
    print("confirm", order.name)

async def is_paid(context, seconds):
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await context.event("paid")

async def is_paid_within_two(context, seconds):
    async with asyncio.timeout(86_400):
        return await is_paid(context, seconds)

@tasks.workflow
async def order(context, name, seconds):
    await confirm.aenqueue(Order(name))
    wait = is_paid_within_two if name == "nested" else single
    action = "ship" if await wait(context, seconds) else "release"
    await context.step(action, print, action, name)
    await context.event("archived")

async def single(context, seconds):
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await context.event("paid")

ORDERS = dict(expired=1_000, nested=1_000, running=9_000, overdue=3_000)
runs = {{name: order.using(key=name).enqueue(name, seconds) for name, seconds in ORDERS.items()}}

def send(event, at):  # An event fires the timers that are due by its sender's clock.
    time.time = lambda: real_time() + at
    for run in runs.values():
        run.send(event, True)
    tasks.work(burst=True)
"""

BEFORE = "tasks.work(burst=True); send('nudge', 2_000)"
AFTER = "send('other', 2_500); send('paid', 4_000); send('archived', 4_000); [run.result(0) for run in runs.values()]"


@pytest.mark.parametrize("commit", ["7a52dae2", "7cad2922"], ids=["0.5.0", "0.6.0"])
def test_expired_and_running_timeouts_hold_after_an_upgrade(tmp_path, commit):
    def run(python, program):
        output = subprocess.check_output([*python, "-c", program], cwd=tmp_path, text=True, timeout=4 * DEADLINE_S)
        return sorted(output.splitlines())

    before = run(released_python(commit, tmp_path / "release"), SHOP + BEFORE)
    edited = SHOP.replace("single", "renamed").replace("name: str", "name: str\n    note: str = ''")

    assert before[4:] == ["release expired", "release nested"]
    assert run([sys.executable], edited + AFTER) == ["release overdue", "ship running"]


CHECKOUT = f"""
import time
from huton.tasks import Tasks

tasks = Tasks("data", shared=False, request_timeout={DEADLINE_S})
real_time = time.time

@tasks.workflow(strict=True)
def checkout(context):
    try:
        with context.timeout("payment", 1_000):
            return context.event("paid")
    except TimeoutError:
        context.step("remind", print, "remind")
    return context.event("paid")

run = checkout.using(key="1").enqueue()

def work(event, at):
    time.time = lambda: real_time() + at
    run.send(event, "receipt")
    tasks.work(burst=True)
"""


def test_a_second_wait_for_an_event_is_left_to_new_workers(tmp_path):
    def run(python, code):
        command = [*python, "-c", CHECKOUT + code]
        return subprocess.check_output(command, cwd=tmp_path, text=True, timeout=4 * DEADLINE_S).split()

    old, new = released_python("4fcf740c", tmp_path / "release"), [sys.executable]
    report = "info = run.info(); print(info.status, *{'ReplayMismatch' in each for each in info.errors})"

    assert run(old, "tasks.work(burst=True); " + report) == ["waiting"]
    assert run(new, "work('nudge', 2_000); " + report) == ["remind", "waiting"]
    assert run(old, "work('paid', 2_000); " + report) == ["ready", "True"]
    assert run(new, "run.cancel(); run.retry(); work('nudge', 2_000); print(run.result(0))") == ["receipt"]
