"""The ``shrink`` command, which minimizes and explains a failing run."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from huton.sim.cli.arguments import EPILOG, EXIT_CODES
from huton.sim.cli.explain import SHRUNK_DIR, explain_failure
from huton.sim.cli.failures import load_world_schedule
from huton.sim.shrink import BUDGET_S, NoFailureError


@click.command(epilog=EPILOG)
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--seconds",
    type=click.IntRange(1),
    default=BUDGET_S,
    show_default=True,
    help="CPU time limit; the best result is kept.",
)
@click.option(
    "--to",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help=f"Write the shrunk schedule and a test to this directory. [default: {SHRUNK_DIR!r} next to FILE]",
)
def shrink(*, file: Path, seconds: int, directory: Path | None) -> None:
    """Shrink a failing run, and explain what happens in it.

    The shrunk run fails in the same way, but has fewer members, faults, clients, operations and messages. Its network
    is reliable and its times are rounded.
    """
    schedule = load_world_schedule(file)
    try:
        shrunk = explain_failure(schedule, file.stem, directory or file.parent / SHRUNK_DIR, seconds=seconds)
    except NoFailureError as error:
        click.echo(f"{file.name}: ok; {error}")
        return
    sys.exit(EXIT_CODES[shrunk.report.failure])
