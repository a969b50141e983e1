"""An annotation that cannot be evaluated affects nothing else, also where Python defers it without being asked."""

import ast
import sys
from datetime import date
from pathlib import Path
from types import ModuleType

import pytest

import huton
from huton._api.values.classes import field_types
from huton._util.system.annotations import result_type
from huton.contrib.django.task_backend.options import _takes_one_argument
from tests.support.files import find_files
from tests.tasks.simulated import simulated, start_worker

SOURCE = """
import dataclasses, datetime, os
from typing import Final, TypedDict

def handle(job: UNRESOLVED) -> None: ...
def add_header(task: str, headers: UNRESOLVED) -> None: ...
async def program(node: UNRESOLVED) -> None: ...
async def check(cluster: UNRESOLVED) -> None:
    await cluster.start(program, on="n1")

def double(number: UNRESOLVED) -> UNRESOLVED:
    return 2 * number

def parse(text: UNRESOLVED) -> datetime.date:
    return text

def describe(visit: Visit, day: datetime.date, other: UNRESOLVED) -> str:
    return repr([visit.day, day])

@dataclasses.dataclass
class Base:
    day: Final[datetime.date]

@dataclasses.dataclass
class Visit(Base):
    guest: Missing

class Row(TypedDict):
    day: datetime.date
    guest: Missing
"""

HEADERS = {"future": "from __future__ import annotations", "deferred": ""}


@pytest.fixture(params=HEADERS.values(), ids=HEADERS)
def header(request):
    return request.param


@pytest.fixture(params=["Missing", "os.Missing", "int[str]"])
def module(request, header, monkeypatch):
    module = ModuleType("annotated")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    source = header + SOURCE.replace("UNRESOLVED", request.param)
    exec(compile(source, "annotated.py", "exec", dont_inherit=True), vars(module))
    return module


def test_the_other_annotations_are_evaluated(module):
    assert result_type(module.parse) is date
    assert field_types(module.Visit)["day"].__args__ == (date,)
    assert field_types(module.Row)["day"] is date


@pytest.mark.slow
@simulated
def test_tasks_hooks_queues_and_memoize_accept_the_function(tasks, module):
    @tasks.workflow
    def flow(context):
        return repr(context.step("parse", module.parse, "2030-01-02"))

    describe, day = tasks.task(module.describe, tries=1), date(2030, 1, 2)
    tasks.on_enqueue(module.add_header)
    start_worker(tasks)
    tasks.node.queue("mail").put(b"hello")
    tasks.node.queue("mail").work(module.handle, burst=True)

    assert tasks.node.bucket("cache", type=int).memoize(ttl=1)(module.double)(2) == 4
    assert flow.enqueue().result() == repr(day)
    assert describe.enqueue(module.Visit("2030-01-02", None), "2030-01-02", None).result() == repr([day, day])


@pytest.mark.slow
def test_a_simulated_test_and_its_programs_are_accepted(module):
    huton.testing.simulate(seeds=1, faults="", nodes=1)(module.check)()


def test_the_predicate_of_djangos_task_backend_is_accepted(module):
    assert _takes_one_argument(module.handle)


def test_no_other_module_reads_the_signatures_of_users():
    own = {
        "_util/system/annotations.py",
        "_util/public.py",
        "contrib/django/locations.py",
        "sim/workloads/app/arguments.py",
    }
    readers = {"signature", "get_annotations", "get_type_hints", "getfullargspec"}
    root, found = Path(huton.__file__).parent, set()
    for path in find_files(root, "*.py"):
        if any(f"{name}(" in path.read_text(encoding="utf-8") for name in readers):
            calls = [it.func for it in ast.walk(ast.parse(path.read_bytes())) if isinstance(it, ast.Call)]
            if any(ast.unparse(it).removeprefix("inspect.").removeprefix("typing.") in readers for it in calls):
                found.add(path.relative_to(root).as_posix())

    assert found <= own
