"""Report which branches of the deterministic code the simulator's fresh runs take.

    python -m tools.sim_coverage --events 1000000 --missing raft

The runs are seeds of the default mix (``huton/sim/mix.py``), without saved runs. Branches that lead only to a failed
assertion are not counted. On Python 3.14 and later, coverage.py uses ``sys.monitoring``, and measuring costs almost
nothing. On earlier versions it slows the simulator several times.

To see what a changed workload adds to a measurement, without repeating it:

    python -m tools.sim_coverage --data /tmp/branches
    python -m tools.sim_coverage --data /tmp/branches --profile apps --events 50000 --missing kv
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Final

import click
from coverage import Coverage

from huton.sim.campaign import reduce_gc_frequency
from huton.sim.mix import ROTATIONS, fresh_schedule, fresh_settings
from huton.sim.runner import simulate

ROOT: Final = Path(__file__).parents[1]

PARTS: Final = {
    "raft": ("huton/core/raft/**/*.py",),
    "replica": ("huton/core/replica/**/*.py",),
    "kv": ("huton/core/kv/**/*.py",),
    "client": (
        "huton/_runtime/rpc/client_protocol.py",
        "huton/_runtime/rpc/server_protocol.py",
        "huton/_runtime/rpc/failover.py",
    ),
    "bootstrap": ("huton/core/bootstrap/*.py",),
}
"""The files of each part of the report."""

NOT_COUNTED: Final = (
    r"if (not )?TYPE_CHECKING:",
    r"^\s*\.\.\.$",
    r"raise (AssertionError|SafetyViolation)",
    r"assert_never\(",
)


@click.command()
@click.option("--events", type=click.IntRange(1), default=1_000_000, show_default=True, help="Events to simulate.")
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The first seed.")
@click.option("--missing", type=click.Choice(list(PARTS)), multiple=True, help="List this part's missed branches.")
@click.option("--profile", help="Run only the seeds to which the default mix gives this profile.")
@click.option("--data", type=click.Path(dir_okay=False), help="Add to the measurement in this file, or create it.")
def main(events: int, first: int, missing: tuple[str, ...], profile: str | None, data: str | None) -> None:
    """Simulate fresh runs, and print their branch coverage. Exits with 1 if a run fails."""
    if profile is not None and not any(profile in rotation.profiles for rotation in ROTATIONS):
        raise click.BadParameter(f"the default mix has no profile {profile!r}", param_hint="--profile")
    files = {part: sorted(file for glob in globs for file in ROOT.glob(glob)) for part, globs in PARTS.items()}
    coverage = Coverage(
        data_file=data, config_file=False, branch=True, include=[str(file) for all in files.values() for file in all]
    )
    coverage.set_option("report:exclude_lines", list(NOT_COUNTED))
    coverage.load()
    reduce_gc_frequency()
    spent, failed = 0, False
    with coverage.collect():
        for seed in count(first):
            if profile is not None and fresh_settings(seed)[0] != profile:
                continue
            report = simulate(fresh_schedule(seed))
            spent += report.events
            if report.failure is not None:
                failed = True
                click.echo(f"seed {seed} failed {report.check}: {report.evidence}")
            if spent >= events:
                break
    coverage.save()
    click.echo(f"seeds {first}..{seed}, {spent:,} events")
    for part, paths in files.items():
        counts = [pair for path in paths for pair in coverage.branch_stats(str(path)).values()]
        total, taken = sum(total for total, _ in counts), sum(taken for _, taken in counts)
        click.echo(f"{part:<10} {taken:>4} of {total:>4} branches  {100 * taken / total:5.1f} %")
        for path in paths if part in missing else ():
            for line in missed_branches(coverage, path):
                click.echo(f"  {line}")
    sys.exit(failed)


def missed_branches(coverage: Coverage, path: Path) -> Iterator[str]:
    """Describe each line of *path* that has a branch which no run took."""
    lines = path.read_text(encoding="utf-8").splitlines()
    arcs = coverage.get_data().arcs(str(path)) or []
    for number, (total, taken) in sorted(coverage.branch_stats(str(path)).items()):
        if taken < total:
            targets = sorted({str(end) if end > 0 else "exit" for start, end in arcs if start == number != end})
            outcome = f"only to {', '.join(targets)}" if taken else "not reached"
            yield f"{path.relative_to(ROOT)}:{number}: {lines[number - 1].strip()}  ({outcome})"


if __name__ == "__main__":
    main()
