"""Report how much of the code runs under the seeded simulators.

``lines`` runs each simulator, and counts the lines of each package. ``branches`` has details on the core:

    python -m tools.sim_coverage branches --events 1000000 --missing raft

Its runs are seeds of the default mix (``huton/sim/mix.py``), without saved runs. Branches that lead only to a failed
assertion are not counted. coverage.py uses ``sys.monitoring``, and measuring costs almost
nothing. On earlier versions it slows the simulator several times.

To see what a changed workload adds to a measurement, without repeating it:

    python -m tools.sim_coverage branches --data /tmp/branches
    python -m tools.sim_coverage branches --data /tmp/branches --profile apps --events 50000 --missing kv
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any, Final

import click
from coverage import Coverage

from huton.sim.campaign import reduce_gc_frequency
from huton.sim.mix import MIX, ROTATIONS, fresh_schedule, fresh_settings
from huton.sim.runner import simulate
from tools.checks.figures import package_of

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

SIMULATORS: Final = {
    "huton.sim campaign --mix --explain 0": len(MIX),
    "tests.guarantees.shared_directory": 100,
    "tests.guarantees.restore_on_start": 20,
    "tests.tasks.limits_model": 40,
    "tests.tasks.random_workflows --stride 8": 2,
}
"""The module of each seeded simulator, with its options, and the number of seeds that ``lines`` gives it."""

SETTINGS: Final = """\
[run]
source = huton
data_file = {directory}/data
parallel = true
patch = subprocess
disable_warnings = module-not-imported, no-data-collected
"""


@click.group(help=__doc__.partition("\n")[0])
def main() -> None:
    pass


@main.command()
@click.option("--seeds", "seeds_max", type=click.IntRange(1), help="Give each simulator at most this many seeds.")
def lines(seeds_max: int | None) -> None:
    """Run each simulator, and print how many lines of each package have run. Exits with 1 if a run fails."""
    with tempfile.TemporaryDirectory() as directory:
        settings, report = Path(directory, "settings"), Path(directory, "report.json")
        settings.write_text(SETTINGS.format(directory=directory), encoding="utf-8")

        def coverage(command: str, *arguments: str) -> None:
            if subprocess.call(
                [sys.executable, "-m", "coverage", command, f"--rcfile={settings}", *arguments], cwd=ROOT
            ):
                sys.exit(f"coverage {command} {' '.join(arguments)} has failed")

        for module, seeds in SIMULATORS.items():
            coverage("run", "-m", *module.split(), "--seeds", f"0..{min(seeds, seeds_max or seeds) - 1}")
        coverage("combine", "--quiet")
        coverage("json", "--quiet", "-o", str(report))
        click.echo("\n".join(count_lines(json.loads(report.read_text(encoding="utf-8"))["files"])))


def count_lines(files: dict[str, Any]) -> list[str]:
    """Describe each package in coverage.py's JSON report. Lines outside functions run on import, and do not count."""
    covered, total = Counter[str](), Counter[str]()
    for path, file in files.items():
        for name, function in file["functions"].items():
            if name:
                covered[package_of(path)] += function["summary"]["covered_lines"]
                total[package_of(path)] += function["summary"]["num_statements"]
    return [f"{package}: {covered[package]} of {total[package]} lines simulated" for package in sorted(+total)]


@main.command()
@click.option("--events", type=click.IntRange(1), default=1_000_000, show_default=True, help="Events to simulate.")
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The first seed.")
@click.option("--missing", type=click.Choice(list(PARTS)), multiple=True, help="List this part's missed branches.")
@click.option("--profile", help="Run only the seeds to which the default mix gives this profile.")
@click.option("--data", type=click.Path(dir_okay=False), help="Add to the measurement in this file, or create it.")
def branches(events: int, first: int, missing: tuple[str, ...], profile: str | None, data: str | None) -> None:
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
    source = path.read_text(encoding="utf-8").splitlines()
    arcs = coverage.get_data().arcs(str(path)) or []
    for number, (total, taken) in sorted(coverage.branch_stats(str(path)).items()):
        if taken < total:
            targets = sorted({str(end) if end > 0 else "exit" for start, end in arcs if start == number != end})
            outcome = f"only to {', '.join(targets)}" if taken else "not reached"
            yield f"{path.relative_to(ROOT)}:{number}: {source[number - 1].strip()}  ({outcome})"


if __name__ == "__main__":
    main()
