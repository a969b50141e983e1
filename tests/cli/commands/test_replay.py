"""``huton tasks replay``."""

from __future__ import annotations

import json
import sys
import threading
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

import huton.sync
from huton.cli.commands.replay import replay
from huton.tasks import Tasks
from huton.tasks import _replay as dry_runs
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture
def node(tmp_path, request):
    with huton.sync.open(tmp_path, shared=getattr(request, "param", False), request_timeout=DEADLINE_S) as node:
        yield node


@pytest.fixture
def check(node, monkeypatch):
    """Suspend three orders. Return a function that checks them against a workflow with another beginning."""

    def shop(begin, name="order", strict=True):
        def order(context):
            begin(context, tasks)
            context.event("archived")

        return (tasks := Tasks(node)), tasks.workflow(order, name=name, strict=strict)

    def check(begin, *arguments, **options):
        monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(tasks=shop(begin, **options)[0], __spec__=None))
        result = CliRunner().invoke(replay, ["shop", *arguments], catch_exceptions=False)
        assert node.bucket("tasks").scan() == stored
        return result.exit_code, result.stdout

    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.setattr(dry_runs, "PAGE_RUNS", 2)
    tasks, order = shop(original)
    order.enqueue_many([()] * 3)
    tasks.work(burst=True)
    stored = node.bucket("tasks").scan()
    return check


def original(context, tasks):
    tasks.progress(1)
    context.step("reserve", int)
    context.first("payment", "paid", timeout=0)


def test_each_change_gets_its_verdict(check):
    def audited(context, tasks):
        context.step("audit 1", pytest.fail)
        original(context, tasks)

    def verdict(*arguments, **options):
        code, output = check(*arguments, **{"strict": False} | options)
        return code, output.partition(": 3 runs of order")[0]

    assert check(original) == (0, "same: 3 runs of order\n")
    assert verdict(audited) == verdict(audited, "--allow", "audit") == (1, "new step")
    assert verdict(audited, "--allow", "audit *", strict=True) == (1, "broken")
    assert verdict(audited, "--allow", "audit *") == (0, "new step (allowed)")
    assert verdict(lambda context, _: context.sleep("pause", 1)) == (1, "new step")
    assert verdict(lambda *_: None, "--allow", "reserve") == (1, "unused records")
    assert verdict(lambda context, _: context.first("payment", "paid"), "--allow", "*") == (1, "broken")
    assert verdict(lambda context, _: context.step("reserve", list)) == (1, "broken")
    assert verdict(original, name="purchase") == (1, "broken")


def test_runs_can_be_selected_and_listed_as_json(check):
    code, output = check(lambda *_: sys.stdout.write("noise"), "--json", strict=False)
    first, _, _ = map(json.loads, output.splitlines())

    assert (code, first["verdict"], sorted(first["names"])) == (1, "unused records", ["payment", "reserve"])
    assert check(original, first["id"]) == (0, "same: 1 run of order\n")
    assert [check(original, *each)[0] for each in (["--task", "other"], ["0" * 32], ["nonsense"])] == [0, 1, 2]


@pytest.mark.parametrize("node", [False, True], indirect=True, ids=["embedded", "shared"])
def test_the_code_between_steps_cannot_write(check):
    code, output = check(lambda _, tasks: tasks.node.bucket("tasks").set("written", b""))

    assert code == 1
    assert "it writes to huton outside its steps" in output


def test_a_workflow_that_hangs_is_reported(check):
    released = threading.Event()
    code, output = check(lambda *_: released.wait(), "--time-limit", "0.01")
    released.set()

    assert (code, output.partition(",")[0]) == (1, "unchecked: 3 runs of order")


def test_a_denied_credential_has_the_same_exit_code_as_in_other_commands(check, monkeypatch):
    def deny(_replayer):
        raise huton.PermissionDenied("a read needs the role read")

    monkeypatch.setattr(dry_runs.Replayer, "unfinished", deny)

    assert check(original)[0] == 2
