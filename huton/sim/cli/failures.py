"""Report failed runs, and load and save their schedules (the options and faults that reproduce a run)."""

from __future__ import annotations

import shlex
from itertools import count
from pathlib import Path

import attrs
import click

from huton._util.text import decode_text
from huton.sim.campaign import CampaignConfig
from huton.sim.faults.generator import kinds_of
from huton.sim.mix import fresh_settings
from huton.sim.options import SECOND, format_duration
from huton.sim.runner import REAL_NODE_PROFILES, RunReport
from huton.sim.schedule import Schedule, read_schedule, write_schedule


def load_schedule(file: Path) -> Schedule:
    """Read the schedule in *file*. Raise a usage error if the file is unreadable or invalid."""
    try:
        schedule = read_schedule(decode_text(file.read_bytes()))
    except (ValueError, OSError) as error:  # ValueError also covers a file that is not text.
        raise click.UsageError(f"{file}: {error}") from None
    if schedule.profile in REAL_NODE_PROFILES and schedule.faults:
        raise click.UsageError(
            f"{file}: a {schedule.profile} run chooses its own faults: remove {schedule.faults[0].id}"
        )
    return schedule


def load_world_schedule(file: Path) -> Schedule:
    """Like ``load_schedule``, for a command that needs the steps of a ``World``."""
    schedule = load_schedule(file)
    if schedule.profile in REAL_NODE_PROFILES:
        raise click.UsageError(f"{file}: a {schedule.profile} run can only be replayed whole: use replay --trace")
    return schedule


def save_schedule(schedule: Schedule, file: Path) -> None:
    """Write *schedule* to *file*. Raise a usage error if the file cannot be written."""
    try:
        file.write_text(write_schedule(schedule), encoding="utf-8", newline="\n")
    except OSError as error:
        raise click.UsageError(f"{file}: {error.strerror}") from None


def worse_exit_code(first: int, second: int) -> int:
    """Return the more severe of two exit codes: the lower non-zero code, or 0 if both codes are 0."""
    return min(first, second) or max(first, second)


def format_verdict(report: RunReport) -> str:
    """Return the result of a run as one line."""
    if report.failure is None:
        return "ok" if not report.evidence else f"stopped at {report.at / SECOND:.6f}s: {report.evidence}"
    return f"FAILED at {report.at / SECOND:.6f}s ({report.failure}): {report.check}: {report.evidence}"


def rerun_arguments(config: CampaignConfig, seed: int) -> list[str]:
    """Return the command-line arguments that rerun *seed*."""
    if config.mix:
        profile, tier, duration_ns = fresh_settings(seed)
        config = CampaignConfig(profiles=(profile,), tier=tier, duration_ns=duration_ns)
    profile = config.profiles[seed % len(config.profiles)]
    arguments = ["run", "--seed", str(seed), "--profile", profile, "--time", format_duration(config.duration_ns)]
    if config.tier != "core":
        arguments += ["--tier", config.tier]
    if config.nodes is not None:
        arguments += ["--nodes", str(config.nodes)]
    if config.kinds is not None:
        arguments += ["--faults", ",".join(kind for kind in config.kinds if kind in kinds_of(profile, config.tier))]
    return [*arguments, "--beyond-model"] if config.beyond_model else arguments


def failure_file(schedule: Schedule, report: RunReport, directory: Path) -> tuple[Path, bytes]:
    """Return (path, contents) of the file in *directory* in which to save a failed run's schedule.

    The path never names an existing file with different contents.
    """
    text = write_schedule(attrs.evolve(schedule, found=report.check or "")).encode()
    name = f"{report.seed}-{report.check}"
    paths = (directory / f"{name}{'' if number == 1 else f'-{number}'}.jsonl" for number in count(1))
    return next(path for path in paths if not path.exists() or path.read_bytes() == text), text


def save_failure(schedule: Schedule, report: RunReport, directory: Path) -> None:
    """Save the schedule of a failed run in *directory*."""
    path, text = failure_file(schedule, report, directory)
    directory.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text)
    click.echo(f"  its schedule: {path}")


def report_failure(config: CampaignConfig, report: RunReport, directory: Path) -> None:
    """Print the failure and the command that reproduces it, and save the failed run's schedule in *directory*."""
    command = shlex.join(rerun_arguments(config, report.seed))
    click.echo(f"seed {report.seed} {format_verdict(report)}\n  again: python -m huton.sim {command}")
    save_failure(config.schedule(report.seed), report, directory)
