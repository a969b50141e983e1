"""``huton watch``: print a bucket's changes as they happen."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final

import attrs
import click
from click.core import ParameterSource

from huton._util.cli_output import EXIT_INTERRUPTED
from huton._util.system.terminal import is_reader_gone
from huton.cli.client.failover import FailoverClient
from huton.cli.client.http_client import HttpClient, NodeClient, Unreachable, decode_bytes_field
from huton.cli.commands.keys import describe_collection
from huton.cli.dash_arguments import DashArgumentsCommand
from huton.cli.key_text import KeyText, escape_bytes, escaped_keys_option, tuple_keys_option
from huton.cli.options import AddressType
from huton.cli.output import json_option, print_json
from huton.cli.requests import bucket_option, client_options
from huton.config import Address
from huton.errors import NoLeader, Overloaded

RECONNECT_DELAY_S: Final = 0.5
"""Seconds between attempts to reconnect."""


@click.command(
    cls=DashArgumentsCommand,
    epilog="""\b
Examples:
  huton watch                                 every change in the default bucket
  huton watch --bucket users --prefix a
  huton watch users --since 1815              changes in users after that revision
  huton watch --address 10.0.0.1:7422,10.0.0.2:7422 --json

\b
Prints one tab-separated line per change: kind, key and value, escaped as in
'huton scan'. The kinds are set, changed (a collection), ttl (new TTL), deleted, expired
and cleared (all keys deleted). The output starts with the current contents. A 'reset'
line means that some changes are no longer available; the current contents follow again.

\b
Runs until Ctrl-C. If no agent is available, the command says so on standard
error, keeps retrying, and resumes where it left off.""",
)
@click.argument("name", metavar="[BUCKET]", required=False)
@click.option("--prefix", default="", help="Watch only keys with this prefix.")
@click.option("--since", type=click.IntRange(min=0), default=0, metavar="REVISION", help="Begin after this revision.")
@click.option(
    "--also",
    type=AddressType(),
    multiple=True,
    help="Another agent to fail over to, as if it were listed in --address. Can be given several times.",
)
@tuple_keys_option
@escaped_keys_option
@bucket_option
@json_option
@client_options
def watch(
    client: NodeClient,
    *,
    name: str | None,
    bucket: str,
    prefix: str,
    key_text: KeyText,
    since: int,
    also: tuple[Address, ...],
    as_json: bool,
) -> None:
    """Print the changes in a bucket as they happen. BUCKET is another way to give --bucket."""
    if name is not None:
        if name != bucket and click.get_current_context().get_parameter_source("bucket") is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"expected one bucket, got {name!r} and --bucket {bucket!r}")
        bucket = name
    clients: list[NodeClient] = [*client.agents_ready_first()] if isinstance(client, FailoverClient) else [client]
    if isinstance(agent := clients[0], HttpClient):
        clients += [attrs.evolve(agent, address=address) for address in also]
    elif also:
        raise click.UsageError("--also and --data-dir are mutually exclusive")
    first, start = True, key_text.parse(prefix)
    try:
        for batch in _watch_with_failover(clients, bucket, start, since):
            changes = [{"kind": "reset"}] if batch["reset"] and (since or not first) else []
            changes += [change for change in batch["changes"] if key_text.has_prefix(_key_of(change), start)]
            if as_json:
                for change in changes:
                    fields = key_text.to_json(key, change) if key_text.is_tuple and (key := _key_of(change)) else change
                    print_json({"revision": batch["revision"], **fields})
            elif changes:
                click.echo("\n".join([_format_change(change, key_text) for change in changes]))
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


def _key_of(change: Mapping[str, Any]) -> bytes:
    return decode_bytes_field(change, "key") if _has_field(change, "key") else b""


def _format_change(change: Mapping[str, Any], key_text: KeyText) -> str:
    fields = [key_text.format(_key_of(change))] if _has_field(change, "key") else []
    if _has_field(change, "value"):
        fields.append(escape_bytes(decode_bytes_field(change, "value")))
    if "type" in change:
        fields.append(describe_collection(change["type"], change["length"]))
    return "\t".join([change["kind"], *fields])


def _has_field(change: Mapping[str, Any], name: str) -> bool:
    return name in change or f"{name}_base64" in change


def _is_stdout_closed() -> bool:
    """Return whether the reader of standard output has closed its pipe.

    The command needs this check because it prints nothing while no keys change, and so gets no broken-pipe error.
    """
    return sys.stdout is None or is_reader_gone(sys.stdout.fileno())
