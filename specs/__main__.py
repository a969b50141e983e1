"""``python -m specs``: check the TLA+ models, and check simulated runs against them."""

from __future__ import annotations

import os
import sys
import textwrap
from pathlib import Path

import click

from huton.sim.faults.generator import draw_schedule
from huton.sim.mix import fresh_schedule
from huton.sim.options import SECOND
from huton.sim.profile import PROFILE_NAMES
from huton.sim.runner import REAL_NODE_PROFILES
from huton.sim.schedule import read_schedule
from specs.models import check_models, find_models
from specs.tlc import ModelError, TlcResult, ToolMissingError, merge_coverage
from specs.traces import check_traces, record_trace, uncovered_lines

JOBS = os.cpu_count() or 1

jobs_option = click.option("--jobs", type=click.IntRange(1), default=JOBS, show_default="all cores")


@click.group()
def main() -> None:
    """Check huton's TLA+ specifications; see specs/README.md."""


@main.command()
@click.argument("names", nargs=-1)
@click.option("--full", is_flag=True, help="Also check the slow models.")
@click.option("--only", type=click.Choice(["correct", "refuted"]), help="Check only the models of this kind.")
@click.option("--steps", is_flag=True, help="Also print the counterexamples that are expected.")
@jobs_option
def models(*, names: tuple[str, ...], full: bool, only: str | None, steps: bool, jobs: int) -> None:
    """Check the named models with TLC (default: all quick models)."""
    chosen = [model for model in find_models(full=full or bool(names)) if not names or model.name in names]
    if len(chosen) < len(names):
        raise click.UsageError(
            f"unknown model; choose from {', '.join(model.name for model in find_models(full=True))}"
        )
    if only is not None:
        chosen = [model for model in chosen if (model.expected_violation is None) == (only == "correct")]
    failures = 0
    for model, outcome in check_models(chosen, jobs):
        result = f"{outcome.violation} refuted" if outcome.violation else "no violation"
        as_expected = outcome.violation == model.expected_violation
        failures += not as_expected
        verdict = "ok    " if as_expected else "WRONG "
        click.echo(
            f"{verdict} {model.name:<28} {result:<32} {outcome.states:>9,} states {outcome.cpu_seconds:6.0f} s CPU"
        )
        if not as_expected:
            click.echo(f"       {model.description}\n       expected: {model.expected_violation or 'no violation'}")
        if steps or not as_expected:
            _print_steps(outcome)
    click.echo(f"{len(chosen)} models, {failures} failed")
    sys.exit(1 if failures else 0)


def _print_steps(outcome: TlcResult) -> None:
    """Print each step of the counterexample, with the variables that it changed."""
    for number, (action, changed) in enumerate(outcome.steps):
        click.echo(f"  {number:>2}. {action}")
        for name, value in changed.items():
            click.echo(textwrap.fill(f"{name} = {value}", 120, initial_indent=" " * 8, subsequent_indent=" " * 12))


@main.command()
@click.argument("schedules", nargs=-1, type=click.Path(exists=True, path_type=Path))
@click.option("--seeds", "seeds", default="", help="Also simulate this range of seeds (A..B).")
@click.option("--seconds", type=click.IntRange(1), default=10, show_default=True, help="Virtual seconds per seed.")
@click.option("--profile", type=click.Choice(PROFILE_NAMES), default="swarm", show_default=True, help="Fault profile.")
@click.option("--mix", is_flag=True, help="Take each seed's profile, tier and duration from the default campaign.")
@click.option("--records", type=click.IntRange(1), default=None, help="Maximum number of steps to check per run.")
@click.option("--cover", is_flag=True, help="Fail if a branch of Raft.tla was never taken.")
@jobs_option
def traces(
    *,
    schedules: tuple[Path, ...],
    seeds: str,
    seconds: int,
    profile: str,
    mix: bool,
    records: int | None,
    cover: bool,
    jobs: int,
) -> None:
    """Simulate SCHEDULES (files or directories) and seeds, and check every step against Raft.tla."""
    files = [file for path in schedules for file in (sorted(path.glob("*.jsonl")) if path.is_dir() else [path])]
    recorded = [record_trace(file.name, read_schedule(file.read_text()), records) for file in files]
    first, _, last = seeds.partition("..")
    for seed in range(int(first), int(last or first) + 1) if seeds else ():
        schedule = fresh_schedule(seed) if mix else draw_schedule(seed, profile=profile, duration_ns=seconds * SECOND)
        if not (mix and schedule.profile in REAL_NODE_PROFILES):  # They record no steps of the core.
            recorded.append(record_trace(f"seed {seed}", schedule, records))
    if empty := [trace.name for trace in recorded if not trace.records and trace.failure is None]:
        raise click.ClickException(f"these runs recorded no steps of the core: {', '.join(empty)}")
    outcomes = []
    rejected = 0
    failed = [trace for trace in recorded if trace.failure is not None]
    for trace in failed:
        click.echo(f"{trace.name}: a simulator check failed ({trace.failure})")
    for outcome, rejection in check_traces(recorded, jobs):
        outcomes.append(outcome)
        if rejection is not None:
            rejected += 1
            click.echo(rejection)
    count = sum(len(trace.records) for trace in recorded)
    cpu = sum(outcome.cpu_seconds for outcome in outcomes)
    click.echo(f"{len(recorded)} runs, {count:,} steps of the core, {cpu:.0f} s CPU: {rejected or 'none'} rejected")
    missed = uncovered_lines(merge_coverage(outcomes)) if cover and not rejected else []
    if missed:
        click.echo("never taken:\n  " + "\n  ".join(missed))
    sys.exit(1 if rejected or missed or failed else 0)


if __name__ == "__main__":
    try:
        main(prog_name="python -m specs", standalone_mode=True)
    except (ModelError, ToolMissingError) as error:
        sys.exit(str(error))
