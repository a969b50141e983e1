"""``python -m specs.single_steps.mutants``: show that the check refutes the mutants of the Raft core.

It must refute each one that ``not_covered.toml`` does not list.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final

import click

from huton.sim.mutation.mutants import Mutant, find_mutants, mutated_package

ROOT: Final = Path(__file__).parents[2]


def covered_mutants() -> list[Mutant]:
    """Return the mutants of the core that break a rule of the proof's model."""
    groups = tomllib.loads(Path(__file__).with_name("not_covered.toml").read_text())["group"]
    listed = {name for group in groups for name in group["mutants"]}
    of_core = [
        each for each in find_mutants() if all(edit.module.startswith("huton.core.raft.") for edit in each.edits)
    ]
    return [mutant for mutant in of_core if mutant.name not in listed]


def check_mutant(mutant: Mutant, seeds: int) -> str:
    """Return the output of the check in a copy of the package that has the bug *mutant*."""
    with mutated_package(mutant) as directory:
        return subprocess.run(
            [sys.executable, "-m", "specs.single_steps", f"--seeds={seeds}"],
            cwd=directory,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (directory, ROOT)))},
            stdout=subprocess.PIPE,
            encoding="utf-8",
            check=False,
        ).stdout.strip()


@click.command()
@click.argument("names", nargs=-1)
@click.option("--seeds", default=2000, show_default=True, help="The most seeds for each mutant.")
def main(*, names: tuple[str, ...], seeds: int) -> None:
    """Check the mutants whose names start with one of NAMES, or else all that the proof's model covers."""
    mutants, survivors = find_mutants(names) if names else covered_mutants(), 0
    for mutant in mutants:
        output = check_mutant(mutant, seeds)
        is_refuted = output.startswith("violated")
        survivors += not is_refuted
        click.echo(f"{'ok    ' if is_refuted else 'FAILED'} {mutant.name}: {output}")
    click.echo(f"{len(mutants)} mutants, {survivors} not refuted")
    if survivors:
        sys.exit("Extend the check, or list the mutant in specs/single_steps/not_covered.toml with the reason.")


if __name__ == "__main__":
    main(prog_name="python -m specs.single_steps.mutants")
