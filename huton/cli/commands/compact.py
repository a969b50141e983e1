"""``huton compact``: return the space of deleted data to the file system."""

from __future__ import annotations

import math
from typing import Any

import click

from huton._util.cli_output import exit_with_error
from huton._util.text import escape_controls, format_size
from huton.cli.client.http_client import NodeClient
from huton.cli.options import EXIT_FAILED, EXIT_UNAVAILABLE, DurationType
from huton.cli.output import json_option, print_json
from huton.cli.requests import client_options
from huton.errors import AdminRequestRefused, OutcomeUnknown


@click.command(
    short_help="Return the space of deleted data to the file system.",
    epilog="""\b
Examples:
  huton compact                     all members, one at a time
  huton compact b c
  huton compact --data-dir data/app

\b
Exit code 1: a member is unreachable or could not compact; the others did.""",
)
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option(
    "--timeout",
    type=DurationType(maximum=86_400),
    default="1h",
    show_default=True,
    metavar="TIME",
    help="How long to wait for each member.",
)
@json_option
@client_options
def compact(client: NodeClient, names: tuple[str, ...], timeout: float, as_json: bool) -> None:
    """Shrink the files of the members NAME (default: all), one at a time, while they keep serving.

    Each member needs free space for a copy of its remaining data. An interruption loses nothing.
    """
    members = {member["name"]: member for member in sorted(client.members(), key=lambda member: member["leader"])}
    if unknown := [name for name in names if name not in members]:
        message = f"there is no member {unknown[0]!r}; the members are {', '.join(sorted(members))}"
        raise click.BadParameter(escape_controls(message), param_hint="NAME")
    if not members:
        exit_with_error(EXIT_FAILED, "the node does not belong to a cluster yet")
    results, width = [], max(map(len, members))
    for name in dict.fromkeys(names or members):
        result: dict[str, Any] = {"name": name, "bytes_before": None, "bytes_after": None, "error": None}
        try:
            if members[name]["reachable"]:
                result |= client.compact(name, max(1, math.ceil(timeout)))
            else:
                result["error"] = "unreachable"
        except AdminRequestRefused as error:
            result["error"] = str(error)
        except OutcomeUnknown as error:
            # The member may still be at work, so the next one must not begin.
            exit_with_error(EXIT_UNAVAILABLE, escape_controls(f"stopped at {name}: {error}"))
        results.append(result)
        if not as_json:
            text = result["error"] or f"{format_size(result['bytes_before'])} -> {format_size(result['bytes_after'])}"
            click.echo(escape_controls(f"{name:<{width}}  {text}"))
    if as_json:
        print_json({"members": results})
    if failed := [result["name"] for result in results if result["error"]]:
        exit_with_error(EXIT_FAILED, escape_controls(f"could not compact {', '.join(failed)}"))
