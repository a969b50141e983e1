"""Workflows that old releases have suspended resume, once their code has context.timeout in place of a native one."""

from __future__ import annotations

import gc
import runpy
import subprocess
import time
from functools import partial
from pathlib import Path

import pytest

import huton.sync
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from tests.compatibility.released import workflow_samples as samples
from tests.compatibility.released.harness import SAMPLES, unpack
from tests.compatibility.released.wall_clock import set_wall_clock
from tests.support.releases import released_python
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
    edited = edited.replace("asyncio.timeout(seconds)", "context.timeout('payment', seconds)")
    edited = edited.replace("asyncio.timeout(86_400)", "context.timeout('order', 86_400)")
    (directory / "shop.py").write_text(f"{edited}with tasks.node: {AFTER}")

    runpy.run_path("shop.py", run_name="shop")

    assert sorted(capsys.readouterr().out.splitlines()) == ["release overdue", "ship running"]


def open_sample(tmp_path, monkeypatch):
    unpack(SAMPLES / "workflows-0.8.0.tgz", tmp_path)
    set_wall_clock(monkeypatch, int((tmp_path / "written-at").read_text()))
    monkeypatch.setattr(samples, "effects", [])
    return huton.sync.open(tmp_path / "data", shared=False, request_timeout=DEADLINE_S)


def runs_of(tasks):
    return {(name, seconds): tasks.registered[name].run(key=str(seconds)) for name, seconds in samples.RUNS}


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # The refused ``wait_for`` drops it.
def test_a_dry_run_lists_the_runs_whose_code_is_refused(tmp_path, monkeypatch):
    with open_sample(tmp_path, monkeypatch) as node:

        def broken(**options):
            replayer = Replayer(tasks := samples.declare(node, **options), ASYNCIO, DEADLINE_S)
            return {key for key, run in runs_of(tasks).items() if replayer.check(run.id).verdict == "broken"}

        assert broken(is_corrected=False) == {key for key in samples.RUNS if key[0] not in ("block", "child")}
        gc.collect()
        assert broken(is_corrected=True) == {("removed", samples.SHORT_S)}


@pytest.mark.parametrize("is_overdue", [False, True])
def test_corrected_code_takes_over_the_stored_timeouts(tmp_path, monkeypatch, is_overdue):
    """The payment arrives before or after the deadline of the running timeouts. It is too late for the others."""
    with open_sample(tmp_path, monkeypatch) as node:
        runs = runs_of(tasks := samples.declare(node, is_corrected=True))
        supplier = tasks.run(runs["child", samples.LONG_S].info().steps[0].value)
        now = time.time
        monkeypatch.setattr(time, "time", lambda: now() + is_overdue * (samples.LONG_S + 100))
        for event in ("paid", "checked", "archived"):
            for run in runs.values():
                run.send(event, True)
        if not is_overdue:
            supplier.send("paid", True)
        samples.work(tasks)

        assert "a timeout of asyncio or trio had ended" in runs.pop(("removed", samples.SHORT_S)).info().errors[-1]
        assert {key: run.info().status for key, run in runs.items()} == dict.fromkeys(runs, "successful")
        assert supplier.info().status == ("waiting" if is_overdue else "successful")
        expected = ["inner: remind"] * is_overdue
        for name, seconds in runs:
            is_shipped = name == "removed" or not is_overdue
            expected += [f"{name}: {'ship' if is_shipped else 'release'}"] * (seconds == samples.LONG_S)
        names = {run.id: f"{name}:" for (name, _), run in runs.items()}
        assert sorted(f"{names[each[:32]]}{each[32:]}" for each in samples.effects) == sorted(expected)


def test_a_run_that_is_not_strict_continues_without_its_expired_timeout(tmp_path, monkeypatch):
    with open_sample(tmp_path, monkeypatch) as node:
        run = runs_of(tasks := samples.declare(node, is_corrected=True, strict=False))["removed", samples.SHORT_S]
        run.send("paid", False)
        run.send("archived")
        samples.work(tasks)

        assert (run.info().status, samples.effects) == ("successful", [])
        assert "a timeout of asyncio or trio" in run.info().warnings[0]


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("is_corrected", [False, True])
def test_the_last_release_finishes_the_runs_that_this_version_has_replayed(tmp_path, monkeypatch, is_corrected):
    """During a deployment, a worker of this version refuses the old code, or replays the corrected one."""

    def released(command):
        program = [*released_python(tmp_path / command), "-", command, str(tmp_path)]
        source = Path(samples.__file__).read_text()
        return subprocess.run(program, input=source, text=True, stdout=subprocess.PIPE, cwd=tmp_path, check=True).stdout

    released("record")
    monkeypatch.setattr(samples, "effects", [])
    with huton.sync.open(tmp_path / "data", shared=False, request_timeout=DEADLINE_S) as node:
        for run in runs_of(tasks := samples.declare(node, is_corrected=is_corrected)).values():
            node.transact(partial(samples.wake, tasks, run.id))
        samples.work(tasks)
    gc.collect()

    assert samples.effects == []
    assert released("finish") == f"{['ship'] * (len(samples.FORMS) - 1)} [('supplier', [])]\n"
