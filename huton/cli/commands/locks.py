"""``huton locks``: list locks and the permits of semaphores, or force-release one."""

from __future__ import annotations

from typing import Any

import click

from huton._util.cli_output import exit_with_error
from huton._util.text import escape_controls
from huton.cli.client.http_client import NodeClient
from huton.cli.commands.members import LIST_COMMAND, DefaultListGroup
from huton.cli.output import json_option, print_json, print_result
from huton.cli.requests import client_options


@click.group(
    cls=DefaultListGroup,
    short_help="List locks and permits, or force-release one.",
    epilog="""\b
Examples:
  huton locks
  huton locks free nightly                    force-release the lock 'nightly'""",
)
def locks() -> None:
    """List locks and held permits with their holders, hold times and number of waiters, or force-release one."""


@locks.command(name=LIST_COMMAND, epilog="'huton locks' without a subcommand does the same.")
@json_option
@client_options
def list_(client: NodeClient, as_json: bool) -> None:
    """List the locks that have a holder or waiters, and the held permits of semaphores."""
    for lock in client.locks():
        if as_json:
            print_json(lock)
            continue
        state = f"{_format_permit(lock)}{_format_state(lock)}{_format_waiters(lock['waiting'])}"
        click.echo(escape_controls(f"{_format_name(lock)}  {state}"))


def _format_name(lock: dict[str, Any]) -> str:
    return str(lock["name"]) if "name" in lock else f"(base64) {lock['name_base64']}"


def _format_permit(lock: dict[str, Any]) -> str:
    if "permits" not in lock:
        return ""
    fence = "" if lock["fence"] is None else f", fence {lock['fence']}"
    return f"permit (n={lock['permits']}{fence}) "


def _format_state(lock: dict[str, Any]) -> str:
    holder = lock["holder"]
    if holder is None:
        return "free"
    holder_name = f"{holder['node']} ({holder['label']})" if holder["label"] else holder["node"]
    return f"held by {holder_name} for {holder['since']:,.0f} s, {lock['ttl']:,.1f} s left"


def _format_waiters(count: int) -> str:
    return f", {count:,} waiting" if count else ""


@locks.command(
    epilog="""\b
Examples:
  huton locks free nightly
  huton locks free exports --fence 42         release one permit of a semaphore

\b
The next waiter acquires the lock. The previous holder finds out at its next renewal,
but its writes that use 'holding' are rejected immediately. You do not need to free the
lock of a crashed holder: it is released when its TTL expires."""
)
@click.argument("name")
@click.option(
    "--fence",
    type=click.IntRange(1, 10**18 - 1),
    metavar="TOKEN",
    help="Release only the lock or permit with this fencing token. Required for a permit.",
)
@json_option
@client_options
def free(client: NodeClient, name: str, fence: int | None, as_json: bool) -> None:
    """Force-release the lock NAME, or one permit of the semaphore NAME."""
    if client.free_lock(name, fence):
        text = f"{name} is free" if fence is None else f"released {name} with the fence {fence}"
        print_result(as_json, text, released=name, fence=fence)
    elif fence is None:
        exit_with_error(1, f"the lock {name!r} is not held; to release a permit of a semaphore, pass --fence")
    else:
        exit_with_error(1, f"no lock or permit named {name!r} is held with the fence {fence}")
