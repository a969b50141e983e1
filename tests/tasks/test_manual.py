"""Each workflow of the manual, as a plain and as an async function, and after ``Run.retry``."""

from __future__ import annotations

import ast
import re
from collections import Counter
from types import SimpleNamespace

import pytest

import huton
from huton.tasks import Context, Fail, Tasks
from tests.support.files import find_files
from tests.support.pages import ROOT, blocks_of
from tests.support.waiting import DEADLINE_S
from tests.tasks.simulated import simulated, work

EXAMPLES = {
    # The arguments, the events, the result, and what the workflow prints or charges.
    "invoice": ([["tea", "cake"]], {"approved": True}, 7, ["please approve"]),
    "checkout": ([], {"address": None}, "expired", []),
    "trip": ([], {}, "builtins.LookupError", ["flight booked", "flight refunded"]),
    "trial": ([], {}, "expired", []),
    "order": (["ada", 30], {"shipped": "it"}, "mailed ada: it is on its way, and you have 30 points", [30]),
}
AWAITED = ("step", "transact", "sleep", "event", "start", "result", "first")


def modules():
    """Yield the source of each example that declares a workflow. The tutorial writes its module in several parts."""
    for page in [ROOT / "README.md", *find_files(ROOT / "docs", "**/*.md")]:
        files = Counter()
        for block in blocks_of(str(page.relative_to(ROOT))):
            source = block.text
            if written := re.match(r"cat >>? (\S+) <<'END'\n(.*?)\nEND", source, re.DOTALL):
                source = files[written[1]] = f"{files[written[1]] or ''}\n{written[2]}"
            if re.search(r"@\w+\.workflow", block.text):
                yield source


def is_workflow(node):
    return isinstance(node, ast.FunctionDef) and any(".workflow" in ast.unparse(each) for each in node.decorator_list)


class Awaiting(ast.NodeTransformer):
    """Turns the body of a plain workflow into that of an async one."""

    def visit_Call(self, node):
        self.generic_visit(node)
        is_awaited = ast.unparse(node.func).startswith("context.") and node.func.attr in AWAITED
        return ast.Await(node) if is_awaited else node

    def visit_GeneratorExp(self, node):
        self.generic_visit(node)
        return ast.ListComp(node.elt, node.generators)


def declare(tasks, name, is_async, effects, *, fails=False):
    """Return the workflow *name* of the manual. If it *fails*, it does so once, just before it would return."""
    (source,) = [each for each in modules() if f"def {name}(" in each]
    errors = [Fail("once")] * fails

    def finish(result):
        if errors:
            raise errors.pop()
        return result

    names = {"tasks": tasks, "finish": finish, "print": lambda text, *_: effects.append(text)}
    names["bank"] = SimpleNamespace(charge=effects.append)
    for node in ast.parse(source).body:
        if is_workflow(node):
            for each in [each for each in ast.walk(node) if isinstance(each, ast.Return)]:
                each.value = ast.Call(ast.Name("finish"), [each.value], [])
            code = ast.unparse(Awaiting().visit(node) if is_async else node)
            exec(code.replace("\ndef ", "\nasync def ") if is_async else code, names)
        elif isinstance(node, ast.FunctionDef | ast.ImportFrom):
            exec(ast.unparse(node), names)
    assert (names[name].is_async, names["Context"]) == (is_async, Context)
    return names[name]


def test_each_workflow_of_the_manual_is_listed():
    found = [node.name for source in modules() for node in ast.parse(source).body if is_workflow(node)]

    assert sorted(found) == sorted(EXAMPLES)


@pytest.mark.slow
@pytest.mark.parametrize(
    "retry", ["none", "after a failure", pytest.param("after a cancellation", marks=pytest.mark.long)]
)
@pytest.mark.parametrize("style", ["plain", "asyncio", pytest.param("trio", marks=pytest.mark.long)])
@pytest.mark.parametrize("name", EXAMPLES)
@simulated
def test_a_workflow_of_the_manual_works(tasks, name, style, retry):
    (arguments, events, result, expected), effects = EXAMPLES[name], []
    flow = declare(tasks, name, style != "plain", effects, fails=retry == "after a failure")
    tasks.node.bucket("points", type=int, codec="plain-json").set("ada", 0)
    run, retries = flow.enqueue(*arguments), 0
    if retry == "after a cancellation":
        if name != "trip":  # That workflow never waits.
            work(tasks, style)
        assert (run.cancel(), run.retry()) == (True, True)
    for event, value in events.items():
        assert run.send(event, value)
    for _ in range(6):
        work(tasks, style)
        if (info := run.info()).wakes_at is not None:
            tasks.node.transact(skip_wait, tasks, run.id)
        retries += info.status == "failed" and run.retry()

    assert (run.result(0), effects, run.info().warnings) == (result, expected, [])
    assert retries == (retry == "after a failure")


def skip_wait(transaction, tasks, run_id):
    store = tasks._connection.store(transaction)
    store.fire_timers(run_id, state := store.state(run_id), state.wakes_at)
    store.wake(run_id, state)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("style", ["asyncio", "awork", "trio"])
@pytest.mark.parametrize("shared", [False, True])
def test_the_transaction_of_the_guide_works_on_a_real_node(tmp_path, shared, style):
    with huton.sync.open(tmp_path, shared=shared, request_timeout=DEADLINE_S) as node:
        run = declare(tasks := Tasks(node), "invoice", True, []).enqueue(["tea", "cake"])
        run.send("approved", True)
        work(tasks, style)

        assert (run.result(0), node.bucket("books").get("revenue")) == (7, b"7")
