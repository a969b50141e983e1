"""The ``demo`` command, which plants a classic Raft bug, and lets the simulator find, shrink and draw it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from huton.sim.campaign import CampaignConfig, reduce_gc_frequency
from huton.sim.cli.arguments import EPILOG, EXIT_MISSED
from huton.sim.cli.explain import format_shrinking
from huton.sim.cli.show import write_page
from huton.sim.explain import explain_run, record_run
from huton.sim.mutation.mutants import Mutant, MutantEdit, mutated_package
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.shrink import shrink
from huton.sim.viewer import page_data, render_page

BUG: Final = MutantEdit(
    module="huton.core.raft.log",
    definition="RaftLog.is_up_to_date",
    old="return (last_term, last_index) >= (self.last_term, self.last_index)",
    new="return True",
)

SKIP_VOTE_CHECK: Final = MutantEdit(
    module="huton.sim.checks.registry", definition="", old="    VoteDecision,\n", new=""
)
"""This check would end the run at the first wrong vote, before the reader can see its consequences."""

MUTANT: Final = Mutant(
    name="vote-for-any-log",
    path=Path(__file__),
    about="Members vote for a candidate even if its log is behind theirs (Raft paper, section 5.4.1).",
    checks=("leader-completeness",),
    edits=(BUG, SKIP_VOTE_CHECK),
)

DESCRIPTION: Final = f"  {MUTANT.about}\n  - {BUG.old}\n  + {BUG.new}"

RUNS: Final = CampaignConfig(profiles=("elections",), nodes=3, duration_ns=5 * SECOND)

SEEDS_MAX: Final = 200

SHRINK_BUDGET_S: Final = 10


@click.command(epilog=EPILOG)
@click.option(
    "--to",
    "page",
    type=click.Path(dir_okay=False, path_type=Path),
    default="raft-bug.html",
    show_default=True,
    help="Write the page to this file.",
)
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The first seed to try.")
@click.option(
    "--plant",
    "destination",
    type=click.Path(file_okay=False, path_type=Path),
    help="Only write the copy with the bug to this new directory, where you can search for the bug yourself.",
)
def demo(*, page: Path, first: int, destination: Path | None) -> None:
    """Plant a classic Raft bug, then find, shrink and draw it.

    The bug goes into a temporary copy of huton. The exit code is 0 if the simulator finds it.
    """
    if destination is not None:
        context = click.get_current_context()
        if ParameterSource.COMMANDLINE in map(context.get_parameter_source, ("page", "first")):
            raise click.UsageError("--plant runs no search, so it does not work with --to or --first")
        _plant_bug(destination)
        return
    if not page.parent.is_dir():
        raise click.UsageError(f"{page}: the directory {page.parent} does not exist")
    click.echo(f"1. Plant a bug in a temporary copy of {BUG.module}\n{DESCRIPTION}")
    with mutated_package(MUTANT) as directory:
        path = os.pathsep.join(filter(None, (str(directory), os.environ.get("PYTHONPATH"))))
        # With -P, a checkout in the current directory does not hide the copy.
        command = [sys.executable, "-P", "-m", __name__, str(page.absolute()), str(first)]
        sys.exit(subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, check=False).returncode)


def _plant_bug(destination: Path) -> None:
    """Create the directory *destination*, with a copy of the package that has the bug."""
    try:
        destination.mkdir(parents=True)
    except OSError as error:
        raise click.UsageError(f"--plant: cannot create the directory {destination}: {error.strerror}") from None
    with mutated_package(MUTANT) as directory:
        shutil.copytree(directory / "huton", destination / "huton")
    # Without this, the command ``pytest`` would test the installed package. It takes effect from pytest 8.4.
    (destination / "pytest.ini").write_text("[pytest]\npythonpath = .\n", encoding="utf-8")
    file = destination.joinpath(*BUG.module.split(".")).with_suffix(".py")
    click.echo(f"Planted a bug in {file}\n{DESCRIPTION}")
    click.echo(f"In the directory {destination}, `python -m huton.sim` runs this copy.")


@click.command()
@click.argument("page", type=click.Path(path_type=Path))
@click.argument("first", type=int)
def find_bug(page: Path, first: int) -> None:
    """Search for a failure, and explain it. This runs in the copy that has the bug."""
    click.echo("\n2. Simulate clusters under random faults")
    for seed in range(first, first + SEEDS_MAX):
        schedule = RUNS.schedule(seed)
        report = simulate(schedule)
        click.echo(f"  seed {seed}: {f'FAILED ({report.check})' if report.failure else 'ok'}")
        if report.failure is not None:
            break
    else:
        click.echo(f"none of {SEEDS_MAX} seeds found the bug")
        sys.exit(EXIT_MISSED)

    click.echo(f"\n3. Shrink the failing run, for up to {SHRINK_BUDGET_S} CPU seconds")
    shrunk = shrink(schedule, budget_s=SHRINK_BUDGET_S)
    recording, report, world = record_run(shrunk.schedule)
    explanation = explain_run(recording, report, world)
    click.echo(f"  {format_shrinking(schedule, shrunk)}\n\n{explanation}")

    write_page(page, render_page(page_data(recording, world, explanation)))
    click.echo(
        f"\n4. Open the run in a browser\n  {page.as_uri()}\n\nTo test your own code this way, use huton.testing."
    )


if __name__ == "__main__":
    reduce_gc_frequency()
    find_bug()
