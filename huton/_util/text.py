"""Decode, clean and escape text from users: files and settings, including those saved on Windows."""

from __future__ import annotations

import base64
import codecs
import unicodedata
from typing import Final

BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
"""The byte order marks and their encodings. A file without a mark is read as UTF-8, regardless of the locale."""

MARKDOWN_FENCE: Final = "```"
"""A Markdown code fence, which users may copy along with an example."""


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


def clean_setting(text: str) -> str:
    """Strip surrounding whitespace and matching quotes from a setting's value.

    Settings files may have Windows line endings, and not every tool that reads them removes quotes.
    """
    text = text.strip()
    quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" and text[0] not in text[1:-1]
    return text[1:-1] if quoted else text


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
