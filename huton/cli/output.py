"""Print a command's result as text or, with ``--json``, as one JSON object per line."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import click

from huton._util.cli_output import exit_with_error, set_status_line
from huton._util.text import escape_controls
from huton.cli.options import EXIT_UNAVAILABLE, EXIT_USAGE

json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line.")


def print_json(document: Mapping[str, object]) -> None:
    """Print *document* on one line. The line is printable ASCII, so stored data cannot control a terminal."""
    click.echo(json.dumps(document))


def print_result(as_json: bool, text: str, **fields: object) -> None:
    """Print *fields* as a JSON object if *as_json* is true, and otherwise the line *text*."""
    if as_json:
        print_json(fields)
    else:
        click.echo(escape_controls(text))


def format_table(rows: Sequence[Sequence[str]], *, right: Sequence[int] = ()) -> Iterator[str]:
    """Yield *rows* as lines with aligned columns. The columns whose indexes are in *right* are aligned right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        cells = (text.rjust(widths[i]) if i in right else text.ljust(widths[i]) for i, text in enumerate(row))
        yield "  ".join(cells).rstrip()


def shorten(text: str, columns: int) -> str:
    return text if len(text) <= columns else f"{text[: columns - 3]}..."


def confirm(verb: str, subject: str, as_json: bool) -> None:
    """Ask whether to go on, and exit if the answer is no, or if there is no terminal."""
    if sys.stdin is None or not sys.stdin.isatty():
        exit_with_error(EXIT_USAGE, f"nothing was changed: pass --yes to {verb} {subject}")
    if not click.confirm(f"{verb.capitalize()} {subject}?", err=as_json):
        exit_with_error(EXIT_UNAVAILABLE, "nothing was changed")


def print_warning(message: str) -> None:
    """Print *message* to standard error, in place of the progress line."""
    set_status_line("")
    click.echo(f"Warning: {escape_controls(message)}", err=True)
