"""``huton watch``: print a bucket's changes as they happen."""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final

import attrs
import click

from huton.base.cli_output import EXIT_INTERRUPTED
from huton.cli.dash_arguments import DashArgumentsCommand
from huton.cli.http_client import HttpClient, NodeClient, Unreachable, decode_bytes_field
from huton.cli.keys import escape_bytes
from huton.cli.options import AddressType
from huton.cli.requests import client_options
from huton.config import Address
from huton.errors import NoLeader, Overloaded

__all__ = ["watch"]

RECONNECT_DELAY_S: Final = 0.5
"""Seconds between attempts to reconnect."""


@click.command(
    cls=DashArgumentsCommand,
    epilog="""\b
Examples:
  huton watch 0                               every change in the default bucket
  huton watch users --prefix a
  huton watch users --since 1815              changes after that revision
  huton watch users --also 10.0.0.2:7422      fail over to that agent

\b
Prints one tab-separated line per change: kind, key and value, escaped as in
'huton scan'. The kinds are set, ttl (new TTL), deleted, expired and cleared (all
keys deleted). The output starts with the current contents. A 'reset' line means
that some changes are no longer available; the current contents follow again.

\b
Runs until Ctrl-C. If no agent is available, the command says so on standard
error, keeps retrying, and resumes where it left off.""",
)
@click.argument("bucket")
@click.option("--prefix", default="", help="Watch only keys with this prefix.")
@click.option("--since", type=click.IntRange(min=0), default=0, metavar="REVISION", help="Begin after this revision.")
@click.option(
    "--also",
    type=AddressType(),
    multiple=True,
    help="Another agent, used if the current one is down or cut off from the majority. Can be given several times.",
)
@client_options
def watch(client: NodeClient, bucket: str, prefix: str, since: int, also: tuple[Address, ...]) -> None:
    """Print the changes in BUCKET as they happen."""
    clients = [client]
    if isinstance(client, HttpClient):
        clients += [attrs.evolve(client, address=address) for address in also]
    elif also:
        raise click.UsageError("--also and --data-dir are mutually exclusive")
    first = True
    try:
        for batch in _watch_with_failover(clients, bucket, os.fsencode(prefix), since):
            lines = ["reset"] if batch["reset"] and (since or not first) else []
            for change in batch["changes"]:
                fields = [
                    escape_bytes(decode_bytes_field(change, name))
                    for name in ("key", "value")
                    if _has_field(change, name)
                ]
                lines.append("\t".join([change["kind"], *fields]))
            if lines:
                click.echo("\n".join(lines))
            first = False
            if _is_stdout_closed():
                return
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)


def _watch_with_failover(
    clients: Sequence[NodeClient], bucket: str, prefix: bytes, since: int
) -> Iterator[Mapping[str, Any]]:
    """Yield batches of changes from a watch. If the connection breaks, reconnect or switch to another agent.

    While nothing changes, the batches are empty.

    Raises:
        Unreachable, NoLeader, Overloaded: no agent could serve the watch on the first attempt.
    """
    started = disconnected = False
    cluster_id: str | None = None
    for attempt in count():
        client = clients[attempt % len(clients)]
        try:
            for batch in client.watch(bucket, prefix, since=since, cluster_id=cluster_id):
                if disconnected:
                    click.echo(f"resumed at {client.target}", err=True)
                started, disconnected, since, cluster_id = True, False, batch["revision"], batch["cluster_id"]
                yield batch
        except (Unreachable, NoLeader, Overloaded) as error:
            if started and not disconnected:
                click.echo(f"waiting: {error}", err=True)
                disconnected = True
            if client is not clients[-1]:
                continue
            if not started:
                raise
            time.sleep(RECONNECT_DELAY_S)
            yield {"revision": since, "reset": False, "complete": True, "changes": []}


def _has_field(change: Mapping[str, Any], name: str) -> bool:
    return name in change or f"{name}_base64" in change


def _is_stdout_closed() -> bool:
    """Return whether the reader of standard output has closed its pipe.

    The command needs this check because it prints nothing while no keys change, and so gets no broken-pipe error.
    """
    if sys.stdout is None:
        return True
    poll = select.poll()
    poll.register(sys.stdout.fileno(), 0)
    return any(event & select.POLLERR for _, event in poll.poll(0))
