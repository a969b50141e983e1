"""``huton get``, ``stat``, ``set``, ``delete`` and ``scan``."""

from __future__ import annotations

import json
import os
import sys
from typing import NoReturn

import click

from huton._util.cli_output import exit_with_error
from huton._util.stored_patches import appended_patch, has_patch, inserted_patch
from huton._util.text import escape_controls
from huton.cli.client.http_client import CollectionPair, KeyValuePair, NodeClient
from huton.cli.dash_arguments import TEXT_FLAG, DashArgumentsCommand
from huton.cli.key_text import KeyText, escape_bytes, escaped_keys_option, tuple_keys_option
from huton.cli.options import EXIT_FAILED, EXIT_USAGE, DurationType
from huton.cli.output import json_option, print_json, print_result, print_warning
from huton.cli.requests import bucket_option, client_options
from huton.cli.streams import read_stdin, write_stdout
from huton.cli.tables.element_rows import ELEMENT_TYPES, read_element_rows
from huton.cli.tables.table_writer import to_record
from huton.errors import WrongType


@click.command(
    cls=DashArgumentsCommand,
    epilog="""\b
Examples:
  huton get greeting
  huton get logo.png --bucket pictures > logo.png
  huton get greeting --json                   with its revisions and TTL
  huton get scores --elements                 a collection, such as a hash
  huton get greeting || echo "no such key"

\b
The value is written byte for byte. On a terminal, a newline is added and control
characters are escaped as \\xNN.
If the key does not exist, the command prints an error and exits with code 1.""",
)
@click.argument("key")
@click.option("--elements", is_flag=True, help="Print the elements of a collection, one per line.")
@tuple_keys_option
@escaped_keys_option
@bucket_option
@json_option
@client_options
def get(client: NodeClient, *, key: str, elements: bool, key_text: KeyText, bucket: str, as_json: bool) -> None:
    """Print the value of KEY."""
    name = key_text.parse(key)
    if elements:
        _print_elements(client, bucket, key, key_text, as_json)
        return
    if as_json:
        print_json(key_text.to_json(name, _get_pair(client, bucket, key, name).to_json()))
        return
    try:
        value = client.get(bucket, name)
    except WrongType:
        pair = _get_pair(client, bucket, key, name)
        if isinstance(pair, CollectionPair):
            advice = ": pass --elements to print it" if pair.type in ELEMENT_TYPES else ""
            exit_with_error(EXIT_USAGE, f"the key {key!r} holds a {escape_controls(pair.type)}, not a string{advice}")
        value = pair.value
    if value is None:
        _exit_missing(bucket, key)
    if sys.stdout is not None and sys.stdout.isatty():
        # Escape control characters so that the value's author cannot control this terminal.
        click.echo(escape_controls(value.decode("utf-8", "surrogateescape").replace("\r\n", "\n"), keep="\t\n"))
    else:
        write_stdout(value)


def _print_elements(client: NodeClient, bucket: str, key: str, key_text: KeyText, as_json: bool) -> None:
    row = None
    try:
        for row in read_element_rows(client, bucket, key_text.parse(key), print_warning):
            if as_json:
                print_json(key_text.to_json(row.key, to_record(row, "utf-8")))
                continue
            cells = [] if row.type == "list" else [escape_bytes(row.member)]
            cells += [escape_bytes(row.value)] if row.has_value else [] if row.score is None else [str(row.score)]
            click.echo("\t".join(cells))
    except WrongType as error:
        exit_with_error(EXIT_USAGE, str(error))
    if row is None:
        _exit_missing(bucket, key)


@click.command(
    cls=DashArgumentsCommand,
    short_help="Show the size, revisions and TTL of a key.",
    epilog="""\b
Examples:
  huton stat greeting
  huton stat --bucket sessions ada --json

\b
'created' and 'modified' are the revisions of the write that created the key and of
the last write to it. 'version' counts the writes since the key was created.
'patch' appears if a typed value holds more than its JSON or MessagePack shows, such
as a time zone or an excluded field.
If the key does not exist, the command prints an error and exits with code 1.""",
)
@click.argument("key")
@click.option("--patch", "shows_patch", is_flag=True, help="Print only the value's patch as JSON, or null.")
@tuple_keys_option
@escaped_keys_option
@bucket_option
@json_option
@client_options
def stat(client: NodeClient, *, key: str, shows_patch: bool, key_text: KeyText, bucket: str, as_json: bool) -> None:
    """Show the size of the value of KEY, its revisions, and the time until it expires."""
    pair = _get_pair(client, bucket, key, key_text.parse(key))
    size, revisions = pair.size if isinstance(pair, CollectionPair) else len(pair.value), pair.revisions
    value = b"" if isinstance(pair, CollectionPair) else pair.value
    if shows_patch:
        try:
            click.echo(json.dumps(json.loads(appended_patch(value) or inserted_patch(value) or "null")))
        except (ValueError, RecursionError) as error:
            exit_with_error(EXIT_FAILED, f"cannot read the patch of {key!r}: {error}")
        return
    if as_json:
        patch = {"has_patch": True} if has_patch(value) else {}
        print_json({**key_text.to_json(pair.key), "size": size, **revisions, "ttl": pair.ttl, **patch})
        return
    if isinstance(pair, CollectionPair):
        click.echo(f"type      {escape_controls(pair.type)}\nelements  {pair.length:,}")
    click.echo(f"size      {size:,} {'byte' if size == 1 else 'bytes'}")
    for label, field in (("created", "create_revision"), ("modified", "mod_revision"), ("version", "version")):
        click.echo(f"{label:<9} {revisions.get(field, '-')}")
    click.echo(f"ttl       {'none' if pair.ttl is None else f'{pair.ttl:,.1f} s'}")
    if has_patch(value):
        click.echo("patch     yes (show it with --patch)")


def _get_pair(client: NodeClient, bucket: str, key: str, name: bytes) -> KeyValuePair:
    """Return the key *name*, which the user has given as *key*."""
    try:
        pair = client.get_pair(bucket, name)
    except WrongType:
        pair = next((found for found in client.scan(bucket, name, limit=1) if found.key == name), None)
    return pair or _exit_missing(bucket, key)


def _exit_missing(bucket: str, key: str) -> NoReturn:
    advice = r"; if \xNN stands for a byte, pass --escaped-keys" if r"\x" in key else ""
    exit_with_error(EXIT_FAILED, f"no key {key!r} in bucket {bucket!r}{advice}")


@click.command(
    name="set",
    cls=DashArgumentsCommand,
    epilog="""\b
Examples:
  huton set greeting hello
  huton set --ttl 5m greeting hello           expires after five minutes
  huton set --bucket pictures logo.png - < logo.png
  huton set --text greeting "$value"          safe for any value, even - or --help

\b
Prints the revision of the write. The revision increases with every write to the cluster.""",
)
@click.argument("key")
@click.argument("value")
@tuple_keys_option
@escaped_keys_option
@bucket_option
@click.option(
    "--ttl",
    type=DurationType(maximum=1e9),
    metavar="TIME",
    help="Expire the key after this time: seconds, or 5m, 1h30m, 7d. By default it never expires.",
)
@click.option(TEXT_FLAG, is_flag=True, help="Take the KEY and VALUE that follow literally.")
@json_option
@client_options
def set_(
    client: NodeClient,
    *,
    key: str,
    value: str,
    key_text: KeyText,
    bucket: str,
    ttl: float | None,
    text: bool,
    as_json: bool,
) -> None:
    """Set KEY to VALUE, or to all of standard input if VALUE is '-'."""
    name = key_text.parse(key)
    if value == "-" and not text:
        data = read_stdin()
        # Report the read: in a shell loop over a file, an accidental '-' consumes the rest of that file.
        click.echo(f"read {len(data):,} bytes from standard input", err=True)
    else:
        data = os.fsencode(value)
    revision = client.set(bucket, name, data, ttl=ttl)
    print_result(as_json, f"revision {revision}", revision=revision)


@click.command(
    cls=DashArgumentsCommand,
    epilog="""\b
Examples:
  huton delete greeting
  huton delete greeting 2>/dev/null || true   ignore a missing key

\b
If the key does not exist, the command prints an error and exits with code 1.""",
)
@click.argument("key")
@tuple_keys_option
@escaped_keys_option
@bucket_option
@json_option
@client_options
def delete(client: NodeClient, key: str, key_text: KeyText, bucket: str, as_json: bool) -> None:
    """Delete KEY."""
    if not client.delete(bucket, key_text.parse(key)):
        _exit_missing(bucket, key)
    if as_json:
        print_json({"deleted": True})


@click.command(
    cls=DashArgumentsCommand,
    epilog="""\b
Examples:
  huton scan                                  every key in the bucket
  huton scan user/ --limit 10
  huton scan user/ --keys | wc -l
  huton scan --tuple-keys '["acme"]'          the tuples that begin with "acme"

\b
Prints one line per key, in byte order: key, tab, value. Tabs, newlines,
backslashes and bytes that are not printable UTF-8 are escaped as \\xNN.
Use 'huton get' for the exact bytes. A collection appears as <hash, 3 elements>.

\b
With --escaped-keys, a command accepts a key or prefix as it is printed here.
Otherwise, a backslash is literal. With --tuple-keys, a part of the type bytes is
{"bytes": "HEX"}, and a UUID is {"uuid": "UUID"}.""",
)
@click.argument("prefix", default="")
@click.option("--limit", type=click.IntRange(min=1), metavar="N", help="Stop after N keys.")
@click.option("--keys", is_flag=True, help="Print only the keys.")
@tuple_keys_option
@escaped_keys_option
@bucket_option
@json_option
@client_options
def scan(
    client: NodeClient, *, prefix: str, limit: int | None, keys: bool, key_text: KeyText, bucket: str, as_json: bool
) -> None:
    """Print the keys that begin with PREFIX, and their values."""
    for pair in key_text.scan(client, bucket, prefix, limit):
        if as_json:
            print_json(key_text.to_json(pair.key, None if keys else pair.to_json()))
        elif isinstance(pair, CollectionPair) and not keys:
            click.echo(f"{key_text.format(pair.key)}\t{describe_collection(pair.type, pair.length)}")
        else:
            click.echo(
                key_text.format(pair.key) if keys else f"{key_text.format(pair.key)}\t{escape_bytes(pair.value)}"
            )


def describe_collection(type: str, length: int) -> str:
    """Return the text that stands in for the value of a collection, such as ``<hash, 3 elements>``."""
    return f"<{escape_controls(type)}, {length:,} {'element' if length == 1 else 'elements'}>"
