"""``python -m huton.sim``: run the simulator from a shell."""

from __future__ import annotations

import sys

import click

from huton.output import Program
from huton.sim.arguments import EPILOG, FINE, MISSED, UNSAID, jobs_option
from huton.sim.bench import measure
from huton.sim.campaign import collect_seldom
from huton.sim.commands.campaign import campaign
from huton.sim.commands.diff import diff
from huton.sim.commands.show import show
from huton.sim.commands.shrink import shrink
from huton.sim.commands.single import replay, run
from huton.sim.exam import BUDGET_S, Exam, NoCheckout, find_mutants, sit
from huton.sim.profile import NAMES, load_profile
from huton.sim.shrinking.exam import SHARE, make_small


@click.group(cls=Program, unsaid=UNSAID, epilog=EPILOG)
def main() -> None:
    """Simulate a huton cluster on virtual time, under faults that a seed decides.

    The program that is simulated is the one that ships: the same replicas, over a disk that loses what was not
    synced and a network that loses, doubles, delays and reorders. After the faults have ended the cluster must
    serve, and what clients were told must be linearizable.

    \b
        python -m huton.sim run --seed 42
        python -m huton.sim run --seed 42 --trace run.txt
        python -m huton.sim campaign --seeds 1000 --jobs 2
    """


main.add_command(run)
main.add_command(replay)
main.add_command(shrink)
main.add_command(show)
main.add_command(diff)
main.add_command(campaign)


@main.command(epilog=EPILOG)
def profiles() -> None:
    """List the kinds of runs there are."""
    for name in NAMES:
        click.echo(f"{name:<14} {load_profile(name).about}")


@main.command(epilog=EPILOG)
@click.argument("names", nargs=-1)
@click.option(
    "--budget", type=click.IntRange(1), default=BUDGET_S, show_default=True, help="CPU seconds to catch one mutant."
)
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The first seed that is tried.")
@click.option("--shrink", "small", is_flag=True, help="Make each failure small, too, as `shrink` does.")
@jobs_option
def mutants(names: tuple[str, ...], budget: int, first: int, jobs: int, *, small: bool) -> None:
    """Put known mistakes into huton, one at a time, and see whether they are caught.

    Only in a checkout: the mistakes are the patches in tests/mutants. NAMES are the beginnings of their names.
    """
    try:
        found = find_mutants(names)
    except NoCheckout as error:
        raise click.UsageError(str(error)) from None
    exam, understood = Exam(), []
    for result in sit(found, first=first, budget_s=budget, jobs=jobs):
        exam.add(result)
        click.echo(result.line())
        # It takes much to go beyond a bound.
        if small and result.caught and result.mutant.checks != ("bounds",):
            made = next(make_small([result]))
            understood.append(made.passes)
            click.echo(made.line())
    click.echo(exam.summary())
    if small:
        click.echo(f"{sum(understood)} of {len(understood)} failures became small")
    sys.exit(MISSED if exam.survivors or sum(understood) < SHARE * len(understood) else FINE)


@main.command(epilog=EPILOG)
@click.option("--seconds", type=click.IntRange(1), default=10, show_default=True, help="CPU time of each measurement.")
def bench(seconds: int) -> None:
    """Measure how fast the simulator is, on one core."""
    for line in measure(seconds):
        click.echo(line)


if __name__ == "__main__":
    collect_seldom()
    main(prog_name="python -m huton.sim")
