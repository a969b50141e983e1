"""Binary standard input and output, and input files that may be compressed."""

from __future__ import annotations

import codecs
import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TextIO, cast

from huton._util.cli_output import exit_with_error
from huton._util.user_files import open_decompressed
from huton.cli.options import EXIT_USAGE
from huton.cli.progress import Progress


def read_stdin() -> bytes:
    """Read all of standard input as bytes."""
    if sys.stdin is None:
        exit_with_error(EXIT_USAGE, "standard input is closed")
    try:
        return sys.stdin.buffer.read()
    except OSError as error:
        exit_with_error(EXIT_USAGE, f"cannot read standard input: {error.strerror or error}")


def write_stdout(data: bytes | bytearray) -> None:
    """Write *data* to standard output unchanged, and flush."""
    if sys.stdout is not None:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


@contextmanager
def open_binary(path: Path, progress: Progress | None = None) -> Iterator[io.BufferedReader]:
    """Open the file at *path*, or standard input for ``-``, and decompress it if it is gzip.

    *progress* counts the bytes as they are stored, before decompression.

    Raises:
        OSError: the file cannot be read.
    """
    if str(path) == "-" and sys.stdin is None:
        exit_with_error(EXIT_USAGE, "standard input is closed")
    with nullcontext(sys.stdin.buffer) if str(path) == "-" else path.open("rb") as file:
        stored = cast("io.BufferedIOBase", file)
        yield open_decompressed(stored if progress is None else progress.track(stored))


@contextmanager
def open_text(path: Path, encoding: str, progress: Progress | None = None) -> Iterator[TextIO]:
    """Open *path* like ``open_binary``, but as text with its line endings unchanged.

    Args:
        path: the file, or ``-`` for standard input.
        encoding: used unless the file has UTF-8's byte-order mark. Invalid bytes are decoded with "surrogateescape",
            so that the reader can report their line.

    Raises:
        OSError: the file cannot be read.
    """
    with open_binary(path, progress) as stream:
        encoding = "utf-8" if stream.peek().startswith(codecs.BOM_UTF8) else encoding
        with io.TextIOWrapper(stream, encoding, errors="surrogateescape", newline="") as text:
            yield text
