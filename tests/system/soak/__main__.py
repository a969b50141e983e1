"""The command line of the soak test."""

from __future__ import annotations

import random
import shutil
import sys
import tempfile
from pathlib import Path

import click

from tests.system.soak.report import Report
from tests.system.soak.soak import Options, soak


@click.command()
@click.option("--minutes", type=click.FloatRange(0.1), default=60.0, show_default=True, help="Duration.")
@click.option("--seed", type=int, help="Seed for the faults and requests (default: random).")
@click.option("--rate", type=click.FloatRange(1), default=200.0, show_default=True, help="Requests per second.")
@click.option("--clients", type=click.IntRange(1), default=9, show_default=True, help="Concurrent clients.")
def main(minutes: float, seed: int | None, rate: float, clients: int) -> None:
    """Run a cluster for a long time under load and faults. Exit with code 1 if any check fails."""
    options = Options(minutes * 60, random.randrange(1 << 32) if seed is None else seed, rate, clients)
    directory = Path(tempfile.mkdtemp(prefix="huton-soak-"))
    report = Report()
    try:
        soak(options, directory, report)
    except KeyboardInterrupt:
        report.log(f"interrupted; findings so far: {report.verdict}")
        sys.exit(130)
    if report.findings:
        report.log(f"logs and data are in {directory}")
        sys.exit(1)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main(prog_name="python -m tests.system.soak")
