"""``Page``, and the cursors with which ``scan`` and ``find`` continue after one."""

from __future__ import annotations

import base64
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from huton._util.public import public
from huton.core.kv.limits import describe_value, to_builtin
from huton.errors import InvalidRequest

SCAN_TAG: Final = b"key"
"""Identifies the cursors of ``scan``, whose position is a key."""


@public("huton")
class Page[T](list[T]):
    """The list of entries that ``scan`` or ``find`` returns.

    Attributes:
        cursor: pass it as *after*, with the same other arguments, to get the next page. It is None on the last page.
            It is safe in a URL, never expires, and cannot reach outside the range that the other arguments select. It
            reveals the last entry's key and indexed fields.
    """

    def __init__(self, entries: Iterable[T] = (), cursor: str | None = None) -> None:
        super().__init__(entries)
        self.cursor = cursor


def encode_cursor(tag: bytes, position: bytes) -> str:
    """Return the cursor for *position* in the order that *tag* identifies."""
    return base64.urlsafe_b64encode(tag + position).rstrip(b"=").decode()


def decode_cursor(tag: bytes, cursor: object, source: str, bytes_max: int) -> bytes:
    """Return the position in *cursor*, which has 1 to *bytes_max* bytes.

    Raises:
        InvalidRequest: *cursor* is not a cursor with *tag*. The message says that it must come from *source*.
    """
    text = to_builtin(cursor)
    if type(text) is str:
        with suppress(ValueError):
            position = base64.urlsafe_b64decode(text + "==")[len(tag) :]
            # Decoding skips foreign characters, so only the way back shows that the cursor is intact.
            if 0 < len(position) <= bytes_max and encode_cursor(tag, position) == text:
                return position
    raise InvalidRequest(f"after is {describe_value(text)}: expected the cursor of a page from {source}")
