"""The limits, pauses, headers and exact values that 0.5.0 stored are complete and usable.

``format-10/controls.tgz`` holds:

    stopped    a shared directory after a clean close
    archive    its continuous backup, without the scheduled backups
    moment     a time just before the bucket ``orders`` was cleared

The tasks here stand for an application that was written for 0.5.0. Do not adapt them to a change of ``huton.tasks``.
"""

import subprocess
import sys
import tarfile
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from huton.tasks import AsyncContext, Context, Tasks
from tests.compatibility.released.harness import opened
from tests.compatibility.released.wall_clock import DAY_S, YEAR_S, set_wall_clock
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]

VALUE = {
    "pair": (1, 2),
    "set": {3},
    "price": Decimal("1.10"),
    "day": date(2027, 1, 31),
    "id": UUID(int=7),
    "keys": {1: b"x"},
}

tasks, calls = Tasks("unused"), []


@dataclass
class Box:
    """The type of the bucket ``boxes``."""

    content: dict[str, Any]


@tasks.on_enqueue
def label(task, headers):
    headers["tenant"] = "new"


@tasks.task(name="ordered", limit=1, limit_by="account", retention=None)
def ordered(account: str, number: int) -> None:
    calls.append((number, tasks.current().headers["tenant"]))


@tasks.task(name="echo", retention=None)
def echo(value):
    return value


@tasks.task(name="mail", queue="mail", retention=None)
def mail() -> str:
    return "sent"


@tasks.workflow(name="choice", retention=None)
def choice(context: Context) -> str:
    return context.first("answer", "yes", "no", timeout=30 * YEAR_S)


@tasks.workflow(name="impatient", retention=None)
async def impatient(context: AsyncContext) -> str:
    try:
        async with context.timeout("early", 3):
            return await context.event("early", str)
    except TimeoutError:
        return "expired, then " + await context.event("late", str)


@pytest.fixture
def node(sample, tmp_path, monkeypatch):
    with tarfile.open(Path(__file__).parent / "format-10" / "controls.tgz") as files:
        files.extractall(tmp_path)
    moment = (tmp_path / "moment").read_text()
    if sample != "stopped":
        options = ["--data-dir", tmp_path / sample, *(["--at", moment] if sample == "earlier" else [])]
        subprocess.run([sys.executable, "-m", "huton", "restore", tmp_path / "archive", *options], check=True)
    set_wall_clock(monkeypatch, int(datetime.fromisoformat(moment).timestamp()) + DAY_S)
    calls.clear()
    with opened(tmp_path / sample) as node, tasks.use(node):
        yield node


@pytest.mark.parametrize("sample", ["stopped", "earlier", pytest.param("latest", marks=pytest.mark.long)])
def test_released_runs_resume_under_their_controls(node, sample):
    assert node.bucket("boxes", codec="json", type=Box).get("a") == Box(VALUE)
    assert node.bucket("orders").get("1") == (b"paid" if sample == "earlier" else None)
    debounced = echo.run(key="debounced").info().id
    assert echo.using(key="debounced", debounce=30 * YEAR_S).enqueue("new").id == debounced

    last = ordered.enqueue("one", 4)
    choice.run(key="w").send("no", 1)
    impatient.run(key="w").send("early", "wrong")
    impatient.run(key="w").send("late", "late")
    tasks.work(burst=True)

    last.result(timeout=DEADLINE_S)
    assert calls == [(0, "acme"), (1, "acme"), (2, "acme"), (3, "acme"), (4, "new")]
    assert [echo.run(key=key).result(timeout=DEADLINE_S) for key in ("done", "ready")] == [VALUE, VALUE]
    assert choice.run(key="w").result(timeout=DEADLINE_S) == "no"
    assert impatient.run(key="w").result(timeout=DEADLINE_S) == "expired, then late"
    assert mail.run(key="paused").info().status == "ready"

    tasks.resume("mail")
    tasks.work(burst=True)

    assert mail.run(key="paused").result(timeout=DEADLINE_S) == "sent"
