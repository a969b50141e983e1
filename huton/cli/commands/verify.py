"""``huton verify``: check that all members have the same data."""

from __future__ import annotations

import math

import click

from huton._util.cli_output import exit_with_error
from huton._util.text import escape_controls
from huton.cli.client.http_client import NodeClient
from huton.cli.options import EXIT_FAILED, EXIT_UNAVAILABLE, DurationType
from huton.cli.output import json_option, print_json
from huton.cli.requests import client_options

PROBLEMS = (
    ("no-majority", EXIT_FAILED, "the states of {} differ, and no majority of the voters agrees; nothing was changed"),
    ("differs", EXIT_FAILED, "the state of {} differs from the majority's, and is being replaced with a snapshot"),
    ("no-reply", EXIT_UNAVAILABLE, "no result from {}; the other members are equal"),
)
"""A member's result, with the exit code and the message that it causes. The first match counts."""


@click.command(
    short_help="Check that all members have the same data.",
    epilog="""\b
Examples:
  huton verify
  huton verify --timeout 1h --json

\b
Exit code 1: members differ. Exit code 3: a member sent no result.
With autopilot, an unreachable learner counts as departed, which is no error.""",
)
@click.option(
    "--timeout",
    type=DurationType(maximum=86_400),
    default="10m",
    show_default=True,
    metavar="TIME",
    help="How long to wait for the members' results.",
)
@json_option
@client_options
def verify(client: NodeClient, timeout: float, as_json: bool) -> None:
    """Compare the whole state of all members at the same log index, while they keep serving.

    A member that differs from a majority of the voters stops serving, and repairs itself.
    """
    verification = client.verify(max(1, math.ceil(timeout)))
    members = verification["members"]
    if as_json:
        print_json(verification)
    else:
        click.echo(f"compared at index {verification['index']}")
        width = max(len(member["name"]) for member in members)
        for member in members:
            found = f"{member['digest'][:16]}  {member['records']:,} records" if member["digest"] else ""
            click.echo(escape_controls(f"{member['name']:<{width}}  {member['result']:<11}  {found}".rstrip()))
    for result, exit_code, message in PROBLEMS:
        if names := [member["name"] for member in members if member["result"] == result]:
            exit_with_error(exit_code, escape_controls(message.format(", ".join(names))))
