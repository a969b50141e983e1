"""``python -m tools.mutation`` draws valid mutants, and tells caught ones from survivors in a small repository."""

import ast
import os
import shutil
import subprocess
import sys

import pytest

from tools.mutation.checkout import ROOT, git
from tools.mutation.mutants import draw
from tools.mutation.selection import Coverage
from tools.mutation.verdicts import score

PROJECT = """
[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"
[project]
name = "huton"
version = "0"
[dependency-groups]
tests = ["pytest", "pytest-timeout", "pytest-xdist"]
queues = []
[tool.pytest.ini_options]  # Without this table, pytest takes the settings of a project that contains the directory.
"""

MODULE = """\
def checked():
    return True


def unchecked():
    return True


def unused():
    return True


def in_killed_child():
    return True


def only_in_failing_test():
    return True
"""

TESTS = """
import subprocess, sys
from huton import sample

def test_checked():
    sample.unchecked()
    assert sample.checked()

def test_child():
    code = "import os, huton.sample as s; print(s.in_killed_child(), flush=True); os.kill(os.getpid(), 9)"
    assert subprocess.run([sys.executable, "-I", "-c", code], capture_output=True, text=True).stdout == "True\\n"

def test_failing():
    assert not sample.only_in_failing_test()
"""


@pytest.mark.real_time
def test_each_mutant_gets_its_verdict_and_a_second_run_repeats_none(tmp_path):
    files = {"pyproject.toml": PROJECT, "huton/__init__.py": "", "huton/sample.py": MODULE, "tests/test_it.py": TESTS}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    shutil.copytree(ROOT / "tools/mutation", tmp_path / "tools/mutation", ignore=shutil.ignore_patterns("__pycache__"))
    git("init", cwd=tmp_path)
    git("add", ".", cwd=tmp_path)
    git("-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-m", "Add a sample", cwd=tmp_path)
    command = [sys.executable, "-m", "tools.mutation", "huton", "--count=5", "--jobs=2"]

    def run():
        done = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, env=os.environ | {"PYTHONPATH": ""}
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    output = run()

    verdicts = {
        line.partition("sample.py:")[2].split()[0]: line for line in output.splitlines() if " s  huton/" in line
    }
    expected = {"2": "caught", "6": "survived", "10": "not covered", "14": "caught", "18": "not covered"}
    assert {number: line[5:16].strip() for number, line in verdicts.items()} == expected
    assert verdicts["14"].endswith("tests/test_it.py::test_child")
    assert output.splitlines()[-1].startswith("2 of 5 mutants caught")
    saved = {path: path.stat().st_mtime_ns for path in tmp_path.glob("build/mutants/*/seed-0/*")}
    assert run().splitlines()[-1] == output.splitlines()[-1]
    assert len(saved) == 10
    assert saved == {path: path.stat().st_mtime_ns for path in saved}


def test_a_seed_gives_the_same_mutants_and_each_changes_its_line():
    sources = {"locks.py": (ROOT / "huton/_api/locks.py").read_text(encoding="utf-8")}

    mutants = draw(sources, 1, 60)

    assert mutants[:10] == draw(sources, 1, 10) != draw(sources, 2, 10)
    for mutant in mutants:
        assert ast.dump(ast.parse(mutant.source)) != ast.dump(ast.parse(mutant.original))
        pairs = enumerate(zip(mutant.original.splitlines(), mutant.source.splitlines(), strict=False), 1)
        assert 0 <= next(number for number, (old, new) in pairs if old != new) - mutant.line <= 2


def test_the_tests_of_the_module_itself_come_first_and_then_those_that_execute_most_of_it(tmp_path):
    lines = {"tests/test_far.py": [1], "tests/test_near.py": [1, 2, 3], "tests/api/test_locks.py": [1]}
    with (tmp_path / "log").open("w") as log:
        for module, numbers in lines.items():
            log.write("start\n" + "".join(f"huton/_api/locks.py:{number}\n" for number in numbers))
            log.write(f'{{"id": "{module}::test", "cpu_s": 0, "wall_s": 0, "real_time": false, "passed": true}}\n')

    tests = Coverage([tmp_path / "log"]).tests("huton/_api/locks.py", 1)

    assert [test.module for test in tests] == ["tests/api/test_locks.py", "tests/test_near.py", "tests/test_far.py"]


def test_the_interval_is_wilsons():
    assert score(90, 100).endswith("90% (95% confidence interval: 83% to 94%)")
    assert score(0, 10).endswith("0% to 28%)")
