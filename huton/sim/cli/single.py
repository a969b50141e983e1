"""The ``run`` command, which simulates one seed, and the ``replay`` command, which repeats saved runs."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Final, TextIO

import click

from huton.sim.campaign import CampaignConfig
from huton.sim.cli.arguments import (
    EPILOG,
    EXIT_CODES,
    EXIT_NONDETERMINISM,
    EXIT_OK,
    SimDurationType,
    beyond_model_option,
    choose_kinds,
    faults_option,
    keep_option,
    nodes_option,
    tier_option,
    time_option,
)
from huton.sim.cli.failures import (
    format_verdict,
    load_schedule,
    load_world_schedule,
    rerun_arguments,
    save_failure,
    save_schedule,
    worse_exit_code,
)
from huton.sim.cli.summary import format_count, format_summary
from huton.sim.options import SECOND, options_to_json
from huton.sim.profile import PROFILE_NAMES
from huton.sim.runner import REAL_NODE_PROFILES, RunReport, run_world, simulate
from huton.sim.schedule import Schedule, ScheduleError, change_schedule
from huton.sim.trace import Trace
from huton.sim.world import World

SCRAMBLED_HEAP_SCRIPT: Final = """\
import random, sys
junk = [bytearray(random.randrange(2000)) for _ in range(50_000)]
random.shuffle(junk)
del junk[::2]
from huton.sim.__main__ import main
main(sys.argv[1:], prog_name="python -m huton.sim")
"""
"""A script that randomizes the heap before it runs the simulator, to expose any dependence on object addresses."""


@click.command(epilog=EPILOG)
@click.option("--seed", type=click.IntRange(0), required=True, help="The seed to run.")
@faults_option
@click.option(
    "--profile",
    type=click.Choice(PROFILE_NAMES),
    default="swarm",
    show_default=True,
    metavar="NAME",
    help="Kind of run; see `profiles`.",
)
@tier_option
@nodes_option
@time_option
@beyond_model_option
@click.option("--trace", type=click.File("w", "utf-8", lazy=False), help="Write a text trace of the run to this file.")
@click.option("--save", type=click.Path(dir_okay=False, path_type=Path), help="Write the run's schedule to this file.")
@keep_option
@click.option(
    "--twice",
    is_flag=True,
    help="Repeat the run in two processes with other hash seeds and addresses, and check that all three match.",
)
@click.option("--verbose", "-v", is_flag=True, help="Also print all options, counters and checks by name.")
def run(
    *,
    seed: int,
    faults: str | None,
    profile: str,
    tier: str,
    nodes: int | None,
    duration_ns: int,
    beyond_model: bool,
    trace: TextIO | None,
    save: Path | None,
    keep: Path,
    twice: bool,
    verbose: bool,
) -> None:
    """Run one seed, and print its faults, the work done, the checks and the verdict."""
    kinds = choose_kinds(faults, [profile], tier)
    config = CampaignConfig(
        profiles=(profile,), tier=tier, nodes=nodes, duration_ns=duration_ns, beyond_model=beyond_model, kinds=kinds
    )
    schedule = config.schedule(seed)
    if save is not None:
        save_schedule(schedule, save)
    report = _run_and_summarize(schedule, trace, verbose=verbose)
    if report.failure is not None:
        save_failure(schedule, report, keep)
    click.echo(format_verdict(report))
    if twice:
        _check_determinism(report, [*rerun_arguments(config, seed), "--keep", str(keep)])
    sys.exit(EXIT_CODES[report.failure])


@click.command(epilog=EPILOG)
@click.argument("paths", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path))
@click.option("--until", type=SimDurationType(), help="Stop at this virtual time, and print each member's state.")
@click.option("--without", multiple=True, metavar="ID", help="Remove a fault. May be repeated.")
@click.option(
    "--set",
    "changes",
    multiple=True,
    metavar="ID.KEY=VALUE",
    help="Change a fault (f2.for=3ms) or an option (network.loss=0). May be repeated.",
)
@click.option("--trace", type=click.File("w", "utf-8", lazy=False), help="Write a text trace of the runs to this file.")
@click.option(
    "--save",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write the modified schedule to this file.",
)
def replay(
    *,
    paths: tuple[Path, ...],
    until: int | None,
    without: tuple[str, ...],
    changes: tuple[str, ...],
    trace: TextIO | None,
    save: Path | None,
) -> None:
    """Replay saved schedules: files, or directories of *.jsonl files.

    The summary names each fault that was not injected, and says why.
    """
    files = [file for path in paths for file in (sorted(path.glob("*.jsonl")) if path.is_dir() else [path])]
    if not files:
        raise click.UsageError(f"no *.jsonl files in {', '.join(map(str, paths))}")
    if save is not None and len(files) > 1:
        raise click.UsageError(f"--save requires exactly one schedule, got {len(files)}")
    code, load = EXIT_OK, load_schedule if until is None else load_world_schedule
    for file in files:
        try:
            schedule = change_schedule(load(file), without=without, changes=changes)
        except ScheduleError as error:
            raise click.UsageError(f"{file}: {error}") from None
        if trace is not None and len(files) > 1:
            trace.write(f"{file.name}\n")
        if save is not None:
            save_schedule(schedule, save)
        report = _run_and_summarize(schedule, trace, until=until, names_skipped=True)
        click.echo(f"{file.name}: {format_verdict(report)}")
        code = worse_exit_code(code, EXIT_CODES[report.failure])
    click.echo(f"{len(files)} replayed")
    sys.exit(code)


def _run_and_summarize(
    schedule: Schedule,
    file: TextIO | None,
    *,
    until: int | None = None,
    names_skipped: bool = False,
    verbose: bool = False,
) -> RunReport:
    """Run *schedule*, write its trace to *file*, and print all but its verdict."""
    trace, profile = None if file is None else Trace(file), schedule.profile and f"profile {schedule.profile}, "
    click.echo(f"seed {schedule.seed}: {profile}{format_count(schedule.options.nodes, 'node')}")
    if schedule.profile in REAL_NODE_PROFILES:
        report = simulate(schedule, trace=trace)
        click.echo(f"{report.events:,} events, {report.operations:,} operations ({report.unknown} unknown)")
    else:
        report = run_world(world := World(schedule, trace), trace=trace, until=until)
        click.echo(format_summary(world, report, names_skipped=names_skipped))
        if verbose:
            _print_schedule(schedule)
            _print_counters(world, report)
    click.echo(f"trace {report.digest}")
    return report


def _print_schedule(schedule: Schedule) -> None:
    """Print the simulation options that were generated from the seed."""
    options = options_to_json(schedule.options)
    click.echo(f"schedule: {format_count(len(schedule.faults), 'fault')}")
    sections = {name: options.pop(name) for name in [*options] if isinstance(options[name], dict)}
    # A limit of 0 stands for its production value.
    limits = {name: value for name, value in sections.pop("limits").items() if value}
    for name, section in {**sections, "cluster": options, **({"limits": limits} if limits else {})}.items():
        shown = ", ".join(f"{key} {_format_option(key, value)}" for key, value in section.items())
        click.echo(f"  {name:<9} {shown}")


def _format_option(key: str, value: object) -> str:
    if isinstance(value, list | tuple):
        return " ".join(map(str, value)) or ("all" if key == "core" else "none")
    return f"{value:g}" if isinstance(value, float) else str(value)


def _print_counters(world: World, report: RunReport) -> None:
    click.echo(
        f"{report.simulated_ns / SECOND:.1f}s simulated, {report.events:,} events, {report.operations:,} operations "
        f"({report.unknown} unknown)"
    )
    click.echo("  " + ", ".join(f"{event} {count}" for event, count in report.happened.items() if count))
    click.echo("checks: " + ", ".join(sorted({check.name for check in world.checks.checks})))


def _check_determinism(report: RunReport, arguments: list[str]) -> None:
    """Repeat the run in two new processes, and exit with an error unless both reproduce the digest in *report*.

    The digest is a hash of all steps of the run. The processes use different Python hash seeds and different object
    addresses.
    """
    for hash_seed in ("1", "2718"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-c", SCRAMBLED_HEAP_SCRIPT, *arguments]
        process = subprocess.run(command, env=environment, capture_output=True, encoding="utf-8", check=False)
        if f"trace {report.digest}" not in process.stdout.splitlines():
            click.echo(f"NOT DETERMINISTIC: with PYTHONHASHSEED={hash_seed}\n{process.stdout}{process.stderr}")
            sys.exit(EXIT_NONDETERMINISM)
    click.echo("three runs in three processes: the same trace")
