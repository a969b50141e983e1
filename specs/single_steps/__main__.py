"""``python -m specs.single_steps``: check single steps of the Raft core."""

from __future__ import annotations

import sys
from collections import Counter

import click

from specs.single_steps.inputs import run
from specs.single_steps.world import Violation


@click.command()
@click.option("--first", default=0, show_default=True, help="The first seed.")
@click.option("--seeds", default=200, show_default=True, help="The number of seeds.")
def main(*, first: int, seeds: int) -> None:
    """Check single steps of the Raft core against the proof's invariant; see specs/README.md."""
    counts: Counter[str] = Counter()
    try:
        for seed in range(first, first + seeds):
            run(seed, counts)
    except Violation as violation:
        click.echo(f"violated after {counts['steps']:,} steps: {violation}")
        sys.exit(1)
    click.echo(f"no violation: {', '.join(f'{count:,} {kind}' for kind, count in counts.most_common())}")


if __name__ == "__main__":
    main(prog_name="python -m specs.single_steps")
