"""The ``diff`` command, which compares two runs."""

from __future__ import annotations

from itertools import takewhile
from pathlib import Path
from typing import Any, Final

import attr
import click

from huton.core.replica import Receive
from huton.sim.cli.arguments import EPILOG
from huton.sim.cli.failures import format_verdict, load_world_schedule
from huton.sim.explain import Recording, all_sentences, record_run
from huton.sim.explain.recording import RecordedStep
from huton.sim.options import SECOND
from huton.sim.trace import message_label

LINES_BEFORE: Final = 3
"""The number of common lines shown before the runs diverge."""
LINES_AFTER: Final = 12
"""The number of lines shown for each run after the runs diverge."""


@click.command(epilog=EPILOG)
@click.argument("one", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("other", type=click.Path(exists=True, dir_okay=False, path_type=Path))
def diff(*, one: Path, other: Path) -> None:
    """Compare two runs: show the first step that differs, and what followed in each.

    If one run fails and the other passes, this often points to the cause.
    """
    runs = [(file, *record_run(load_world_schedule(file))[:2]) for file in (one, other)]
    (_, first, _), (_, second, _) = runs
    number = _first_difference(first, second)
    if number is None:
        click.echo(f"identical: {len(first.steps):,} steps")
    else:
        at = min(recording.steps[number].at for recording in (first, second) if number < len(recording.steps))
        click.echo(f"identical for {number:,} steps, until {at / SECOND:.6f}s")
        explanations = [all_sentences(recording) for _, recording, _ in runs]
        common = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(*explanations, strict=False)))
        _print_lines(explanations[0][max(0, common - LINES_BEFORE) : common])
        for (file, _, _), lines in zip(runs, explanations, strict=True):
            click.echo(f"then, in {file.name}:")
            _print_lines(lines[common : common + LINES_AFTER])
    for file, _, report in runs:
        click.echo(f"{file.name}: {format_verdict(report)}")


def _print_lines(lines: list[tuple[int, str]]) -> None:
    for at, text in lines:
        click.echo(f"  {at / SECOND:.6f}s  {text}")


def _first_difference(first: Recording, second: Recording) -> int | None:
    """Return the index of the first step at which two recorded runs differ, or None if they are identical."""
    for number, (step, other_step) in enumerate(zip(first.steps, second.steps, strict=False)):
        if _step_key(step) != _step_key(other_step):
            return number
    shorter = min(len(first.steps), len(second.steps))
    return None if len(first.steps) == len(second.steps) else shorter


def _step_key(step: RecordedStep) -> tuple[Any, ...]:
    """Return the fields by which two steps are compared."""
    event = step.event
    received = message_label(event.message) if isinstance(event, Receive) else type(event).__name__
    sent = tuple((sent.target, message_label(sent.message)) for sent in step.sent)
    return step.at, step.name, received, attr.astuple(step.after), sent
