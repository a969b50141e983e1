"""What the checks need to know about the git history."""

from __future__ import annotations

import subprocess
import tomllib
from pathlib import Path
from typing import Final

from tools.checks.results import RESULTS
from tools.checks.rounds import ROUNDS

EVIDENCE: Final = Path("docs/reference/evidence.md")

CODE: Final = ("--", ".", f":!{RESULTS}", f":!{ROUNDS}", f":!{EVIDENCE}")
"""The paths that a result depends on, for git. A commit of the results and of their page invalidates none of them."""


def head() -> str:
    return git("rev-parse", "--short=12", "HEAD")


def last_change() -> str:
    """Return the commit that gave HEAD its code. Unlike a later commit of results, it outlives a rebase of those."""
    return git("log", "-1", "--format=%h", "--abbrev=12", *CODE)


def package(commit: str) -> str:
    """Return the git tree of ``huton/``, which changes only when the package does."""
    return git("rev-parse", f"{commit}:huton")[:12]


def uncommitted_changes() -> str:
    """Return a line for each tracked file that differs from HEAD."""
    return git("status", "--short", "--untracked-files=no", *CODE)


def is_at(commit: str) -> bool:
    """Return whether the checkout has the files of *commit*, and no others. Searches may have added schedules."""
    return has_same_code(commit, "HEAD") and not git("status", "--short", *CODE, ":!sim/schedules")


def has_same_code(first: str, second: str) -> bool:
    return _succeeds("diff", "--quiet", first, second, *CODE)


def has_same_production_code(first: str, second: str) -> bool:
    """Return whether two git trees of ``huton/`` differ in nothing but the simulator."""
    return _succeeds("diff", "--quiet", first, second, "--", ":!sim")


def leads_to(earlier: str, commit: str) -> bool:
    """Return whether *earlier* is *commit* or one of its ancestors, and has the same version of huton."""
    return _succeeds("merge-base", "--is-ancestor", earlier, commit) and version(earlier) == version(commit)


def version(commit: str) -> str:
    return tomllib.loads(git("show", f"{commit}:pyproject.toml"))["project"]["version"]


def git(*arguments: str) -> str:
    command = ["git", *arguments]
    return subprocess.check_output(command, text=True).rstrip()


def _succeeds(*arguments: str) -> bool:
    command = ["git", *arguments]
    return subprocess.call(command, stderr=subprocess.DEVNULL) == 0
