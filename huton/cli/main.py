"""The ``huton`` command. Each subcommand's ``--help`` includes examples.

Subcommands import their dependencies when they run, so that ``huton get`` does not load the storage engine.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

import click

from huton._util.cli_output import OutputCheckedGroup
from huton._util.security.keys import CLIENT_KEY, CLUSTER_KEY, variable_of
from huton.cli.commands.agent import agent
from huton.cli.commands.backup import backup
from huton.cli.commands.buckets import buckets
from huton.cli.commands.compact import compact
from huton.cli.commands.import_export import export, import_
from huton.cli.commands.keygen import keygen
from huton.cli.commands.keys import delete, get, scan, set_, stat
from huton.cli.commands.locks import locks
from huton.cli.commands.members import members, transfer
from huton.cli.commands.queues import queues
from huton.cli.commands.recover import recover
from huton.cli.commands.restore import restore
from huton.cli.commands.size_limit import size_limit
from huton.cli.commands.status import status
from huton.cli.commands.tasks import tasks
from huton.cli.commands.ui import ui
from huton.cli.commands.verify import verify
from huton.cli.commands.watch import watch
from huton.cli.commands.worker import worker
from huton.cli.env_vars import unknown_variable_warnings
from huton.cli.options import EXIT_OUTPUT_FAILED


@click.group(
    cls=OutputCheckedGroup,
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
def main() -> None:
    """A replicated key-value store. Every node holds a full, consistent copy of the data.

    'huton agent' runs a node. Most other commands talk to an agent over HTTP (--address), or use a
    data directory on this machine (--data-dir), whether or not a program has it open.
    """
    known = {*env_var_names(main), variable_of(CLUSTER_KEY), variable_of(CLIENT_KEY)}
    for warning in unknown_variable_warnings(os.environ, known):
        click.echo(f"Warning: {warning}", err=True)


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


for command in (
    *(agent, keygen, status, get, stat, set_, delete, scan, watch, buckets, size_limit),
    *(import_, export, backup, restore, recover, locks, queues, tasks, members, transfer, verify, compact, ui, worker),
):
    main.add_command(command)
