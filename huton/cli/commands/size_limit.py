"""``huton size-limit``: show a bucket's usage, or set or remove its size limit."""

from __future__ import annotations

from typing import Any

import click

from huton.cli.client.http_client import NodeClient
from huton.cli.options import parse_size
from huton.cli.output import json_option, print_result
from huton.cli.requests import bucket_option, client_options


@click.command(
    name="size-limit",
    short_help="Show, set or remove the size limit of a bucket.",
    epilog="""\b
Examples:
  huton size-limit --bucket cache 256MiB      make the bucket a cache
  huton size-limit --bucket cache             show its keys, size and limit
  huton size-limit --bucket cache none        never evict again

\b
A bucket above its limit evicts expired keys first, then the least recently written keys.
Do not limit a bucket that holds Redis locks or task queues: they would be evicted too.""",
)
@click.argument("size", required=False)
@bucket_option
@json_option
@client_options
def size_limit(client: NodeClient, size: str | None, bucket: str, as_json: bool) -> None:
    """Limit a bucket to SIZE, such as 500MB or 2GiB, and print its usage. The SIZE 'none' removes the limit."""
    if size is not None:
        client.set_size_limit(bucket, _parse_limit(size))
    usage = client.usage(bucket)
    print_result(as_json, _format_usage(usage), **usage)


def _parse_limit(text: str) -> int | None:
    """Return the size *text* in bytes, or None if it is "none"."""
    if text.lower() == "none":
        return None
    size = parse_size(text)
    if not size:
        raise click.BadParameter(
            f"expected a positive number of bytes, a size such as 500MB or 2GiB, or 'none', got {text!r}",
            param_hint="SIZE",
        )
    return size


def _format_usage(usage: dict[str, Any]) -> str:
    keys = f"{usage['keys']:,} {'key' if usage['keys'] == 1 else 'keys'}"
    if usage["size_limit"] is None:
        return f"{keys}, no size limit"
    if usage["size"] is None:
        return f"{keys}, size limit {usage['size_limit']:,} bytes; the size is being measured"
    return f"{keys}, {usage['size']:,} of {usage['size_limit']:,} bytes"
