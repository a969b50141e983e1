"""``huton buckets``: list the buckets with their sizes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from huton._util.system.terminal import decode_argument
from huton.cli.client.http_client import CollectionPair, NodeClient, decode_bytes_field
from huton.cli.key_text import escape_bytes
from huton.cli.output import format_table, json_option, print_json
from huton.cli.progress import Progress
from huton.cli.requests import client_options


@click.command(
    short_help="List the buckets with their sizes.",
    epilog="""\b
Examples:
  huton buckets
  huton buckets --measure --json

\b
The size in bytes counts keys and values, plus 128 for each key. The cluster tracks it
only for buckets with a size limit; for the others, pass --measure.""",
)
@click.option("--measure", is_flag=True, help="Read all keys of each bucket whose size in bytes is not tracked.")
@json_option
@client_options
def buckets(client: NodeClient, measure: bool, as_json: bool) -> None:
    """List the buckets with their number of keys, size in bytes and size limit."""
    found = list(client.buckets())
    if measure:
        _measure(client, [bucket for bucket in found if bucket["size"] is None])
    if as_json:
        for bucket in found:
            print_json(bucket)
        return
    rows = [("bucket", "keys", "bytes", "limit")]
    for bucket in found:
        numbers = ["-" if bucket[field] is None else f"{bucket[field]:,}" for field in ("keys", "size", "size_limit")]
        rows.append((escape_bytes(decode_bytes_field(bucket, "name")), numbers[0], numbers[1], numbers[2]))
    click.echo("\n".join(format_table(rows, right=(1, 2, 3))))


def _measure(client: NodeClient, unmeasured: Sequence[dict[str, Any]]) -> None:
    """Scan each bucket, and store the result as its ``size``."""
    from huton.core.kv.size_limit import KEY_OVERHEAD_BYTES  # slow to import

    with Progress("measure", "keys") as progress:
        progress.total_items = sum(bucket["keys"] for bucket in unmeasured)
        for bucket in unmeasured:
            bucket["size"] = 0
            for pair in client.scan(decode_argument(decode_bytes_field(bucket, "name"))):
                size = pair.size if isinstance(pair, CollectionPair) else len(pair.value)
                bucket["size"] += len(pair.key) + size + KEY_OVERHEAD_BYTES
                progress.advance(1)
