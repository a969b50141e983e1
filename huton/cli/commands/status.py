"""``huton status``: show the status of a node and its cluster."""

from __future__ import annotations

import time
from typing import Any, Final

import attrs
import click

from huton._util.cli_output import exit_with_error
from huton._util.text import escape_controls
from huton._util.version import DATA_VERSION, oldest_release
from huton.cli.client.http_client import NodeClient, decode_bytes_field
from huton.cli.key_text import escape_bytes
from huton.cli.options import EXIT_UNAVAILABLE, DurationType
from huton.cli.output import json_option, print_json
from huton.cli.requests import BUCKET_DEFAULT, client_options, word_for_node
from huton.errors import HutonError, InvalidRequest, NoLeader, PermissionDenied

POLL_INTERVAL_S: Final = 0.1
"""Seconds between the polls of ``huton status --wait``."""

POLL_TIMEOUT_MIN_S: Final = 0.1
"""The minimum timeout of each request that ``huton status --wait`` sends, in seconds."""

DIAGNOSIS_TIMEOUT_S: Final = 1.0
"""Timeout, in seconds, of the status request that finds out why an agent is not ready."""

STATUS_LINES: Final = (
    ("name", "name"),
    ("role", "role"),
    ("term", "term"),
    ("leader", "leader"),
    ("cluster", "cluster_id"),
    ("committed", "commit_index"),
    ("applied", "applied_index"),
)
"""The labels that ``huton status`` prints, each with its field in ``/v1/status``."""


@click.command(
    short_help="Show the status of a node and its cluster.",
    epilog="""\b
Examples:
  huton status
  huton status --address 10.0.0.2:7422,10.0.0.3:7422
  huton status --data-dir data/one            a node embedded in your own program
  huton status --wait && redis-cli -p 7421 set greeting hello
  huton status --json                         the document of GET /v1/status

\b
Exit code 3: the agent is unreachable, the data directory is closed, or --wait timed out.""",
)
@click.option("--wait", is_flag=True, help="Wait until the node is ready, as GET /ready reports it.")
@click.option(
    "--timeout",
    type=DurationType(maximum=1e6),
    default="60s",
    show_default=True,
    metavar="TIME",
    help="Timeout for --wait.",
)
@json_option
@client_options
def status(client: NodeClient, wait: bool, timeout: float, as_json: bool) -> None:
    """Show the status of a node and its cluster, including which members it can reach."""
    if wait:
        wait_until_ready(client.running_only(), timeout)
    node_status = client.status()
    if as_json:
        print_json(node_status)
    else:
        _print_status(node_status, is_closed=client.found_closed)
    if client.found_closed:  # Health checks rely on this exit code.
        exit_with_error(EXIT_UNAVAILABLE, "no running node has this data directory open")


def _print_status(node_status: dict[str, Any], *, is_closed: bool) -> None:
    unreachable = "not contacted" if is_closed else "does not answer"
    for label, field in STATUS_LINES:
        click.echo(escape_controls(f"{label:<10} {'-' if node_status[field] is None else node_status[field]}"))
    if node_status["state"] == "joining":
        click.echo(escape_controls(f"state      joining: {_join_obstacle(node_status)}"))
    elif not is_closed and (reason := _copy_obstacle(node_status)):
        click.echo(escape_controls(f"state      waiting for {reason}"))
    elif node_status["leader"] is None and not is_closed and _lacks_quorum(node_status["members"]):
        click.echo("state      no quorum: restart the voters that do not answer, or repair the network")
        click.echo("           if their disks are lost, stop the remaining members and run huton recover")
    if node_status["oldest_release"] not in (None, oldest_release(DATA_VERSION)):
        _print_rollback(node_status)
    if full := node_status.get("full_members"):
        click.echo(escape_controls(f"warning    the disk or quota is full on {', '.join(full)}"))
    if addresses := node_status.get("other_cluster_addresses"):
        click.echo(escape_controls(f"warning    a second cluster shares these peers, at {', '.join(addresses)}"))
    if node_status.get("quarantined"):
        click.echo("state      quarantined: its data differs from the majority's, and is being replaced")
    elif node_status.get("differing_members"):
        click.echo(escape_controls(f"state      differs from that of {', '.join(node_status['differing_members'])}"))
    if node_status["wrong_passwords"] or node_status["wrong_tokens"]:
        click.echo(
            f"denied     wrong passwords: {node_status['wrong_passwords']}, wrong tokens: {node_status['wrong_tokens']}"
        )
    width = max((len(member["name"]) for member in node_status["members"]), default=0)
    for number, member in enumerate(node_status["members"]):
        remark = "  leader" if member["leader"] else "" if member["reachable"] else f"  {unreachable}"
        if "autopilot" in node_status and member["part"] != "voter":
            remark = f"  {member['part']}{remark}"
        label = "members" if number == 0 else ""
        click.echo(escape_controls(f"{label:<10} {member['name']:<{width}}  {member['address']}{remark}"))
    if "autopilot" in node_status:
        click.echo(f"tolerance  {_describe_tolerance(node_status)}")
        _print_autopilot(node_status["autopilot"])
    _print_indexes(node_status.get("indexes", []))


def _print_indexes(indexes: list[dict[str, Any]]) -> None:
    for number, index in enumerate(indexes):
        state = index["state"]
        if state == "building":  # Keys may have been deleted since the build read them.
            state += f", {min(index['scanned'], index['keys']):,} of {index['keys']:,} keys"
        elif state == "failed":
            state += f" ({index['error']}); create_index retries it"
        name = f"{escape_bytes(decode_bytes_field(index, 'bucket'))} ({', '.join(index['fields'])})"
        click.echo(escape_controls(f"{'' if number else 'indexes':<10} {name}{', unique' * index['unique']}: {state}"))


def _print_rollback(node_status: dict[str, Any]) -> None:
    text = f"rollback   you can downgrade to huton {node_status['oldest_release']}"
    version = f"data version {node_status['data_version']}"
    if (until := node_status["held_until"]) is None:
        click.echo(escape_controls(f"{text} while the cluster has {version}"))
    else:
        deadline = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(until))
        click.echo(escape_controls(f"{text} until {deadline}, or until you use a newer feature"))
        click.echo(escape_controls(f"           after an upgrade or a restore, {version} rises by itself"))


def _join_obstacle(node_status: dict[str, Any]) -> str:
    reason = node_status.get("waiting_for")
    return f"waiting for {word_for_node(reason)}" if reason else "see its log for the nodes that it is waiting for"


def _copy_obstacle(node_status: dict[str, Any]) -> str | None:
    """Return what the node is waiting for, if a copied data directory keeps it from electing a leader."""
    reason: str = node_status.get("waiting_for") or ""
    return word_for_node(reason) if "is a copy" in reason else None


def _lacks_quorum(members: list[dict[str, Any]]) -> bool:
    reachable = [member["reachable"] for member in members if member["part"] == "voter"]
    return bool(reachable) and sum(reachable) <= len(reachable) // 2


def _describe_tolerance(node_status: dict[str, Any]) -> str:
    failures = node_status["failures_tolerated"]
    if failures >= 0:
        return f"{failures} voter failure{'s' * (failures != 1)}"
    if node_status["leader"] and node_status.get("full_members"):
        return "none: writes have stopped, because too many voters are full or down"
    return "no quorum"


def _print_autopilot(autopilot: dict[str, Any]) -> None:
    voters = f"{autopilot['expect']} voter{'s' * (autopilot['expect'] != 1)}"
    phase = "has finished starting" if autopilot["ready"] else "is still starting"
    click.echo(f"autopilot  this node expects {voters}, and {phase}")
    if autopilot.get("waiting_for"):
        click.echo(escape_controls(f"{'':<10} waiting for {autopilot['waiting_for']}"))
    for decision in autopilot["decisions"]:
        click.echo(escape_controls(f"{'':<10} {decision['age']:,.0f} s ago: {decision['text']}"))


def wait_until_ready(client: NodeClient, timeout: float) -> None:
    """Wait until the agent serves a linearizable read. Exit the process after *timeout* seconds."""
    deadline = time.monotonic() + timeout
    while True:
        remaining = deadline - time.monotonic()
        try:
            _check_ready(attrs.evolve(client, timeout=min(client.timeout, max(remaining, POLL_TIMEOUT_MIN_S))))
        except InvalidRequest:
            raise  # Retrying would give the same error.
        except HutonError as error:
            if time.monotonic() + POLL_INTERVAL_S > deadline:
                exit_with_error(
                    EXIT_UNAVAILABLE,
                    escape_controls(f"not ready after {timeout:g} s: {_not_ready_reason(client) or error}"),
                )
        else:
            return
        time.sleep(POLL_INTERVAL_S)


def _check_ready(client: NodeClient) -> None:
    try:
        client.get(BUCKET_DEFAULT, b"ready?")
        if not client.status().get("autopilot", {}).get("ready", True):
            raise NoLeader(f"{client.target} is waiting for autopilot")
    except PermissionDenied:  # The credential is for monitoring, or for other buckets.
        if not client.is_ready():
            raise NoLeader(f"{client.target} cannot complete a read") from None


def _not_ready_reason(client: NodeClient) -> str | None:
    """Return why the agent is not ready, or None if its status is unavailable or shows no problem."""
    try:
        node_status = attrs.evolve(client, timeout=DIAGNOSIS_TIMEOUT_S).status()
    except HutonError:
        return None
    if node_status.get("quarantined"):
        return f"{node_status['name']} is replacing its data, which differs from the majority's"
    if node_status["cluster_id"] is None:
        return f"{node_status['name']} is not in a cluster yet; {_join_obstacle(node_status)}"
    obstacle = node_status.get("autopilot", {}).get("waiting_for") if node_status["leader"] else None
    if obstacle := obstacle or _copy_obstacle(node_status):
        return f"{node_status['name']} is waiting for {obstacle}"
    unreachable = [member["name"] for member in node_status["members"] if not member["reachable"]]
    if unreachable:
        return f"{node_status['name']} cannot reach {', '.join(unreachable)}"
    return (
        None
        if node_status["leader"]
        else f"{node_status['name']} has no leader: a majority of the members must be running"
    )
