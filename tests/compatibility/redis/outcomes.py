"""Count the results of another project's test suite as passed, unsupported, different or failed."""

from __future__ import annotations

import re
import tomllib
from collections import Counter
from pathlib import Path
from typing import Final

import click

from huton._server.redis.commands.unsupported import UNSUPPORTED_COMMANDS

EXPECTED: Final = tomllib.loads(Path(__file__).with_name("expected.toml").read_text())

UNSUPPORTED: Final = re.compile(
    "|".join([*map(re.escape, UNSUPPORTED_COMMANDS), r"for '(?P<subcommand>[\w-]+)': [A-Z]+ supports (?P<known>.*)"])
)
"""Matches huton's error for a command that it lacks, and for a subcommand that it lacks or cannot parse."""


def classify(suite: str, test: str, failure: str | None) -> str:
    """Return the outcome of a test with the error message *failure*, which is None if the test has passed.

    A test in ``expected.toml`` never counts as passed, because some of them pass by chance.
    """
    for outcome in ("unsupported", "different"):
        names = [name for names in EXPECTED[suite].get(outcome, {}).values() for name in names]
        if any(re.search(name[1:], test) if name.startswith("/") else name == test for name in names):
            if failure is None:
                click.echo(f"listed as {outcome}, but passed: {test}")
            return outcome
    if failure is None:
        return "passed"
    error = UNSUPPORTED.search(failure)
    if error and (not error["subcommand"] or error["subcommand"].upper() not in re.findall(r"[\w-]+", error["known"])):
        return "unsupported"
    click.echo(f"FAILED {test}\n{failure[-3000:]}\n")
    return "failed"


def describe(counts: Counter[str]) -> str:
    return ", ".join(f"{counts[name]} {name}" for name in ("passed", "unsupported", "different", "failed", "excluded"))


def exit_code(counts: Counter[str]) -> int:
    return 1 if counts["failed"] or not counts["passed"] else 0
