"""Run the library test programs against a cluster, and check their results."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import Final

import attrs
import click

from tests.compatibility.libraries.environments import Environment, Missing, prepare
from tests.compatibility.libraries.expectations import (
    PROGRAMS,
    Expectation,
    ProgramResult,
    differences,
    load_expectations,
    read_steps,
)
from tests.compatibility.libraries.table import PAGE, with_table
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until

PROGRAM_SECONDS: Final = 300
"""Timeout of one program, in seconds. A program that hangs fails."""

KILL_AFTER_COMMANDS: Final = (1, 6, 30)
"""With ``--kill``, how many sends a library makes in a step before the leader is killed."""


@click.command()
@click.option("--kill", is_flag=True, help="Kill the leader in each step of the Python programs.")
@click.option("--quick", is_flag=True, help="Use one agent, which has no elections on a busy machine.")
@click.option("--table", is_flag=True, help="Update the table in the docs.")
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.argument("programs", nargs=-1)
def main(directory: Path, programs: tuple[str, ...], *, kill: bool, quick: bool, table: bool) -> None:
    """Run PROGRAMS (default: all) in environments under DIRECTORY. Exit with code 1 on any unexpected result."""
    if kill and quick:
        raise click.UsageError("--kill needs three agents, so it cannot be combined with --quick")
    expectations = {
        expectation.program: expectation
        for expectation in load_expectations()
        if not kill or expectation.program.endswith(".py")
    }
    if unknown := [name for name in programs if name not in expectations]:
        raise click.BadParameter(f"not in libraries.toml: {', '.join(unknown)}")
    chosen = [expectations[name] for name in programs or expectations]
    found: dict[str, ProgramResult] = {}
    wrong = 0
    with tempfile.TemporaryDirectory(prefix="huton-libraries-") as data:
        # With --kill, the agents must reply before the libraries' default timeouts, as they do in production.
        children = make_agents("a" if quick else "abc", Path(data), request_timeout=None if kill else DEADLINE_S)
        with stop_on_exit(children):
            cluster = _Cluster(children)
            for expectation in chosen:
                place = directory.absolute() / expectation.program
                try:
                    environment = prepare(expectation, place)
                except Missing as error:
                    click.secho(f"{expectation.program}: SKIPPED, {error}", fg="yellow")
                    wrong += bool(os.environ.get("FORBID_SKIPS"))
                    continue
                seen = run(expectation, environment, place, cluster.addresses())
                found[expectation.program] = seen
                problems = [
                    *differences(expectation, seen),
                    *(run_with_leader_kills(expectation, environment, place, cluster, seen) if kill else ()),
                ]
                wrong += len(problems)
                click.secho(f"{expectation.program} {seen.version}: {seen.verdict}", fg="red" if problems else "green")
                for problem in problems:
                    click.echo(f"    {problem}")
    if wrong:
        click.echo(f"{wrong} results differ from libraries.toml")
        sys.exit(1)
    if table:
        PAGE.write_text(with_table(PAGE.read_text(), list(expectations.values()), found))


@attrs.define
class _Cluster:
    """A cluster of agents. Programs connect to a follower, if there is one."""

    children: Sequence[Agent]
    _databases: Iterator[int] = attrs.field(factory=lambda: count(1))

    def addresses(self) -> Mapping[str, str]:
        """Start any stopped agents, and return the environment variables for a program.

        They give a follower's Redis port, an unused database, its HTTP URL on the other follower, and the leader's pid.
        """
        for child in self.children:
            if not child.running:
                child.start()
        for child in self.children:
            child.wait_ready()
        leader = wait_until(lambda: [child for child in self.children if child.client.status()["role"] == "leader"])[0]
        node, other = [child for child in self.children if child is not leader] or (leader, leader)
        database = next(self._databases)
        return {
            "REDIS_PORT": str(node.resp.port),
            "REDIS_DATABASE": str(database),
            "STORED": f"http://{other.http}/v1/buckets/{database}/keys",
            "AGENTS": str(len(self.children)),
            "LEADER": str(leader.pid),
        }


def run(
    expectation: Expectation, environment: Environment, directory: Path, extra_env: Mapping[str, str]
) -> ProgramResult:
    """Run a program to completion, and return the results that it printed."""
    command = (*environment.command, str(PROGRAMS / expectation.program))
    variables = {**os.environ, **environment.variables, **extra_env}
    try:
        done = subprocess.run(
            command, cwd=directory, env=variables, capture_output=True, text=True, timeout=PROGRAM_SECONDS, check=False
        )
    except subprocess.TimeoutExpired as error:
        return read_steps((error.stdout or b"").decode(errors="replace"), f"timed out after {PROGRAM_SECONDS} seconds")
    (directory / "log").write_text(done.stdout + done.stderr)
    return read_steps(done.stdout, f"exit code {done.returncode}: {done.stderr[-2000:]}" if done.returncode else "")


def run_with_leader_kills(
    expectation: Expectation, environment: Environment, directory: Path, cluster: _Cluster, before: ProgramResult
) -> Iterator[str]:
    """Rerun the program for each working step, kill the leader during that step, and yield unexpected results."""
    for step in before.steps:
        for after in KILL_AFTER_COMMANDS if step.outcome == "works" else ():
            variables = {**cluster.addresses(), "STRUCK": step.name, "AFTER": str(after)}
            click.echo(f"{expectation.program}: killing the leader in {step.name!r} after send {after}")
            seen = run(expectation, environment, directory, variables)
            yield from (
                f"leader killed in {step.name} after send {after}: {problem}"
                for problem in differences(expectation, seen)
            )
            if all(child.running for child in cluster.children):
                if after == 1:
                    yield f"{step.name}: the leader was not killed"
                break


if __name__ == "__main__":
    main(prog_name="python -m tests.compatibility.libraries")
