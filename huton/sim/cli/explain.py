"""Explain a failed run: minimize it, describe it in text and in an HTML page, and write a regression test."""

from __future__ import annotations

import re
from pathlib import Path

import click

from huton.sim.cli.failures import save_schedule
from huton.sim.explain import explain_run, record_run, render_test
from huton.sim.schedule import Schedule
from huton.sim.shrink import ShrinkResult, shrink
from huton.sim.viewer import page_data, render_page

SHRUNK_DIR = "small"
"""The subdirectory for shrunk (minimized) schedules.

They are kept apart from the original failing schedules, so that a campaign does not replay each failure twice.
"""


def explain_failure(schedule: Schedule, name: str, directory: Path, *, seconds: float) -> ShrinkResult:
    """Print why the run described by *schedule* fails, and save files that reproduce the failure.

    The files are the minimized schedule, a regression test and an HTML page. They are written to *directory*, and are
    named after *name*.

    Raises:
        NoFailureError: the schedule does not fail.
    """
    shrunk = shrink(schedule, budget_s=seconds)
    recording, report, world = record_run(shrunk.schedule)
    explanation = explain_run(recording, report, world)
    click.echo(f"{explanation}\n\n  {format_shrinking(schedule, shrunk)}")
    path, page = directory / f"{name}.jsonl", directory / f"{name}.html"
    test = directory / f"test_{re.sub(r'[^a-zA-Z0-9]+', '_', name)}.py"
    try:
        directory.mkdir(parents=True, exist_ok=True)
        test.write_text(render_test(name, shrunk.schedule, explanation), encoding="utf-8")
        page.write_text(render_page(page_data(recording, world, explanation)), encoding="utf-8")
    except OSError as error:
        raise click.UsageError(f"{error.filename}: {error.strerror}") from None
    save_schedule(shrunk.schedule, path)
    click.echo(f"  again: python -m huton.sim replay {path}\n  as a test: {test}\n  as a picture: {page}")
    return shrunk


def format_shrinking(schedule: Schedule, shrunk: ShrinkResult) -> str:
    """Return one line that compares the sizes of the original and the shrunk schedule."""
    remaining = shrunk.schedule
    parts = [
        f"{schedule.options.nodes} members -> {remaining.options.nodes}",
        f"{len(schedule.faults)} faults -> {len(remaining.faults)}",
        "" if remaining.calls is None else f"{shrunk.operations} operations -> {len(remaining.calls)}",
        f"{shrunk.messages} messages -> {len(remaining.deliveries)}" if remaining.deliveries else "",
    ]
    end = "" if shrunk.is_complete else "; ran out of time, so the schedule may not be minimal"
    return f"{', '.join(filter(None, parts))}: {shrunk.runs} runs, {shrunk.cpu_s:.1f}s{end}"
