"""The ``reach`` command, which measures the simulator with generated mutants."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor

import click

from huton.sim.cli.arguments import EPILOG, EXIT_MISSED, EXIT_OK, EXIT_SAFETY, jobs_option
from huton.sim.mutation.fresh_mutation import BUDGET_EVENTS, sample_mutants
from huton.sim.mutation.generated import generate_mutants
from huton.sim.mutation.reach import probe_campaign, try_mutant


@click.command(epilog=EPILOG)
@click.argument("paths", nargs=-1)
@click.option("--sample", type=click.IntRange(1), help="Take only this many of the mutants at random, and test them.")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="The seed that chooses the sample.")
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The campaign's first seed.")
@click.option(
    "--events", type=click.IntRange(1), default=BUDGET_EVENTS, show_default=True, help="The length of the campaign."
)
@click.option(
    "--effort",
    type=click.IntRange(1),
    help="Count a mutant as a survivor once it has repeated this many events of the campaign. [default: no limit]",
)
@click.option(
    "--pass-mark",
    type=click.IntRange(0, 100),
    default=100,
    show_default=True,
    help="The percentage of the sample that must be caught.",
)
@jobs_option
def reach(
    paths: tuple[str, ...],
    *,
    sample: int | None,
    seed: int,
    first: int,
    events: int,
    effort: int | None,
    pass_mark: int,
    jobs: int,
) -> None:
    """List the conditions that never decide a result in a campaign, and test generated mutants.

    A mutant drops an operand, swaps min and max, or shifts a boundary. PATHS selects modules by the start of their path
    in the package, such as core/raft/ or core/kv/expiry.py.
    """
    for path in paths:
        if not generate_mutants([path]):
            raise click.UsageError(f"no simulated module with mutants has a path that starts with {path!r}")
    mutants = generate_mutants(paths)
    if sample is not None:
        mutants = sample_mutants(mutants, sample, seed)
    campaign = probe_campaign(mutants, first, events, jobs)
    differing = {name for run in campaign for name in run.differences}
    unnoticed = [mutant for mutant in mutants if mutant.name not in differing]
    for mutant in unnoticed:
        click.echo(f"{mutant.name:<40} never differs: {mutant.about}")
    click.echo(f"{len(unnoticed):,} of {len(mutants):,} mutants never differ in seeds {first}..{campaign[-1].seed}")
    failed = [run for run in campaign if run.check is not None]
    for run in failed:
        click.echo(f"seed {run.seed} fails {run.check} without a mutant")
    chosen, caught = [] if sample is None else mutants, 0
    with ThreadPoolExecutor(jobs) as pool:
        for verdict in pool.map(lambda mutant: try_mutant(mutant, campaign, effort or events), chosen):
            caught += verdict.check is not None
            click.echo(verdict.format_line())
    if chosen:
        click.echo(f"{caught} of {len(chosen)} caught")
    sys.exit(EXIT_SAFETY if failed else EXIT_MISSED if 100 * caught < pass_mark * len(chosen) else EXIT_OK)
