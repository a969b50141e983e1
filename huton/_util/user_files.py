"""Find and read the files that users name: paths in settings, and data that may be compressed."""

from __future__ import annotations

import gzip
import io
import os
import re
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, BinaryIO, Final

from huton._util.object_url import ARCHIVE_NAME
from huton._util.text import clean_setting

GZIP_MAGIC: Final = b"\x1f\x8b"

CHUNK_BYTES: Final = 1 << 16

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")

_PEM: Final = re.compile(r"-----BEGIN |LS0tLS1CRUdJTi")
"""The start of a PEM file, as text and in the base64 of a Kubernetes secret."""

_KEY: Final = re.compile(r"huton-(cluster|client)1-(?=[\w-]*[A-Z])[\w-]{40}")
"""A key of huton. Its base64 has capital letters, unlike the name of a directory with a UUID."""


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
    if "\n" in text:  # This may be the content of a file with a private key, so the message must not quote it.
        raise ValueError("expected a path, got several lines of text")
    if problem := find_key_in_path(text):
        raise ValueError(problem)
    if _CONTROL.search(text):
        raise ValueError(f"{setting!r} is not a valid path: it contains a control character")
    try:
        return Path(text).expanduser()
    except RuntimeError as error:
        raise ValueError(f"{text}: {error}") from error


def find_key_in_path(path: str | os.PathLike[str]) -> str:
    """Return an error message if *path* is the text of a key, which other messages would reveal, or else ""."""
    if os.path.exists(path):  # noqa: PTH110  # Path.exists raises for some invalid names.
        return ""
    if key := _KEY.search(str(path)):
        return f"expected the path of a file, got a key; put it in HUTON_{key[1].upper()}_KEY"
    return "expected the path of a file, got the content of a PEM file" if _PEM.search(str(path)) else ""


def is_backup_folder(path: Path) -> bool:
    """Return whether *path* is a directory, or selects an archive in one."""
    return os.path.isdir(path.parent if ARCHIVE_NAME.fullmatch(path.name) else path)  # noqa: PTH112  # hides all errors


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
