"""The runs of tasks, consumer groups, long keys and memoized parts that 0.4.0 stored are complete and usable.

``format-10/tasks.tgz`` has three samples with the same runs, each of which has a key:

    killed     a data directory without a checkpoint, so every command runs again from the log
    stopped    one with a checkpoint, which also holds a value of 3 MiB and a memoized result of 20 MiB
    backup     a backup of ``stopped``

The tasks here stand for an application that was written for 0.4.0. Do not adapt them to a change of ``huton.tasks``.
"""

from __future__ import annotations

import tarfile
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any

import pytest

import huton.sync
from huton.tasks import Context, TaskCancelled, TaskFailed, Tasks
from tests.compatibility.released.harness import Client, opened
from tests.compatibility.released.wall_clock import DAY_S, YEAR_S, set_wall_clock
from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]

ARCHIVE = Path(__file__).parent / "format-10" / "tasks.tgz"

OPENED_AT = 1_798_675_200 + DAY_S
"""A Unix time that is one to two days after the samples were written."""

DUE = date(2027, 1, 31)
MIB = 1 << 20

every_sample = pytest.mark.parametrize("sample", ["killed", "stopped", "backup"])


@dataclass
class Order:
    """The argument of the task ``price``."""

    item: str
    due: date


class Application:
    """Registers the samples' tasks.

    Attributes:
        effects: the argument of each task and step that has run in this process.
    """

    def __init__(self, node: huton.sync.Node) -> None:
        self.node = node
        self.tasks = tasks = Tasks(node)
        self.effects: list[object] = []

        def effect(name: str) -> str:
            self.effects.append(name)
            return name

        def add_revenue(transaction: huton.sync.Transaction, amount: int) -> int:
            return transaction.bucket("books").increment("revenue", amount)

        @tasks.task(retention=None)
        def price(order: Order) -> int:
            self.effects.append(order)
            return len(order.item)

        @tasks.task(tries=1, retention=None)
        def broken() -> None:
            effect("repaired")

        @tasks.workflow(retention=None)
        def invoice(context: Context, item: str) -> list[Any]:
            child = context.start("child", price, Order(item, DUE))
            amount = context.result(child)
            results = [context.step("before", effect, "before"), context.transact("book", add_revenue, amount)]
            results.append(context.event("approved", str))
            return [*results, context.step("after", effect, "after")]

        @tasks.workflow(retention=None)
        def sleeper(context: Context) -> None:
            context.step("yawn", effect, "yawn")
            context.sleep("night", 30 * YEAR_S)
            context.step("wake", effect, "wake")

        self.price = price
        task_of = {"failed": broken, "waiting": invoice, "asleep": sleeper}
        keys = "done", "cancelled", "ready", "delayed", *task_of
        self.runs = {key: task_of.get(key, price).run(key=key) for key in keys}

    def statuses(self) -> dict[str, str]:
        return {key: run.info().status for key, run in self.runs.items()}

    def result(self, key: str) -> object:
        return self.runs[key].result(timeout=DEADLINE_S)


@pytest.fixture
def directory(tmp_path: Path, sample: str, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the data directory of *sample*."""
    set_wall_clock(monkeypatch, OPENED_AT)
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    if sample != "backup":
        return tmp_path / sample
    with opened(tmp_path / "restored", restore=tmp_path / "backup"):
        return tmp_path / "restored"


@every_sample
def test_released_runs_are_readable_and_resume(directory: Path) -> None:
    """Saved steps do not run again, and neither do finished runs until they are retried."""
    with opened(directory) as node:
        application = Application(node)
        check_stored_runs(application)

        application.tasks.work(burst=True)
        assert application.effects == [Order("coffee", DUE)]
        assert application.result("ready") == 6

        application.runs["waiting"].send("approved", "by Ada")
        application.tasks.work(burst=True)
        assert application.effects[1:] == ["after"]
        assert application.result("waiting") == ["before", 4, "by Ada", "after"]
        assert node.bucket("books").get("revenue") == b"4"

        for key in ("failed", "cancelled"):
            application.runs[key].retry()
            application.tasks.work(burst=True)
        assert application.effects[2:] == ["repaired", Order("never", DUE)]
        unfinished = {key: status for key, status in application.statuses().items() if status != "successful"}
        assert unfinished == {"delayed": "ready", "asleep": "sleeping"}


def check_stored_runs(application: Application) -> None:
    runs = application.runs
    assert application.statuses() == {
        "done": "successful",
        "failed": "failed",
        "cancelled": "cancelled",
        "ready": "ready",
        "delayed": "ready",
        "waiting": "waiting",
        "asleep": "sleeping",
    }
    assert [run.id for run in application.tasks.runs("failed")] == [runs["failed"].id]

    assert application.result("done") == 3
    assert application.price.using(key="done").enqueue(Order("duplicate", DUE)).id == runs["done"].id
    with pytest.raises(TaskFailed, match="no such <b>account</b>"):
        application.result("failed")
    with pytest.raises(TaskCancelled):
        application.result("cancelled")

    delayed, waiting, asleep = (runs[key].info() for key in ("delayed", "waiting", "asleep"))
    assert (delayed.task, delayed.args, delayed.attempt) == ("price", [{"item": "later", "due": "2027-01-31"}], 0)
    assert (waiting.waiting_for, asleep.waiting_for) == ("approved", "night")
    assert round((asleep.wakes_at - OPENED_AT) / YEAR_S) == 30
    assert ("step", "yawn", "yawn") in [(step.kind, step.name, step.value) for step in asleep.steps]
    saved = {step.kind: step.value for step in waiting.steps}
    assert (saved["step"], saved["transact"]) == ("before", 4)
    child = application.tasks.run(saved["start"]).info()
    assert (child.parent, child.result) == (waiting.id, 4)


@pytest.mark.parametrize("sample", ["killed", pytest.param("stopped", marks=pytest.mark.long), "backup"])
def test_released_delay_and_sleep_end_after_30_years(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One start counts at most 3 years of downtime."""
    for years in (0, *range(2, 30, 3)):
        set_wall_clock(monkeypatch, OPENED_AT + years * YEAR_S)
        with opened(directory) as node:
            node.bucket("starts").increment("count")
            if years == 29:
                early = Application(node)
                early.tasks.work(burst=True)
                assert early.effects == [Order("coffee", DUE)]

    set_wall_clock(monkeypatch, OPENED_AT + 31 * YEAR_S)
    with opened(directory) as node:
        application = Application(node)

        def has_finished() -> bool:
            application.tasks.work(burst=True)
            return {application.statuses()[key] for key in ("delayed", "asleep")} == {"successful"}

        wait_until(has_finished, application.statuses)
        assert sorted(application.effects, key=str) == [Order("later", DUE), "wake"]


@every_sample
def test_released_group_long_keys_and_parts_are_usable(directory: Path, sample: str) -> None:
    resp = free_address()
    with (
        opened(directory, resp=str(resp)) as node,
        closing(Client(host=resp.host, port=resp.port, protocol=2, socket_timeout=DEADLINE_S)) as call,
    ):
        # The consumer "one" has received two of three entries, and has acknowledged the first.
        assert call("XPENDING", "events", "mailers") == [1, b"2-0", b"2-0", [[b"one", b"1"]]]
        assert call("XCLAIM", "events", "mailers", "two", 0, "2-0") == [[b"2-0", [b"n", b"2"]]]
        [[_, unread]] = call("XREADGROUP", "GROUP", "mailers", "two", "STREAMS", "events", ">")
        assert unread == [[b"3-0", [b"n", b"3"]]]
        assert call("XACK", "events", "mailers", "1-0", "2-0", "3-0") == 2

        bucket = node.bucket("long")
        bucket.set(b"k" * 8_191 + b"y", b"new")
        found = [(len(entry.key), entry.key.lstrip(b"k"), entry.value) for entry in bucket.scan(b"k")]
        assert found == [(401, b"a", b"a"), (401, b"b", b"b"), (8_192, b"y", b"new"), (8_192, b"z", b"z")]

        if sample != "killed":
            assert bucket.get("value") == bytes(range(256)) * (3 * MIB // 256)
            report = node.bucket("memo").memoize(ttl=YEAR_S, name="report")(lambda year: b"new report of %d" % year)
            assert report(2027) == bytes(20 * MIB)
            report.invalidate(2027)
            assert report(2027) == b"new report of 2027"
