"""The ``campaign`` command, which runs many seeds."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial, reduce
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import attrs
import click

from huton.sim.campaign import CampaignConfig, CampaignJournal, CampaignStats, run_schedules, run_seeds
from huton.sim.cli.arguments import (
    EPILOG,
    EXIT_CLUSTER_FAILED,
    EXIT_CODES,
    EXIT_MISSED,
    EXIT_OK,
    SeedRangeType,
    beyond_model_option,
    choose_kinds,
    faults_option,
    jobs_option,
    keep_option,
    nodes_option,
    read_campaign_file,
    tier_option,
    time_option,
)
from huton.sim.cli.explain import SHRUNK_DIR, explain_failure
from huton.sim.cli.failures import failure_file, format_verdict, load_schedule, report_failure, worse_exit_code
from huton.sim.dask_cluster import DaskClusterError, connect_to_dask, is_dask_address
from huton.sim.events import SITUATIONS
from huton.sim.mix import DEFAULT_PROFILES
from huton.sim.profile import PROFILE_NAMES
from huton.sim.runner import REAL_NODE_PROFILES, RunReport
from huton.sim.shrink import BUDGET_S

FRESH_SEEDS: Final = 1
"""The number of additional seeds with which each saved failing run is replayed, besides the run's own seed."""


@click.command(epilog=EPILOG)
@click.argument(
    "definition",
    required=False,
    is_eager=True,
    callback=read_campaign_file,
    expose_value=False,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
)
@click.option("--seeds", type=SeedRangeType(), required=True, help="Seeds to run: N for 0 to N-1, or A..B.")
@faults_option
@click.option(
    "--profile",
    "profiles",
    type=click.Choice(PROFILE_NAMES),
    multiple=True,
    metavar="NAME",
    help="Kind of run; see `profiles`. Repeat the option to rotate through several. "
    "[default: a mixture, or swarm with --faults]",
)
@click.option(
    "--mix",
    is_flag=True,
    help="Let each seed choose its profile, tier and time, as `mutants --fresh` does. Most runs are short.",
)
@jobs_option
@click.option(
    "--dask",
    "dask_address",
    metavar="ADDRESS",
    help="Run the seeds on the workers of this Dask scheduler, such as tcp://127.0.0.1:8786. Needs huton[dask].",
)
@tier_option
@nodes_option
@time_option
@beyond_model_option
@keep_option
@click.option(
    "--journal",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Append each run's result to this file, and skip the runs that it already contains.",
)
@click.option("--fail-fast", is_flag=True, help="Stop at the first run that fails.")
@click.option(
    "--explain",
    "explain_s",
    type=click.IntRange(0),
    default=BUDGET_S,
    show_default=True,
    help="CPU seconds to shrink and explain the first failure of each check; 0 to disable.",
)
def campaign(
    *,
    seeds: range,
    faults: str | None,
    profiles: tuple[str, ...],
    mix: bool,
    jobs: int,
    dask_address: str | None,
    tier: str,
    nodes: int | None,
    duration_ns: int,
    beyond_model: bool,
    keep: Path,
    journal: Path | None,
    fail_fast: bool,
    explain_s: int,
) -> None:
    """Replay the saved failures, then run many seeds and summarize the results.

    DEFINITION is a TOML file that sets some of the options below. The sim directory of a checkout has examples.
    """
    profiles = tuple(profiles) or (DEFAULT_PROFILES if faults is None else ("swarm",))
    kinds = choose_kinds(faults, profiles, tier)
    config = CampaignConfig(
        profiles=profiles, tier=tier, nodes=nodes, duration_ns=duration_ns, beyond_model=beyond_model, kinds=kinds
    )
    if mix:
        if config != CampaignConfig():
            raise click.UsageError(
                "--mix cannot be combined with --faults, --profile, --tier, --nodes, --time or --beyond-model"
            )
        config = CampaignConfig(mix=True)
    stats = CampaignStats(expected_events=config.expected_events)
    try:
        journal_file = None if journal is None else CampaignJournal(journal, config)
    except (ValueError, OSError) as error:  # A CampaignJournalError, or a file that is not text.
        raise click.UsageError(str(error)) from None
    with _seed_runner(dask_address, jobs) as run:
        code = _replay_saved(keep, seeds[:FRESH_SEEDS], jobs=jobs, fail_fast=fail_fast)
        known = {report.seed: report for report in journal_file.reports} if journal_file is not None else {}
        for seed in seeds:
            if seed in known:
                stats.add(known[seed])
        for report in stats.failures:
            # Saved failures were already reported by the replay above.
            if not failure_file(config.schedule(report.seed), report, keep)[0].exists():
                report_failure(config, report, keep)
        remaining = [] if fail_fast and stats.failures else [seed for seed in seeds if seed not in known]
        for report in _with_progress(run(remaining, config), len(seeds), stats):
            if journal_file is not None:
                journal_file.add(report)
            if report.failure is not None:
                report_failure(config, report, keep)
                if fail_fast:
                    break
    if explain_s:
        shrinkable = [
            report for report in stats.failures if config.schedule(report.seed).profile not in REAL_NODE_PROFILES
        ]
        # Iterate in reverse, so that the dict keeps the first failure of each check.
        for report in {report.check: report for report in reversed(shrinkable)}.values():
            explain_failure(
                config.schedule(report.seed), f"{report.seed}-{report.check}", keep / SHRUNK_DIR, seconds=explain_s
            )
    click.echo(stats.summary())
    code = reduce(worse_exit_code, (EXIT_CODES[report.failure] for report in stats.failures), code)
    if code != EXIT_OK:
        sys.exit(code)
    click.echo(stats.pairwise.summary())
    if stats.exemptions:
        click.echo(
            f"exemptions used: {', '.join(f'{name} {uses:,}' for name, uses in sorted(stats.exemptions.items()))}"
        )
    if mix:
        click.echo(f"rare situations: {', '.join(f'{name} {stats.event_counts[name]:,}' for name in SITUATIONS)}")
    missed = stats.missing_events()
    if missed:
        click.echo(f"expected events that never happened: {', '.join(missed)}")
        sys.exit(EXIT_MISSED)
    click.echo("ok")


@contextmanager
def _seed_runner(
    dask_address: str | None, jobs: int
) -> Iterator[Callable[[Sequence[int], CampaignConfig], Iterator[RunReport]]]:
    """Yield the function that runs seeds: on the Dask cluster at *dask_address*, or else in *jobs* local processes."""
    if dask_address is None:
        yield partial(run_seeds, jobs=jobs)
        return
    if not is_dask_address(dask_address):
        raise click.UsageError(f"--dask: expected tcp://HOST:PORT or tls://HOST:PORT, got {dask_address!r}")
    if find_spec("distributed") is None:
        raise click.UsageError('--dask requires Dask: install huton with the extra "dask"')
    try:
        with connect_to_dask(dask_address, partial(click.echo, err=True)) as cluster:
            yield cluster.run_seeds
    except DaskClusterError as error:
        click.echo(f"Error: {error}", err=True)
        sys.exit(EXIT_CLUSTER_FAILED)


def _replay_saved(keep: Path, seeds: Sequence[int], *, jobs: int, fail_fast: bool) -> int:
    """Replay the saved failing runs, report those that still fail, and return the most severe exit code.

    Each run is replayed with its own seed and with each of *seeds*, because the same faults often trigger the same race
    condition under a different seed.
    """
    schedules = {file: load_schedule(file) for file in sorted(keep.glob("*.jsonl"))}
    runs = [
        (file, attrs.evolve(schedule, seed=seed))
        for file, schedule in schedules.items()
        for seed in dict.fromkeys((schedule.seed, *seeds))
    ]
    if not runs:
        return EXIT_OK
    code, failed = EXIT_OK, 0
    for (file, schedule), report in zip(runs, run_schedules([run for _, run in runs], jobs=jobs), strict=True):
        if report.failure is not None:
            changed = "" if schedule.seed == schedules[file].seed else f" --set seed={schedule.seed}"
            click.echo(f"{file} {format_verdict(report)}\n  again: python -m huton.sim replay {file}{changed}")
            if fail_fast:
                sys.exit(EXIT_CODES[report.failure])
            failed += 1
        code = worse_exit_code(code, EXIT_CODES[report.failure])
    click.echo(f"{len(runs)} saved runs in {keep}: {failed} failed")
    return code


def _with_progress(reports: Iterator[RunReport], total: int, stats: CampaignStats) -> Iterator[RunReport]:
    """Yield each of *reports*, add it to *stats*, and show the progress.

    Progress is shown as a bar on a terminal, and otherwise as one line per 100 runs.
    """
    if sys.stderr.isatty():
        with click.progressbar(reports, length=total - stats.runs, label="runs", show_pos=True, file=sys.stderr) as bar:
            for report in bar:
                stats.add(report)
                yield report
        return
    for report in reports:
        stats.add(report)
        if stats.runs % 100 == 0:
            click.echo(f"{stats.runs}/{total} runs, {len(stats.failures)} failed", err=True)
        yield report
