"""Tests on the real clock use the one wait and the one deadline. See "Tests and time" in tests/README.md."""

import ast
import re
from pathlib import Path

import pytest

from tests.support.files import find_files

ROOT = Path(__file__).parents[2]

SLEEP = re.compile(r"((time|trio|asyncio|anyio)\.)?sleep")
DEADLINE = re.compile(r"_?(DEADLINE|TIMEOUT)(_S)?")


def violations(node, *, may_sleep=False):
    """Yield the line of each fixed sleep, private deadline and use of the product's own polling function."""
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            markers = " ".join(map(ast.unparse, node.decorator_list))
            may_sleep = "mark.timing" in markers or (may_sleep and "mark.real_time" not in markers)
        case ast.Call(args=[seconds]) if not may_sleep and SLEEP.fullmatch(ast.unparse(node.func)):
            if ast.unparse(seconds) not in ("0", "DEADLINE_S"):
                yield node.lineno
        case ast.Name(ctx=ast.Store()) if DEADLINE.fullmatch(node.id):
            yield node.lineno
        case ast.ImportFrom(module="huton.cli.agent_process") if any(each.name == "wait_for" for each in node.names):
            yield node.lineno
    for child in ast.iter_child_nodes(node):
        yield from violations(child, may_sleep=may_sleep)


def is_all_real_time(path, source):
    """Return whether the whole module runs on the real clock. Otherwise only its marked tests do."""
    markers = re.search(r"^pytestmark = (.*\n(?: .*\n)*)", source, re.MULTILINE)
    return not path.name.startswith("test_") or bool(
        markers and "real_time" in markers[1] and "timing" not in markers[1]
    )


@pytest.mark.slow
def test_real_time_tests_have_no_fixed_sleeps_and_no_deadlines_of_their_own():
    sources = {path: path.read_text() for path in find_files(ROOT, "tests/**/*.py") if path != Path(__file__)}

    found = [
        f"{path.relative_to(ROOT)}:{line}"
        for path, source in sources.items()
        if re.search(r"mark\.real_time|tests\.support\.waiting import", source)
        for line in violations(ast.parse(source), may_sleep=not is_all_real_time(path, source))
    ]

    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("async def test(): await trio.sleep(0.1)", [1]),
        ("@pytest.mark.timing\ndef test(): time.sleep(1)", []),
        ("sleep_at_least(1)\ntime.sleep(0)\nTIMEOUT_S = 30", [3]),
    ],
)
def test_violations(source, expected):
    assert list(violations(ast.parse(source))) == expected
