"""Decode, clean and escape text from users: files and settings, including those saved on Windows."""

from __future__ import annotations

import base64
import codecs
import gzip
import io
import logging
import os
import re
import unicodedata
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from huton._util.system.local_time import LocalTimeFormatter

if TYPE_CHECKING:
    from importlib.resources.abc import Traversable


BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
"""The byte order marks and their encodings. A file without a mark is read as UTF-8, regardless of the locale."""

MARKDOWN_FENCE: Final = "```"
"""A Markdown code fence, which users may copy along with an example."""

GZIP_MAGIC: Final = b"\x1f\x8b"

CHUNK_BYTES: Final = 1 << 16

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")


def open_decompressed(file: io.BufferedIOBase) -> io.BufferedReader:
    """Return a reader of *file* that decompresses it if it is gzip. It never seeks, so *file* may be a pipe.

    ``peek`` on the new reader returns at least four bytes, unless the data is shorter.

    Raises:
        OSError: also from the reader, if the gzip data is truncated or damaged.
    """
    head = file.read(4)
    reader = open_chunks(_read_chunks(head, file))
    return open_chunks(_gunzip(reader)) if head.startswith(GZIP_MAGIC) else reader


def _read_chunks(head: bytes, file: io.BufferedIOBase) -> Iterator[bytes]:
    yield head
    while chunk := file.read1(CHUNK_BYTES):
        yield chunk


def _gunzip(file: BinaryIO) -> Iterator[bytes]:
    try:
        with gzip.GzipFile(fileobj=file) as unpacked:
            yield from _read_chunks(unpacked.read(4), unpacked)
    except EOFError:
        raise OSError("the gzip data is truncated") from None
    except (zlib.error, gzip.BadGzipFile) as error:
        raise OSError(f"the gzip data is damaged ({error})") from None


def open_chunks(chunks: Iterable[bytes]) -> io.BufferedReader:
    """Return a binary file that reads from *chunks*."""
    return io.BufferedReader(_ChunkReader(iter(chunks)), CHUNK_BYTES)


class _ChunkReader(io.RawIOBase):
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        rest = self._rest or memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(rest))
        buffer[:size], self._rest = rest[:size], rest[size:]
        return size


def encoding_from_bom(data: bytes) -> str | None:
    """Return the encoding that the byte order mark at the start of *data* indicates, or None if there is no mark."""
    return next((name for bom, name in BYTE_ORDER_MARKS if data.startswith(bom)), None)


def decode_text(data: bytes) -> str:
    """Decode *data* as UTF-8, or according to its byte order mark, and normalize line endings to line feeds.

    Raises:
        ValueError: *data* cannot be decoded. The message does not reveal any of its content.
    """
    encoding = encoding_from_bom(data) or "utf-8"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"invalid text encoding (line {line}): save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_text(file: Path | Traversable) -> str:
    """Return the text in *file*. Lines that open or close a Markdown code block are replaced by empty lines.

    Raises:
        ValueError: see ``decode_text``.
        OSError: the file cannot be read.
    """
    lines = decode_text(file.read_bytes()).split("\n")
    return "\n".join("" if line.startswith(MARKDOWN_FENCE) else line for line in lines)


def clean_setting(text: str) -> str:
    """Strip surrounding whitespace and matching quotes from a setting's value.

    Settings files may have Windows line endings, and not every tool that reads them removes quotes.
    """
    text = text.strip()
    quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" and text[0] not in text[1:-1]
    return text[1:-1] if quoted else text


def clean_path(setting: str) -> Path:
    """Convert a setting to a path: apply ``clean_setting``, and expand ``~`` in case no shell has done so.

    If the literal path exists, it is used unchanged, because older versions of huton did not clean paths. They could
    store data in a directory named ``~``, or in one whose name ends with a carriage return.

    Raises:
        ValueError: the setting is not a valid path, or the home directory is unknown.
    """
    if os.path.exists(setting):  # noqa: PTH110  # Path.exists raises for some invalid names.
        return Path(setting)
    text = clean_setting(setting)
    if not text:
        raise ValueError("expected a path, got an empty string")
    if _CONTROL.search(text):
        raise ValueError(f"{setting!r} is not a valid path: it contains a control character")
    try:
        return Path(text).expanduser()
    except RuntimeError as error:
        raise ValueError(f"{text}: {error}") from error


_BIDI_CONTROLS: Final = frozenset("\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069")
"""Unicode's bidirectional control characters (``Bidi_Control``), which can make a text read as a different one."""


def escape_controls(text: str, *, keep: str = "") -> str:
    """Return *text* with terminal control characters escaped as ``\\xNN`` bytes.

    Args:
        text: untrusted text. Invalid UTF-8 bytes may be present in "surrogateescape" form.
        keep: control characters to leave unescaped.
    """
    return "".join(
        _escape(char)
        if char not in keep and (char in _BIDI_CONTROLS or unicodedata.category(char) in ("Cc", "Cs"))
        else char
        for char in text
    )


class EscapingFormatter(LocalTimeFormatter):
    """Escapes control characters in log records, including tracebacks, as ``escape_controls`` does."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the formatted *record*; line feeds and tabs are kept."""
        return escape_controls(super().format(record), keep="\n\t")


def quote_bytes(data: bytes) -> str:
    """Return a name or key as a quoted string, or as a Python bytes literal if it is not valid UTF-8."""
    try:
        return repr(data.decode())
    except UnicodeDecodeError:
        return repr(data)


def _escape(char: str) -> str:
    errors = "surrogateescape" if "\udc80" <= char <= "\udcff" else "surrogatepass"
    return "".join(f"\\x{byte:02x}" for byte in char.encode("utf-8", errors))


def bytes_to_json_field(name: str, data: bytes, encoding: str = "utf-8") -> dict[str, str]:
    """Return *data* as a field of a JSON object, which cannot contain raw bytes.

    If *data* is UTF-8 text that *encoding* can represent, the field is called *name* and holds that text. Otherwise the
    field is called ``<name>_base64`` and holds the data in Base64.
    """
    try:
        text = data.decode()
        text.encode(encoding)
    except UnicodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}
    return {name: text}
