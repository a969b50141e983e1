"""Apply a rule to the syntax trees of source files."""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from tests.support.files import find_files

ROOT: Final = Path(__file__).parents[2]
PACKAGE: Final = ROOT / "huton"
MODULES: Final = find_files(PACKAGE, "**/*.py")


@cache
def parse(path: Path) -> ast.Module:
    """Return the syntax tree of *path*, cached for all rules."""
    return ast.parse(path.read_text())


def offences_in(paths: Sequence[Path], rule: Callable[[ast.Module], Iterable[str]]) -> list[str]:
    """Return the violations of *rule* in *paths*, each prefixed with its file name."""
    return [f"{path.relative_to(ROOT)}: {offence}" for path in paths for offence in rule(parse(path))]


def position(node: ast.AST) -> str:
    return f"line {getattr(node, 'lineno', '?')}"
