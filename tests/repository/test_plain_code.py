"""huton uses documented interfaces. ``plain_code_exceptions.txt`` lists where it does not, and may only shrink.

If a new case would need frames or another library's private names, refuse it with an error that names a supported call.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.repository.source_rules import MODULES, PACKAGE, parse
from tests.support.files import find_files

FRAMES = re.compile(
    r"f_(back|builtins|code|globals|lasti|lineno|locals|trace)|(tb|cr|gi|ag)_frame|(cr|ag)_await|gi_yieldfrom"
    r"|currentframe|set(trace|profile)|(walk|extract)_stack|walk_tb|iter_await_frames|__builtins__"
)
PRIVATE = re.compile(r"_[A-Za-z]\w*")
DOCUMENTED = {"_asdict", "_exit", "_field_defaults", "_fields", "_make", "_replace", "_thread"}
"""Public names of the standard library that begin with an underscore."""


def defined_names(tree):
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name) | ast.Name(name, ast.Store()):
                yield name
            case ast.Attribute(ast.Name("self" | "cls"), name, ast.Store()):
                yield name


def used_names(tree):
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(ast.Name("inspect"), "stack"):
                yield "currentframe"
            case ast.Attribute(attr=name) | ast.ImportFrom(module=str(name)) | ast.alias(name):
                yield from name.split(".")
            case ast.Call(ast.Name("getattr" | "hasattr" | "setattr"), [_, ast.Constant(str(name)), *_]):
                yield name


def tricks(tree, own):
    """A private name counts as another library's unless it is among huton's *own*."""
    return sorted(
        name
        for name in set(used_names(tree)) - DOCUMENTED
        if FRAMES.fullmatch(name) or (PRIVATE.fullmatch(name) and name not in own)
    )


@pytest.mark.slow
def test_only_the_listed_modules_use_frames_or_private_names():
    trees = {path.relative_to(PACKAGE).as_posix(): parse(path) for path in MODULES}
    trees = {name: tree for name, tree in trees.items() if not name.startswith("testing/runtime/")}
    own = {name for tree in trees.values() for name in defined_names(tree)}
    own |= {path.stem for path in find_files(PACKAGE, "**/_*")}

    found = {f"{name}: {' '.join(names)}" for name, tree in trees.items() if (names := tricks(tree, own))}

    assert found == set(Path(__file__).with_name("plain_code_exceptions.txt").read_text().splitlines())


@pytest.mark.parametrize(
    "code", ["sys._getframe()", "x.tb_frame", "inspect.stack()", "from trio._core import x", "getattr(x, '_ready')"]
)
def test_a_trick_is_caught(code):
    assert tricks(ast.parse(code), set())
