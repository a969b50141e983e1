"""``huton import`` and ``huton export``: stream tables of any size, or a Redis database, in bounded memory."""

from __future__ import annotations

import codecs
import os
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, get_args

import attrs
import click
from click.core import ParameterSource

from huton._util.cli_output import exit_with_error
from huton._util.object_url import is_url
from huton._util.text import bytes_to_json_field, escape_controls, quote_bytes
from huton.cli.client.http_client import CollectionPair, KeyValuePair, NodeClient
from huton.cli.dash_arguments import DashArgumentsCommand
from huton.cli.key_text import KeyText, escaped_keys_option, tuple_keys_option
from huton.cli.options import EXIT_FAILED, EXIT_USAGE, PathType
from huton.cli.output import format_table, json_option, print_result, print_warning
from huton.cli.progress import Progress
from huton.cli.requests import bucket_option, client_options
from huton.cli.streams import open_text, write_stdout
from huton.cli.tables.element_rows import ElementRow, expand_collections, request_line
from huton.cli.tables.table_records import BadRow, Columns, Dialect, ImportReport, InputFormat, Quoting
from huton.cli.tables.table_writer import COLLECTIONS_HEADER, HEADER, OutputFormat, csv_lines, json_lines
from huton.errors import HutonError, InvalidRequest, WrongType

CHUNK_BYTES: Final = 1 << 16
"""``huton export`` flushes its output buffer to standard output when the buffer reaches this size."""

BATCH_ROWS: Final = 1_000
"""Maximum number of rows that ``huton import`` writes in one request."""
BATCH_BYTES: Final = 1 << 20
"""Maximum total size of the rows that ``huton import`` writes in one request, unless a single row is larger."""

PREVIEW_ROWS: Final = 10
"""Number of rows that a dry run shows."""
PREVIEW_CHARACTERS: Final = 60
"""Maximum number of characters of each key and value that a dry run shows."""

PROBE_KEY: Final = b"ready?"
"""An arbitrary key that the command reads to check that its HTTP token is valid and the cluster is available."""

RETRY_TIMEOUT_S: Final = 30.0
"""Seconds that a running import or export waits for a leader. An election takes 1 to 2 seconds."""

COPY_TIMEOUT_S: Final = 60.0
"""Seconds that a copy from or to Redis waits for one response of the node."""

REDIS_URL: Final = re.compile(r"\s*((redis|valkey)[\w+]*|unix)://", re.IGNORECASE)
"""Tells a URL from a prefix of keys, such as ``https://``. A related scheme gets an error, and not an empty table."""

TABLE_OPTIONS: Final = (
    *("format", "delimiter", "quoting", "encoding", "raw", "no_header", "no_ttl", "whole_record", "json_values"),
    *("key_column", "value_column", "ttl_column", "keep_last", "key_text"),
)

REDIS_HELP: Final = """

\b
With a Redis URL, the command copies all types with their TTLs, replaces keys that
exist, and then compares both sides. It names each key that is skipped or differs,
and then exits with code 1. It is safe to repeat. The default bucket is the number
of the database. This needs redis-py: pip install 'huton[redis]'.

\b
The URL is redis://user:password@host:port/database, rediss://... for TLS, or
unix:///path?db=0. A skipped key keeps any value that it had in the target. TTLs are
copied as remaining times, and compare equal within 5 seconds plus the time that the
requests took. Pending entries of a stream keep their consumers, idle times and
delivery counts. A stream, or a collection above 1,000 elements or 1 MiB, is built as
KEY:huton-copy:HASH and then renamed. If the command is killed, that key expires after
an hour, unless the next copy removes it."""


class UrlCommand(DashArgumentsCommand):
    """A command whose usage errors do not quote a misplaced URL, which may contain a password."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            message = error.format_message()
            for arg in args:
                if rest := arg.partition("://")[2]:
                    message = message.replace(rest, "...")
            if message == error.format_message():
                raise
            raise click.UsageError(message, ctx) from None


class SourceType(PathType):
    """A path to a file, or a URL, which stays a string."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if is_url(os.fspath(value)) else super().convert(value, param, ctx)


class EncodingType(click.ParamType):  # type: ignore[type-arg]  # Generic only in click 8.4 and later.
    """The name of a Python text encoding."""

    name = "encoding"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            "".encode(value)
        except LookupError:
            self.fail(f"unknown encoding {value!r}: try utf-8, windows-1252 or utf-16", param, ctx)
        return str(value)


class DelimiterType(click.ParamType):  # type: ignore[type-arg]  # As above.
    """A delimiter: one character, or the word ``tab``."""

    name = "character"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        character = {"tab": "\t", "\\t": "\t"}.get(value, str(value))
        if len(character) != 1 or character in '"\r\n':
            self.fail(f"expected a single character such as ',' or ';', or 'tab', got {value!r}", param, ctx)
        return character


delimiter_option: Final = partial(click.option, "--delimiter", type=DelimiterType(), metavar="CHARACTER")
encoding_option: Final = partial(
    click.option, "--encoding", type=EncodingType(), default="utf-8", show_default=True, metavar="NAME"
)
password_option: Final = click.option(
    "--redis-password-file", "password_file", type=PathType(), help="File with the password for the Redis URL."
)


@click.command(
    cls=UrlCommand,
    short_help="Export keys as CSV, TSV or JSON lines, or to Redis.",
    epilog="""\b
Examples:
  huton export > table.csv
  huton export user/ --bucket app --format jsonl > users.jsonl
  huton export --delimiter ';' --encoding utf-8-sig > table.csv     for a spreadsheet
  huton export redis://cache.example/0 --prefix user/

\b
The columns are key, value and ttl (seconds until the key expires, if it does).
Binary data is written in base64 under key_base64 and value_base64. In CSV and TSV,
so is text that a spreadsheet would take for a formula, such as =1+1 or @name.
'huton import' restores the same keys and values, byte for byte. TTLs are rounded
up to whole seconds.

\b
Text counts as a formula if it begins with = + - @, a tab or a line break and is not a
plain number, or if that follows a comma, semicolon or tab other than the delimiter.
So does text in which a later line begins with = + - @.
Base64 that begins with + gets an apostrophe, which the import removes.

\b
A hash, list, set, sorted set or stream has one row for each element, with the
further columns type, member and score. In a list, the member is the index.

\b
Keys written during the export may be missing; all other keys are included. If a
collection is incomplete, the command warns, continues and exits with code 1. That
happens if it changes between two pages of 1,000 elements, or has consumer groups."""
    + REDIS_HELP,
)
@click.argument("prefix_or_url", default="", metavar="[PREFIX|URL]")
@click.option("--prefix", default="", help="Export only the keys that begin with this text.")
@click.option("--dry-run", is_flag=True, help="With a URL: list the keys that cannot be copied; write nothing.")
@password_option
@click.option(
    "--format", type=click.Choice(get_args(OutputFormat)), default="csv", show_default=True, help="Output format."
)
@click.option("--json", "as_json", is_flag=True, help="Same as --format jsonl. With a URL: print the result as JSON.")
@delimiter_option(help="The character between CSV cells.  [default: a comma]")
@encoding_option(help="Text encoding of the output.")
@click.option("--raw", is_flag=True, help="Write text such as =1+1 unescaped, although a spreadsheet evaluates it.")
@tuple_keys_option
@escaped_keys_option
@bucket_option
@client_options
def export(
    client: NodeClient,
    *,
    prefix_or_url: str,
    prefix: str,
    dry_run: bool,
    password_file: Path | None,
    format: OutputFormat,
    as_json: bool,
    delimiter: str | None,
    encoding: str,
    raw: bool,
    key_text: KeyText,
    bucket: str,
) -> None:
    """Write the keys that begin with PREFIX, with their values and TTLs, to standard output as a table.

    With a URL such as redis://host:6379/0, copy the keys to that Redis database instead.
    """
    if REDIS_URL.match(prefix_or_url):
        _copy(
            client,
            prefix_or_url,
            bucket,
            to_redis=True,
            prefix=prefix,
            password_file=password_file,
            dry_run=dry_run,
            as_json=as_json,
        )
        return
    _reject_options(("dry_run", "password_file"), "needs a Redis URL")
    if prefix and prefix_or_url:
        raise click.UsageError("PREFIX and --prefix are mutually exclusive")
    prefix = prefix or prefix_or_url
    if as_json:
        if format != "jsonl" and _is_given("format"):
            raise click.UsageError(f"--json and --format {format} are mutually exclusive")
        format = "jsonl"
    if format == "jsonl" and delimiter:
        raise click.UsageError("--delimiter does not apply to --format jsonl")
    _probe(client, bucket)
    incomplete = 0

    def warn(message: str) -> None:
        nonlocal incomplete
        incomplete += 1
        print_warning(message)

    to_terminal = sys.stdout is not None and sys.stdout.isatty()
    with Progress("export", "keys", enabled=not to_terminal) as progress:
        patient = attrs.evolve(client, retry_timeout=RETRY_TIMEOUT_S)
        pairs = key_text.scan(patient, bucket, prefix)
        if progress.enabled:
            pairs = _counted(pairs, progress)
            progress.total_items = 0 if prefix else patient.usage(bucket)["keys"]
        if format == "jsonl":
            lines = json_lines(
                _with_key_text(expand_collections(patient, bucket, pairs, warn), key_text), encoding=encoding
            )
        else:
            delimiter = delimiter or ("\t" if format == "tsv" else ",")
            if _has_collections(patient, bucket, key_text.parse(prefix)):
                pairs, header = expand_collections(patient, bucket, pairs, warn), COLLECTIONS_HEADER
            else:  # A collection can only be one that was written during the export.
                pairs, header = (pair for pair in pairs if not isinstance(pair, CollectionPair)), HEADER
            lines = csv_lines(
                _with_key_text(pairs, key_text), delimiter=delimiter, encoding=encoding, raw=raw, header=header
            )
        _write_lines((escape_controls(line, keep="\t\n") for line in lines) if to_terminal else lines, encoding)
    if incomplete:
        exit_with_error(
            EXIT_FAILED, f"the export of {incomplete:,} {'key' if incomplete == 1 else 'keys'} is incomplete"
        )


def _copy(client: NodeClient, url: str, bucket: str, **options: Any) -> None:
    from huton.cli.redis_copy.command import run_copy  # only a URL needs it

    _reject_options(TABLE_OPTIONS, "does not apply to a Redis URL")
    patient = attrs.evolve(client, timeout=COPY_TIMEOUT_S, retry_timeout=RETRY_TIMEOUT_S)
    run_copy(patient, url, bucket=bucket if _is_given("bucket") else None, **options)


def _is_given(name: str) -> bool:
    return click.get_current_context().get_parameter_source(name) != ParameterSource.DEFAULT


def _reject_options(names: tuple[str, ...], reason: str) -> None:
    for option in click.get_current_context().command.params:
        if option.name in names and _is_given(option.name):
            raise click.UsageError(f"{option.opts[0]} {reason}")


def _probe(client: NodeClient, bucket: str) -> None:
    with suppress(WrongType):
        client.get(bucket, PROBE_KEY)


def _has_collections(client: NodeClient, bucket: str, prefix: bytes) -> bool:
    """Return whether the export needs the columns for collections. In a cluster that uses any, this scans the keys."""
    return client.may_have_collections(bucket) and any(
        isinstance(pair, CollectionPair) for pair in client.scan(bucket, prefix)
    )


def _with_key_text(rows: Iterable[KeyValuePair], key_text: KeyText) -> Iterable[KeyValuePair]:
    return (attrs.evolve(row, key=key_text.format(row.key).encode()) for row in rows) if key_text.is_tuple else rows


def _counted(pairs: Iterable[KeyValuePair], progress: Progress) -> Iterator[KeyValuePair]:
    for pair in pairs:
        yield pair
        progress.advance(1)


def _write_lines(lines: Iterable[str], encoding: str) -> None:
    # An incremental encoder writes the byte-order mark, if the encoding has one, only once.
    encoder = codecs.getincrementalencoder(encoding)()
    chunk, size = [], 0
    for line in lines:
        chunk.append(line)
        size += len(line)
        if size >= CHUNK_BYTES:
            write_stdout(encoder.encode("".join(chunk)))
            chunk, size = [], 0
    write_stdout(encoder.encode("".join(chunk)) if chunk else b"")


@click.command(
    name="import",
    cls=UrlCommand,
    short_help="Import keys and values from CSV, TSV, JSON or Redis.",
    epilog="""\b
Examples:
  huton import table.csv
  huton import --bucket app --key-column sku --value-column price products.csv
  huton import --key-column id --whole-record users.json.gz
  huton import --no-header --delimiter tab - < pairs.txt
  huton export --bucket old | huton import --bucket new -
  huton import redis://cache.example/0 --dry-run

\b
The default columns are key, value and, optionally, ttl: seconds, or 5m, 1h30m, 7d.
Binary data goes in base64 under key_base64 and value_base64.

\b
CSV and TSV: the delimiter is detected among , ; | and tab. Title and comment rows
above the header are skipped, but a line there with the shape of a row is an error
unless it begins with #. The header must be within the first 100 lines. Files
with , or ; use CSV quoting. So do files with tabs or | if the header is quoted or
comes from 'huton export'. Otherwise the first cell that begins with a quote decides,
and if its row is valid both ways, the import asks for --quoting.

\b
JSON: one object per line, an array of objects, or one object that maps keys to
values. A string is stored as its text, any other value as JSON, and null needs
--json-values. A single object counts as one row if it has only the fields of a row,
or if the file's name ends in .jsonl or .ndjson. If it is ambiguous, the import asks
for --format.

\b
A row with a member and the type hash, list, set, zset or stream is one element
of a collection, as in 'huton export'. A key's rows together replace its value, and
need not be adjacent. Up to 1,000 rows are written at a time, so readers can see a
part of a collection.

\b
Existing keys are overwritten. A key that the file repeats is an error without
--keep-last, and so is a repeated member of a hash or zset. Above 32 MiB of keys,
this check uses a temporary file, in TMPDIR if that is set.

\b
An invalid or ambiguous row ends the import with exit code 2; the message names its
line and says how many rows were written. Use --dry-run to check a file first; it
does not check the node's size limits. The import waits up to 30 seconds for a leader."""
    + REDIS_HELP,
)
@click.argument("file", type=SourceType(), metavar="FILE|URL")
@click.option(
    "--dry-run",
    is_flag=True,
    help="Write nothing. Check FILE and show how its first rows are read, or list the keys that cannot be copied.",
)
@click.option("--prefix", default="", help="With a URL: import only the keys that begin with this text.")
@password_option
@click.option(
    "--format",
    type=click.Choice(get_args(InputFormat)),
    help="The file's format. A top-level object maps keys to values in json, and is one row in jsonl.  "
    "[default: detected]",
)
@delimiter_option(help="The character between cells, or 'tab'.  [default: detected]")
@click.option(
    "--quoting",
    type=click.Choice(get_args(Quoting)),
    help="Whether quotes enclose cells (csv) or are part of the text (none).  [default: csv with , and ; otherwise "
    "detected]",
)
@encoding_option(help="Text encoding of FILE, such as windows-1252 or utf-16.")
@click.option("--no-header", is_flag=True, help="The first row is data. Columns 1 and 2 are key and value.")
@click.option("--key-column", "--key-field", metavar="NAME", help="The column or JSON field with the keys.")
@click.option("--value-column", "--value-field", metavar="NAME", help="The column or JSON field with the values.")
@click.option("--ttl-column", "--ttl-field", metavar="NAME", help="The column or JSON field with the TTLs.")
@click.option("--no-ttl", is_flag=True, help="Ignore the TTL column: no imported key expires.")
@click.option("--whole-record", is_flag=True, help="Store each row as a JSON object; a TTL needs --ttl-column.")
@click.option("--json-values", is_flag=True, help='Store strings as JSON too, for buckets with codec="json".')
@click.option("--keep-last", is_flag=True, help="Of several rows with the same key, store the last.")
@tuple_keys_option
@bucket_option
@json_option
@client_options
def import_(
    client: NodeClient,
    *,
    file: Path | str,
    prefix: str,
    password_file: Path | None,
    dry_run: bool,
    format: InputFormat | None,
    delimiter: str | None,
    quoting: Quoting | None,
    encoding: str,
    no_header: bool,
    bucket: str,
    as_json: bool,
    **column_options: Any,
) -> None:
    """Set a key for each row of FILE: CSV, TSV or JSON, plain or gzip. '-' is standard input.

    With a URL such as redis://host:6379/0, copy the keys of that Redis database instead.
    """
    if isinstance(file, str):
        _copy(
            client,
            file,
            bucket,
            to_redis=False,
            prefix=prefix,
            password_file=password_file,
            dry_run=dry_run,
            as_json=as_json,
        )
        return
    from huton.cli.tables.table_reader import read_rows  # Only this command needs sqlite3, which some Pythons lack.

    _reject_options(("prefix", "password_file"), "needs a Redis URL")
    name = "standard input" if str(file) == "-" else escape_controls(str(file))
    if format in ("json", "jsonl") and (delimiter or no_header or quoting):
        raise click.UsageError("--delimiter, --quoting and --no-header apply only to csv and tsv")
    report = ImportReport(partial(_warn, name))
    columns = _select_columns(no_header=no_header, **column_options)
    dialect = Dialect(format, delimiter, quoting, not no_header, Path(file.name.lower().removesuffix(".gz")).suffix)
    if not dry_run:
        _probe(client, bucket)
    writer = (
        _DryRunWriter(report, as_json)
        if dry_run
        else _BatchWriter(attrs.evolve(client, retry_timeout=RETRY_TIMEOUT_S), bucket)
    )
    try:
        try:
            with Progress("import", "rows") as progress, open_text(file, encoding, progress) as table:
                for row in read_rows(table, columns, dialect, report):
                    writer.add(*row)
                    progress.advance(1)
        except BadRow, OSError:
            writer.flush()
            raise
        writer.flush()
    except BadRow as error:
        exit_with_error(EXIT_USAGE, f"{name}, line {error.line}: {error}; {writer.format_progress()}")
    except OSError as error:
        exit_with_error(EXIT_USAGE, f"cannot read {name}: {error.strerror or error}; {writer.format_progress()}")
    except HutonError, KeyboardInterrupt:
        click.echo(writer.format_progress(), err=True)
        raise
    print_result(as_json, writer.format_progress(), **writer.to_json())


def _warn(name: str, message: str) -> None:
    print_warning(f"{name}: {message}")


def _select_columns(
    *,
    no_header: bool,
    key_column: str | None,
    value_column: str | None,
    ttl_column: str | None,
    no_ttl: bool,
    whole_record: bool,
    json_values: bool,
    keep_last: bool,
    key_text: KeyText,
) -> Columns:
    """Return the columns to import as key, value and TTL, according to the command-line options."""
    if no_ttl and ttl_column:
        raise click.UsageError("--no-ttl and --ttl-column are mutually exclusive")
    if whole_record and value_column:
        raise click.UsageError("--whole-record and --value-column are mutually exclusive")
    key, value, ttl = ("1", "2", "3") if no_header else ("key", "value", "ttl")
    key, value = key_column or key, value_column or value
    if ttl_column and not whole_record and not value_column and ttl_column.casefold() == value:
        raise click.UsageError(f"column {value!r} would be both value and TTL: pass --value-column")
    # Use the default TTL column only if it is not also the key or value column. With --whole-record, every column is
    # data.
    default_ttl = None if no_ttl or whole_record or ttl in (key.casefold(), value.casefold()) else ttl
    if key.casefold() == value.casefold() and not whole_record and not (key_column and value_column):
        raise click.UsageError(f"column {key!r} would be both key and value: pass --key-column and --value-column")
    values, ttls = None if whole_record else value, ttl_column or default_ttl
    return Columns(key, values, ttls, bool(ttl_column), json_values, keep_last, key_text.is_tuple)


class _DryRunWriter:
    """Replaces ``_BatchWriter`` in a dry run: counts the rows and prints the first ones."""

    def __init__(self, report: ImportReport, as_json: bool) -> None:
        self._report = report
        self._as_json = as_json
        self._preview: list[tuple[int, KeyValuePair]] = []
        self._count = 0

    def add(self, line: int, pair: KeyValuePair) -> None:
        """Count the row *pair*, which starts on *line*, and keep the row if it is among the first ``PREVIEW_ROWS``."""
        self._count += 1
        if self._count <= PREVIEW_ROWS:
            self._preview.append((line, pair))

    def flush(self) -> None:
        """Print the result of the dry run.

        The output shows the detected layout of the input file, such as its format, delimiter and columns. A preview of
        the first rows follows.
        """
        if not self._count or self._as_json:
            return
        for label in ("format", "delimiter", "quoting", "header", "key", "value", "ttl"):
            if label in self._report.layout:
                click.echo(f"{label + ':':<11}{self._report.layout[label]}")
        click.echo()
        table = [("line", "key", "value", "ttl")]
        for line, pair in self._preview:
            ttl = "none" if pair.ttl is None else f"{pair.ttl:.12g} s"
            table.append((str(line), _format_excerpt(pair.key), _format_value(pair), ttl))
        click.echo("\n".join(format_table(table)))
        if self._count > PREVIEW_ROWS:
            click.echo(f"... and {self._count - PREVIEW_ROWS:,} more")
        click.echo()

    def format_progress(self) -> str:
        """Return a message with the number of rows read."""
        return f"{self._count:,} {'row was' if self._count == 1 else 'rows were'} read; nothing was written (dry run)"

    def to_json(self) -> dict[str, object]:
        """Return the result of the dry run."""
        preview = [
            {
                "line": line,
                **bytes_to_json_field("key", pair.key),
                **bytes_to_json_field("value", pair.value),
                **(
                    {"type": pair.type, **bytes_to_json_field("member", pair.member), "score": pair.score}
                    if isinstance(pair, ElementRow)
                    else {}
                ),
                "ttl": pair.ttl,
            }
            for line, pair in self._preview
        ]
        return {"rows": self._count, "written": 0, "layout": self._report.layout, "preview": preview}


def _format_value(row: KeyValuePair) -> str:
    if not isinstance(row, ElementRow):
        return _format_excerpt(row.value)
    member = "" if row.type == "list" else f" {_format_excerpt(row.member)}"
    value = f" {_format_excerpt(row.value)}" if row.has_value else "" if row.score is None else f" {row.score}"
    return f"{row.type}:{member}{value}"


def _format_excerpt(data: bytes) -> str:
    text = quote_bytes(data)
    return text if len(text) <= PREVIEW_CHARACTERS else f"{text[:PREVIEW_CHARACTERS]}... ({len(data):,} bytes)"


class _BatchWriter:
    """Writes rows to the agent in batches, and counts the rows written."""

    def __init__(self, client: NodeClient, bucket: str) -> None:
        self._client = client
        self._bucket = bucket
        self._rows: list[tuple[int, KeyValuePair]] = []
        self._bytes = 0
        self._written = 0

    def add(self, line: int, pair: KeyValuePair) -> None:
        """Add the row *pair*, which starts on *line*, to the pending batch. If the batch is full, write it first.

        Raises:
            BadRow: the agent rejected a row. All earlier rows were written.
            HutonError: the batch was not written, or its outcome is unknown.
        """
        size = len(pair.key) + len(pair.value) + (len(pair.member) if isinstance(pair, ElementRow) else 0)
        if len(self._rows) == BATCH_ROWS or self._bytes + size > BATCH_BYTES:
            self.flush()
        self._rows.append((line, pair))
        self._bytes += size

    def flush(self) -> None:
        """Write the buffered rows to the agent. Raises the same errors as ``add``."""
        rows, self._rows, self._bytes = self._rows, [], 0
        if rows:
            self._write(rows)

    def _write(self, rows: list[tuple[int, KeyValuePair]]) -> None:
        """Write *rows*. If the agent rejects them, write each half, to find the invalid row."""
        pairs = [pair for _, pair in rows]
        try:
            if ElementRow in map(type, pairs):
                self._client.add_elements(self._bucket, map(request_line, pairs))
            elif len(pairs) > 1:
                self._client.set_many(self._bucket, pairs)
            else:
                self._client.set(self._bucket, pairs[0].key, pairs[0].value, ttl=pairs[0].ttl)
        except InvalidRequest as error:
            if len(rows) == 1:
                raise BadRow(rows[0][0], str(error)) from error
            self._write(rows[: len(rows) // 2])
            self._write(rows[len(rows) // 2 :])
        else:
            self._written += len(rows)

    def format_progress(self) -> str:
        """Return a message with the number of rows written."""
        if not self._written:
            return "nothing was written"
        return f"{self._written:,} {'row was' if self._written == 1 else 'rows were'} written"

    def to_json(self) -> dict[str, object]:
        """Return the result of a complete import."""
        return {"rows": self._written, "written": self._written}
