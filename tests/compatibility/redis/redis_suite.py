"""Run Redis' own Tcl tests against an agent, and count the results.

python -m tests.compatibility.redis.redis_suite REDIS_SOURCE [UNIT ...]
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Final

import click

from huton.config import Address
from tests.compatibility.redis.outcomes import EXPECTED, classify, describe, exit_code
from tests.compatibility.redis.servers import open_agent
from tests.support.agents import free_addresses

HERE: Final = Path(__file__).parent

TYPES: Final = ("string", "incr", "hash", "list", "list-2", "list-3", "set", "zset", "stream", "stream-cgroups")
UNITS: Final = (
    *(f"type/{name}" for name in TYPES),
    "expire",
    "keyspace",
    "scan",
    "multi",
    "pubsub",
    "scripting",
    "bitops",
    "bitfield",
    "pubsubshard",
    "slowlog",
)

EXCLUDED_TAGS: Final = "-needs:debug -needs:repl -needs:config-maxmemory -needs:config-resetstat -needs:save"
"""Redis' own tags for the tests of DEBUG, replication and CONFIG."""

STALL_TIMEOUT_S: Final = 900
"""A unit fails if one test takes this long. A stress test sends about 100,000 commands, one at a time."""

RESULT: Final = re.compile(r"(?ms)^\[(ok|err|exception|ignore|skip)\]: (.*?)\n(?=\[[\w/ ]+\]: |\Z)")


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
        shutil.copy(HERE / "prelude.tcl", directory)
        # This file would repeat its tests under the same names with FCALL, which huton lacks.
        scripting = directory / "tests/unit/scripting.tcl"
        scripting.write_text(scripting.read_text().replace("foreach is_eval {0 1}", "foreach is_eval {1}"))
        # The first block of this file needs only one server, but is tagged like those that need a replica.
        shards = directory / "tests/unit/pubsubshard.tcl"
        shards.write_text(shards.read_text().replace(" external:skip", "", 1))
        (directory / "tests/tmp").mkdir(exist_ok=True)
        for unit in units or UNITS:
            with open_agent() as address:
                counts = run_unit(directory, unit, address, only)
            click.echo(f"{unit}: {describe(counts)}")
            total += counts
    click.echo(f"total: {describe(total)}")
    sys.exit(exit_code(total))


def run_unit(directory: Path, unit: str, agent: Address, only: str | None) -> Counter[str]:
    """Run one file of tests, print the unexpected failures, and return the number of tests with each outcome."""
    (directory / "tests/huton.tcl").write_text(f"source prelude.tcl\nsource tests/unit/{unit}.tcl\n")
    command = [
        *("tclsh", "tests/test_helper.tcl", "--host", agent.host, "--port", str(agent.port), "--single", "huton"),
        *("--clients", "1", "--durable", "--ignore-encoding", "--ignore-digest", "--tags", EXCLUDED_TAGS),
        # The runner listens for its own client 32 ports below the base port.
        *("--timeout", str(STALL_TIMEOUT_S), "--baseport", str(free_addresses(1)[0].port + 32)),
        *[word for name in EXPECTED["tcl"]["not_run"] for word in ("--skiptest", name)],
        *(("--only", only) if only else ()),
    ]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, errors="replace", check=False)
    output, ended, _ = re.sub(r"\x1b\[[\d;]*m", "", done.stdout + done.stderr).partition("The End")
    counts: Counter[str] = Counter()
    for status, text in RESULT.findall(output):
        name, in_test, failure = text.partition(" in tests/huton.tcl\n")
        if status == "ok":
            counts[classify("tcl", re.sub(r"(?s) \(\d+ ms\).*", "", text), None)] += 1
        elif status == "ignore" or (status == "skip" and only):
            counts["excluded"] += 1
        elif status == "skip" or in_test:
            counts[classify("tcl", name, failure)] += 1
        else:
            click.echo(f"FAILED outside a test, so later tests did not run\n{text}")
            counts["failed"] += 1
    if not ended or "[TIMEOUT]" in output:
        click.echo(f"FAILED to finish\n{output[-2000:]}")
        counts["failed"] += 1
    return counts


if __name__ == "__main__":
    main(prog_name="python -m tests.compatibility.redis.redis_suite")
