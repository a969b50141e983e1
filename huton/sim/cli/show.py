"""The ``show`` command, which renders a run as an HTML page."""

from __future__ import annotations

from pathlib import Path

import click
from click.core import ParameterSource

from huton.sim.campaign import CampaignConfig
from huton.sim.cli.arguments import (
    EPILOG,
    beyond_model_option,
    choose_kinds,
    faults_option,
    nodes_option,
    tier_option,
    time_option,
)
from huton.sim.cli.failures import load_world_schedule
from huton.sim.explain import explain_run, record_run
from huton.sim.profile import PROFILE_NAMES
from huton.sim.runner import REAL_NODE_PROFILES
from huton.sim.schedule import Schedule
from huton.sim.viewer import estimate_failure_probability, page_data, render_page
from huton.sim.viewer.failure_probability import BUDGET_S


@click.command(epilog=EPILOG)
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path), required=False)
@click.option("--seed", type=click.IntRange(0), help="Instead of FILE, show the run that `run --seed` simulates.")
@faults_option
@click.option(
    "--profile",
    type=click.Choice([name for name in PROFILE_NAMES if name not in REAL_NODE_PROFILES]),
    default="swarm",
    show_default=True,
    metavar="NAME",
    help="Kind of run; see `profiles`.",
)
@tier_option
@nodes_option
@time_option
@beyond_model_option
@click.option(
    "--to",
    "page",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write the page to this file. [default: FILE with the suffix .html, or seed-N.html]",
)
@click.option(
    "--seconds",
    type=click.IntRange(0),
    default=BUDGET_S,
    show_default=True,
    help="CPU seconds to estimate when the failure became inevitable; 0 to skip. The page is written first.",
)
def show(
    *,
    file: Path | None,
    seed: int | None,
    faults: str | None,
    profile: str,
    tier: str,
    nodes: int | None,
    duration_ns: int,
    beyond_model: bool,
    page: Path | None,
    seconds: int,
) -> None:
    """Render a simulation run as one self-contained HTML file.

    The page shows which member was leader over time, and each member's state at any moment. It marks each message as
    delivered, lost or late, and shows when each client operation took effect. Runs that passed can be rendered too.
    """
    if file is not None:
        context = click.get_current_context()
        for option in context.command.params:
            is_given = context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
            if is_given and option.name not in ("file", "page", "seconds"):
                raise click.UsageError(f"{option.opts[-1]} does not work with FILE, which already defines the run")
        save_page(load_world_schedule(file), page or file.with_suffix(".html"), seconds=seconds)
    elif seed is not None:
        kinds = choose_kinds(faults, [profile], tier)
        config = CampaignConfig(
            profiles=(profile,), tier=tier, nodes=nodes, duration_ns=duration_ns, beyond_model=beyond_model, kinds=kinds
        )
        save_page(config.schedule(seed), page or Path(f"seed-{seed}.html"), seconds=seconds)
    else:
        raise click.UsageError("expected FILE or --seed")


def save_page(schedule: Schedule, page: Path, *, seconds: float) -> None:
    """Run *schedule* and render the run as the HTML file *page*.

    If the run failed, spend up to *seconds* of CPU time to estimate when the failure became inevitable, and add the
    estimate to the page.
    """
    recording, report, world = record_run(schedule)
    explanation = explain_run(recording, report, world)
    write_page(page, render_page(page_data(recording, world, explanation)))
    click.echo(f"{page}")
    if seconds and report.failure is not None:
        probabilities = estimate_failure_probability(schedule, recording, report, budget_s=seconds)
        write_page(page, render_page(page_data(recording, world, explanation, probabilities)))


def write_page(page: Path, text: str) -> None:
    """Write *text* to *page*. Raise a usage error if the file cannot be written."""
    try:
        page.write_text(text, encoding="utf-8")
    except OSError as error:
        raise click.UsageError(f"{page}: {error.strerror}") from None
