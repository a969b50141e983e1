"""The simulator's command line, ``python -m huton.sim``."""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterable
from itertools import repeat
from pathlib import Path

import click
from click.core import ParameterSource

from huton._util.cli_output import OutputCheckedGroup, exit_with_error
from huton.sim.campaign import reduce_gc_frequency
from huton.sim.cli.arguments import EPILOG, EXIT_MISSED, EXIT_OK, EXIT_OUTPUT_FAILED, jobs_option
from huton.sim.cli.bench import run_benchmark
from huton.sim.cli.campaign import campaign
from huton.sim.cli.demo import demo
from huton.sim.cli.diff import diff
from huton.sim.cli.show import show
from huton.sim.cli.shrink import shrink
from huton.sim.cli.single import replay, run
from huton.sim.exhaust.commands import exhaust, exhaust_mutants
from huton.sim.fault_kinds import FAULTS
from huton.sim.interrupts import Terminated, interruptible, terminable
from huton.sim.mutation.fresh_mutation import BUDGET_EVENTS, run_fresh, sample_mutants, summarize
from huton.sim.mutation.mutants import Mutant, NoCheckout, find_mutants
from huton.sim.mutation.score import BUDGET_S, MutantResult, MutationResults, mutant_runner, run_mutants
from huton.sim.profile import PROFILE_NAMES, load_profile
from huton.sim.shrink.benchmark import PASS_FRACTION_MIN, ShrinkScore, shrink_mutants


class _InterruptibleGroup(click.Group):
    def invoke(self, ctx: click.Context) -> object:
        try:
            with terminable(), interruptible():
                return super().invoke(ctx)
        except Terminated:
            exit_with_error(128 + signal.SIGTERM, "interrupted")


class _Commands(OutputCheckedGroup, _InterruptibleGroup):
    """After Ctrl-C, a command exits as interrupted, even if the signal has made it or a child process fail."""


@click.group(cls=_Commands, output_error_code=EXIT_OUTPUT_FAILED, epilog=EPILOG)
def main() -> None:
    """Simulate a huton cluster on virtual time, under faults generated from a seed.

    The simulator runs the production replica code over a disk that loses unsynced writes and a network that drops,
    duplicates, delays and reorders messages. After the faults end, the cluster must serve requests, and the history
    that clients observed must be linearizable.

    These commands test huton itself. To test your own programs under the same faults, use huton.testing.

    \b
        python -m huton.sim demo
        python -m huton.sim show --seed 42 --time 5s
        python -m huton.sim run --seed 42 --faults "crash partition"
        python -m huton.sim run --seed 42 --trace run.txt
        python -m huton.sim campaign --seeds 1000 --jobs 2
    """


main.add_command(demo)
main.add_command(run)
main.add_command(replay)
main.add_command(shrink)
main.add_command(show)
main.add_command(diff)
main.add_command(campaign)
main.add_command(exhaust)
main.add_command(exhaust_mutants)


@main.command(epilog=EPILOG)
def faults() -> None:
    """List the kinds of fault, for --faults and for schedules.

    In a schedule, the keys `for` and `amount` set a fault's duration and severity.
    """
    for name, description in FAULTS.items():
        if name != "heal":
            click.echo(f"{name:<14} {description}")


@main.command(epilog=EPILOG)
def profiles() -> None:
    """List the available profiles (kinds of run)."""
    for name in PROFILE_NAMES:
        click.echo(f"{name:<16} {load_profile(name).about}")


@main.command(epilog=EPILOG)
@click.argument("names", nargs=-1)
@click.option(
    "--budget",
    type=click.IntRange(1),
    default=BUDGET_S,
    show_default=True,
    help="CPU seconds allowed to catch each mutant.",
)
@click.option(
    "--fresh",
    is_flag=True,
    help="Use only seeds of the default mix: no saved run, and nothing from the mutant's file except its edits.",
)
@click.option(
    "--events",
    type=click.IntRange(1),
    default=BUDGET_EVENTS,
    show_default=True,
    help="Simulator events allowed to catch each mutant with --fresh.",
)
@click.option(
    "--from",
    "source",
    type=click.Path(exists=True, path_type=Path),
    help="With --fresh, test the mutants in this TOML file or directory instead of those in tests/mutants.",
)
@click.option("--sample", type=click.IntRange(1), help="Test only this many of the mutants, chosen at random.")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="The seed that chooses the sample.")
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The first seed to try.")
@click.option("--shrink", "small", is_flag=True, help="Also shrink each failure, as `shrink` does.")
@click.option(
    "--to",
    "directory",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Write the shrunk schedules, their explanations and their HTML pages to this directory.",
)
@jobs_option
def mutants(
    names: tuple[str, ...],
    *,
    budget: int,
    fresh: bool,
    events: int,
    source: Path | None,
    sample: int | None,
    seed: int,
    first: int,
    jobs: int,
    small: bool,
    directory: Path | None,
) -> None:
    """Inject known bugs into huton, one at a time, and check that the simulator catches them.

    Works only in a checkout: the bugs are the files in tests/mutants. NAMES selects mutants by name prefix.
    """
    try:
        selected = find_mutants(names, source)
    except (NoCheckout, ValueError) as error:
        raise click.UsageError(str(error)) from None
    if directory is not None and not small:
        raise click.UsageError("--to requires --shrink")
    _reject_unused_options(fresh=fresh, sampled=sample is not None)
    if sample is not None:
        selected = sample_mutants(selected, sample, seed)
    if fresh:
        sys.exit(_score_fresh(selected, first, events, jobs))
    mutation_results, shrink_passed = MutationResults(), []
    results: Iterable[tuple[MutantResult, ShrinkScore | None]]
    if small:
        results = shrink_mutants(selected, mutant_runner(first_seed=first, budget_s=budget), jobs=jobs)
    else:
        results = zip(run_mutants(selected, first_seed=first, budget_s=budget, jobs=jobs), repeat(None))
    for result, shrunk in results:
        mutation_results.add(result)
        click.echo(result.format_line())
        if shrunk is not None:
            shrink_passed.append(shrunk.passes)
            click.echo(shrunk.format_line())
            if directory is not None:
                shrunk.save(directory)
    click.echo(mutation_results.summary())
    if small:
        click.echo(f"{sum(shrink_passed)} of {len(shrink_passed)} failures met the shrink target")
    sys.exit(
        EXIT_MISSED
        if mutation_results.survivors or sum(shrink_passed) < PASS_FRACTION_MIN * len(shrink_passed)
        else EXIT_OK
    )


def _reject_unused_options(*, fresh: bool, sampled: bool) -> None:
    """Raise a usage error if ``mutants`` got an option that has no effect with its other options."""
    for name, is_unused, problem in (
        ("budget", fresh, "--fresh counts events, not seconds: use --events instead of --budget"),
        ("small", fresh, "--shrink does not work with --fresh"),
        ("events", not fresh, "--events requires --fresh"),
        ("source", not fresh, "--from requires --fresh"),
        ("seed", not sampled, "--seed requires --sample; to choose the seeds of the runs, use --first"),
    ):
        if is_unused and click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(problem)


def _score_fresh(selected: list[Mutant], first_seed: int, budget: int, jobs: int) -> int:
    """Print the fresh score of the *selected* mutants, and return the exit code."""
    results = []
    for result in run_fresh(selected, first_seed=first_seed, budget=budget, jobs=jobs):
        results.append(result)
        click.echo(result.format_line())
    click.echo(summarize(results))
    return EXIT_OK if all(result.check for result in results) else EXIT_MISSED


@main.command(epilog=EPILOG)
@click.option("--seconds", type=click.IntRange(1), default=10, show_default=True, help="CPU seconds per measurement.")
def bench(seconds: int) -> None:
    """Measure the simulator's speed on one core."""
    for line in run_benchmark(seconds):
        click.echo(line)


if __name__ == "__main__":
    reduce_gc_frequency()
    main(prog_name="python -m huton.sim")
