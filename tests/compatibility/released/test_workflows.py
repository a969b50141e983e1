"""Workflows that old releases have suspended resume, also if the upgrade renames a function and adds a field."""

from __future__ import annotations

import runpy

import pytest

from tests.compatibility.released.harness import SAMPLES, unpack
from tests.compatibility.released.wall_clock import set_wall_clock
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]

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

AFTER = "send('other', 2_500); send('paid', 4_000); send('archived', 4_000); [run.result(0) for run in runs.values()]"


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_expired_and_running_timeouts_hold_after_an_upgrade(tmp_path, monkeypatch, capsys, release):
    """The release has run ``SHOP`` for 2,000 seconds, in which the orders ``expired`` and ``nested`` timed out."""
    unpack(SAMPLES / "workflows.tgz", tmp_path)
    monkeypatch.chdir(directory := tmp_path / release)
    set_wall_clock(monkeypatch, int((directory / "written-at").read_text()))
    edited = SHOP.replace("single", "renamed").replace("name: str", "name: str\n    note: str = ''")
    (directory / "shop.py").write_text(f"{edited}with tasks.node: {AFTER}")

    runpy.run_path("shop.py", run_name="shop")

    assert sorted(capsys.readouterr().out.splitlines()) == ["release overdue", "ship running"]
