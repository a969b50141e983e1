"""The ``huton`` command. Each subcommand's ``--help`` includes examples.

Only the subcommand that runs is imported. It imports slow dependencies when it needs them, so that ``huton get`` and
``huton --help`` do not load the storage engine.
"""

from __future__ import annotations

import os
import sys
from collections import UserDict
from collections.abc import Iterator
from pkgutil import resolve_name
from typing import Any, Final

import click

from huton._util.cli_output import OutputCheckedGroup
from huton._util.security.keys import CLIENT_KEY, CLUSTER_KEY, variable_of
from huton.cli.env_vars import unknown_variable_warnings
from huton.cli.options import EXIT_OUTPUT_FAILED

SUBCOMMANDS: Final = {
    "agent": "agent:agent",
    "backup": "backup:backup",
    "buckets": "buckets:buckets",
    "compact": "compact:compact",
    "delete": "keys:delete",
    "export": "import_export:export",
    "get": "keys:get",
    "import": "import_export:import_",
    "keygen": "keygen:keygen",
    "locks": "locks:locks",
    "members": "members:members",
    "queues": "queues:queues",
    "recover": "recover:recover",
    "restore": "restore:restore",
    "scan": "keys:scan",
    "set": "keys:set_",
    "size-limit": "size_limit:size_limit",
    "stat": "keys:stat",
    "status": "status:status",
    "tasks": "tasks:tasks",
    "transfer": "members:transfer",
    "ui": "ui:ui",
    "verify": "verify:verify",
    "watch": "watch:watch",
    "worker": "worker:worker",
}
"""The module in ``huton.cli.commands`` that defines each subcommand, and its name there."""


class _LazyCommands(UserDict[str, Any]):
    """Maps names to commands, and imports one that is given as in ``SUBCOMMANDS`` when it is looked up."""

    def __getitem__(self, name: str) -> Any:
        found = self.data[name]
        return resolve_name(f"huton.cli.commands.{found}") if isinstance(found, str) else found


@click.group(
    cls=OutputCheckedGroup,
    commands=_LazyCommands(SUBCOMMANDS),
    output_error_code=EXIT_OUTPUT_FAILED,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    epilog="""\b
Start here:
  huton demo                       a short tour with three local nodes
  huton agent --name one --data-dir data/one --bootstrap
                                   a single-node cluster; then, in another terminal:
  huton set greeting hello
  huton get greeting
  huton status

\b
Exit codes:
  0  success
  1  no such key (get, stat, delete), queue or job (queues), or run (tasks);
     fatal error (agent, worker); members differ (verify)
  2  invalid usage or request, invalid row (import), or corrupt backup
  3  cluster unavailable or request refused; nothing was written (import reports its progress)
  4  outcome unknown: the write may have been applied, or may still be
  5  the command succeeded, but its output could not be written
  6  the node was removed from its cluster (agent)
  130  interrupted with Ctrl-C""",
)
@click.version_option(package_name="huton", prog_name="huton")
@click.pass_context
def main(context: click.Context) -> None:
    """A replicated key-value store. Every node holds a full, consistent copy of the data.

    'huton agent' runs a node. Most other commands talk to an agent over HTTP (--address), or use a
    data directory on this machine (--data-dir), whether or not a program has it open.
    """
    # Only a variable that this subcommand does not read is a reason to import the others.
    if _variable_warnings(main.commands[str(context.invoked_subcommand)]):
        for warning in _variable_warnings(main):
            click.echo(f"Warning: {warning}", err=True)


def _variable_warnings(command: click.Command) -> list[str]:
    known = {*env_var_names(command), variable_of(CLUSTER_KEY), variable_of(CLIENT_KEY)}
    return list(unknown_variable_warnings(os.environ, known))


def env_var_names(command: click.Command) -> Iterator[str]:
    """Yield the names of the environment variables that *command* and its subcommands read."""
    yield from (str(parameter.envvar) for parameter in command.params if parameter.envvar)
    for subcommand in command.commands.values() if isinstance(command, click.Group) else ():
        yield from env_var_names(subcommand)


@main.command(
    epilog="""\b
Examples:
  huton demo
  huton demo --once && echo 'all checks passed'""",
)
@click.option("--once", is_flag=True, help="Exit after the tour.")
def demo(once: bool) -> None:
    """Start three local nodes and run a short tour.

    The tour writes and reads on each node, kills the leader, checks that no acknowledged write
    is lost, and restarts the killed node. It then shows how to connect with redis-cli and curl.
    The nodes keep running until Ctrl-C; without a terminal, the demo exits after the tour.
    The data is stored in a temporary directory that is removed on exit.
    """
    from huton.cli.demo.tour import run_demo  # only this command needs it

    sys.exit(run_demo(once=once))
