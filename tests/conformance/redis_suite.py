"""Run Redis' own Tcl tests of collections, scans and pub/sub against an agent, and count the results.

python -m tests.conformance.redis_suite REDIS_SOURCE [UNIT ...]
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from pathlib import Path
from typing import Final

import click

from huton.cli.agent_process import free_addresses
from huton.config import Address
from tests.conformance.servers import open_agent

HERE: Final = Path(__file__).parent

UNITS: Final = (*(f"type/{name}" for name in ("hash", "list", "list-2", "list-3", "set", "zset")), "scan", "pubsub")

EXCLUDED_TAGS: Final = "-needs:debug -needs:repl -needs:config-maxmemory -needs:config-resetstat -needs:save"
"""Redis' own tags for the tests of DEBUG, replication and CONFIG."""

STALL_TIMEOUT_S: Final = 900
"""A unit fails if one test takes this long. A stress test sends about 100,000 commands, one at a time."""

OUTCOMES: Final = {"ok": "passed", "err": "failed", "exception": "failed", "ignore": "excluded", "skip": "skipped"}


@click.command()
@click.argument("source", type=click.Path(exists=True, file_okay=False, path_type=Path), envvar="REDIS_SOURCE")
@click.argument("units", nargs=-1, type=click.Choice(UNITS))
@click.option("--only", metavar="NAME", help="Run only this test. A name that starts with / is a regular expression.")
def main(source: Path, units: tuple[str, ...], only: str | None) -> None:
    """Run UNITS (default: all) from SOURCE, a source tree of Redis 7.2. Exit with code 1 if a test fails."""
    if not (source / "tests/test_helper.tcl").exists():
        raise click.BadParameter(f"{source} is not a source tree of Redis")
    if shutil.which("tclsh") is None:
        raise click.ClickException("tclsh is not installed: apt-get install tcl")
    total: Counter[str] = Counter()
    with tempfile.TemporaryDirectory(prefix="huton-redis-suite-") as name:
        # The runner writes into its tree, so give it a copy.
        directory = Path(name)
        shutil.copytree(source / "tests", directory / "tests")
        shutil.copy(HERE / "no_config.tcl", directory)
        (directory / "tests/tmp").mkdir(exist_ok=True)
        for unit in units or UNITS:
            with open_agent() as address:
                counts = run_unit(directory, unit, address, only)
            click.echo(f"{unit}: {describe(counts)}")
            total += counts
    click.echo(f"total: {describe(total)}")
    sys.exit(1 if total["failed"] or not total["passed"] else 0)


def run_unit(directory: Path, unit: str, agent: Address, only: str | None) -> Counter[str]:
    """Run one file of tests, print its output if a test fails, and return the number of tests with each outcome."""
    (directory / "tests/huton.tcl").write_text(f"source no_config.tcl\nsource tests/unit/{unit}.tcl\n")
    skipped = tomllib.loads((HERE / "skipped.toml").read_text())
    command = [
        *("tclsh", "tests/test_helper.tcl", "--host", agent.host, "--port", str(agent.port), "--single", "huton"),
        *("--clients", "1", "--durable", "--ignore-encoding", "--ignore-digest", "--tags", EXCLUDED_TAGS),
        # The runner listens for its own client 32 ports below the base port.
        *("--timeout", str(STALL_TIMEOUT_S), "--baseport", str(free_addresses(1)[0].port + 32)),
        *[word for names in skipped.values() for name in names for word in ("--skiptest", name)],
        *(("--only", only) if only else ()),
    ]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, errors="replace", check=False)
    output = re.sub(r"\x1b\[[\d;]*m", "", done.stdout + done.stderr).partition("The End")[0]
    counts = Counter(OUTCOMES[word] for word in re.findall(rf"(?m)^\[({'|'.join(OUTCOMES)})\]: ", output))
    if done.returncode:
        counts["failed"] = max(counts["failed"], 1)
        click.echo(re.sub(r"(?m)^\[(ok|ignore|skip)\]: .*\n", "", output))
    return counts


def describe(counts: Counter[str]) -> str:
    return (
        f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped by skipped.toml, "
        f"{counts['excluded']} excluded by Redis' tags"
    )


if __name__ == "__main__":
    main(prog_name="python -m tests.conformance.redis_suite")
