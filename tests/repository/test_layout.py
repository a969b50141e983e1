"""The tests mirror the package, and no test module is imported."""

import ast
import re
from pathlib import Path

import pytest

from tests.support.files import find_files

ROOT = Path(__file__).parents[2]

TEST_MODULE = re.compile(r"test_\w+|\w+_check")

OTHER_DIRECTORIES = {
    "benchmarks",
    "compatibility",
    "examples",
    "guarantees",
    "mutants",
    "repository",
    "specs",
    "support",
    "system",
}


def test_each_directory_mirrors_a_package_and_is_on_the_map():
    packages = {path.parent.name.lstrip("_") for path in find_files(ROOT, "huton/*/__init__.py")}
    tests = ROOT / "tests"
    directories = {path.relative_to(tests).parts[0] for path in find_files(tests, "*/**/*.py")} | {"mutants"}
    page = (tests / "README.md").read_text(encoding="utf-8")

    assert directories == packages | OTHER_DIRECTORIES
    assert [name for name in directories if f"`{name}`" not in page] == []


def imported_test_modules(source):
    """Return the test modules that *source* imports."""
    if not re.search(r"(?<!def )\btest_|_check\b", source):  # Parsing every module would take seconds.
        return []
    names = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import():
                names += [alias.name for alias in node.names]
            case ast.ImportFrom(level=0):
                names += [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
            case ast.Call(func=ast.Name("import_module") | ast.Attribute(attr="import_module")):
                names += [each.value for each in node.args if isinstance(each, ast.Constant)]
    paths = {name: ROOT.joinpath(*name.split(".")) for name in names if name.startswith("tests.")}
    return [name for name, path in paths.items() if TEST_MODULE.fullmatch(path.name) and path.parent.is_dir()]


@pytest.mark.slow
def test_no_test_module_is_imported():
    """Move what two modules share into a module beside them, or into ``tests/support``."""
    found = [
        f"{path.relative_to(ROOT)} imports {name}"
        for path in find_files(ROOT, "tests/**/*.py")
        for name in imported_test_modules(path.read_text(encoding="utf-8"))
    ]

    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from tests.api.test_node import helper", ["tests.api.test_node"]),
        ("def f():\n    from tests.api import test_node", ["tests.api.test_node"]),
        ("import tests.system.hosts.hosts_check", ["tests.system.hosts.hosts_check"]),
        ("import_module('tests.api.test_node')", ["tests.api.test_node"]),
        ("from tests.support.agents import health_check\nfrom huton.tasks._workflows import path_check", []),
    ],
)
def test_an_import_of_a_test_module_is_found(source, expected):
    assert imported_test_modules(source) == expected
