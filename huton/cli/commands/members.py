"""``huton members`` and ``huton transfer``: change a cluster's membership and its leader."""

from __future__ import annotations

from typing import Any, Final

import click

from huton._util.text import escape_controls
from huton.cli.client.http_client import NodeClient
from huton.cli.options import AddressType
from huton.cli.output import format_table, json_option, print_json, print_result
from huton.cli.requests import client_options
from huton.config import Address

LIST_COMMAND: Final = "list"

SILENCE_THRESHOLD_S: Final = 2.0
"""The number of seconds without a response to the leader after which ``huton members`` shows a member as silent.

For comparison, even an idle leader sends 10 heartbeats a second.
"""


class DefaultListGroup(click.Group):
    """A command group that runs ``list`` when no subcommand is given."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        wants_help = bool(args) and args[0] in ctx.help_option_names
        # Shell completion parses without arguments to offer the subcommands.
        if (args[0].startswith("-") and not wants_help) if args else not ctx.resilient_parsing:
            args = [LIST_COMMAND, *args]
        return super().parse_args(ctx, args)


@click.group(
    cls=DefaultListGroup,
    short_help="List, add or remove cluster members.",
    epilog="""\b
Examples:
  huton members
  huton members remove c                      c has failed permanently
  huton members replace c d                   d has joined and replaces c

\b
To add a node, start it with: huton agent --join ADDRESS

\b
If the agents require tokens, changes need the admin token (their --admin-token-file).""",
)
def members() -> None:
    """List the cluster's members with their reachability and replication lag, or change the membership."""


@members.command(name=LIST_COMMAND, epilog="'huton members' without a subcommand does the same.")
@json_option
@client_options
def list_(client: NodeClient, as_json: bool) -> None:
    """List the members."""
    found = client.members()
    if as_json:
        for member in found:
            print_json(member)
        return
    rows = [
        (member["name"], member["address"], member["part"], "-" if client.found_closed else _format_state(member))
        for member in found
    ]
    for line in format_table(rows):
        click.echo(escape_controls(line))


def _format_state(member: dict[str, Any]) -> str:
    if not member["reachable"]:
        return "does not answer"
    if member["leader"]:
        return "leader"
    behind, silent = member["behind"], member.get("silent")
    if behind is None:
        return "answers"
    if silent is not None and silent >= SILENCE_THRESHOLD_S:
        return f"silent for {silent:,.0f} s"  # For example, its process hangs but stays connected.
    if member.get("full"):
        return "its disk or quota is full"
    return f"{behind:,} entries behind" if behind else "up to date"


@members.command(
    epilog="""\b
Examples:
  huton members add 10.0.0.4:7420
  huton members add 10.0.0.5:7420 --learner

\b
The new node must be running with --join. You need this command only if that node
cannot reach a member; otherwise it joins by itself."""
)
@click.argument("where", metavar="HOST:PORT", type=AddressType())
@click.option("--learner", is_flag=True, help="Add the node as a non-voting member.")
@json_option
@client_options
def add(client: NodeClient, where: Address, learner: bool, as_json: bool) -> None:
    """Add the node whose peer address is HOST:PORT."""
    name = client.add_member(where, learner=learner)
    text = f"added {name}{' as a learner' if learner else '; it becomes a voter once it has caught up'}"
    print_result(as_json, text, added=name, learner=learner)


@members.command(
    epilog="""\b
Examples:
  huton members remove c

\b
The member's process exits, and its data directory cannot be used again. To take a
machine out of service temporarily, just stop its agent."""
)
@click.argument("name")
@json_option
@client_options
def remove(client: NodeClient, name: str, as_json: bool) -> None:
    """Remove the member NAME permanently."""
    client.remove_member(name)
    print_result(as_json, f"removed {name} from the cluster", removed=name)


@members.command(
    epilog="""\b
Examples:
  huton agent --name d --data-dir data/d --join 127.0.0.1:7420 --learner \\
      --bind 127.0.0.1:7450 --resp off --http off
  huton members replace c d"""
)
@click.argument("name")
@click.argument("by")
@json_option
@client_options
def replace(client: NodeClient, name: str, by: str, as_json: bool) -> None:
    """Remove the member NAME and make BY a voter in its place."""
    client.remove_member(name, replacement=by)
    print_result(as_json, f"removed {name} from the cluster; {by} replaces it as a voter", removed=name, replaced_by=by)


@members.command(
    epilog="""\b
Examples:
  huton members promote d"""
)
@click.argument("name")
@json_option
@client_options
def promote(client: NodeClient, name: str, as_json: bool) -> None:
    """Promote the learner NAME to a voter once it has caught up."""
    client.promote_member(name)
    print_result(as_json, f"{name} becomes a voter once it has caught up", promoted=name)


@click.command(
    short_help="Transfer leadership to another member.",
    epilog="""\b
Examples:
  huton transfer                              before maintenance on the leader
  huton transfer b

\b
A leader that receives SIGTERM transfers leadership automatically.""",
)
@click.argument("to", metavar="[NAME]", required=False)
@json_option
@client_options
def transfer(client: NodeClient, to: str | None, as_json: bool) -> None:
    """Transfer leadership to NAME (default: the most up-to-date member)."""
    client.transfer_leadership(to)
    leader = client.status()["leader"]
    print_result(as_json, f"the leader is {leader}", leader=leader)
