"""Decode, clean and escape text from users, and format durations and sizes for them."""

from __future__ import annotations

import base64
import re
import unicodedata
from typing import Any, Final

NOT_TEXT: Final = re.compile(r"[\x00\udc80-\udcff]")
"""Matches an invalid byte in "surrogateescape" form, or NUL. UTF-16 can be valid UTF-8, but then has NULs."""


def decode_text(data: bytes) -> str:
    """Decode *data* as UTF-8, without its byte order mark, and normalize line endings to line feeds.

    Raises:
        ValueError: *data* is not UTF-8 text. The message does not reveal any of its content.
    """
    text = data.decode("utf-8-sig", "surrogateescape").replace("\r\n", "\n").replace("\r", "\n")
    if match := NOT_TEXT.search(text):
        line = text.count("\n", 0, match.start()) + 1
        raise ValueError(f"line {line} is not UTF-8 text: save the file as UTF-8")
    return text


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


def format_duration(seconds: float, *, precise: bool = False) -> str:
    """Return a rounded duration, such as "5 min". If *precise*, one below 10 seconds has two decimals."""
    for unit, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:,.0f} {unit}"
    return f"{seconds:.2f} s" if precise and seconds < 10 else f"{seconds:.0f} s"


def format_size(size: float) -> str:
    """Return a rounded number of bytes, such as "1.5 MiB"."""
    return f"{size / (1 << 30):,.2f} GiB" if size >= 1 << 30 else f"{size / (1 << 20):,.1f} MiB"


def pair_to_json_fields(key: bytes, value: bytes) -> dict[str, Any]:
    """Return ``bytes_to_json_field`` of both *key* and *value*. This is faster if they are text."""
    try:
        return {"key": key.decode(), "value": value.decode()}
    except UnicodeError:
        return bytes_to_json_field("key", key) | bytes_to_json_field("value", value)


def bytes_to_json_field(name: str, data: bytes, encoding: str = "utf-8") -> dict[str, str]:
    """Return *data* as a field of a JSON object, which cannot contain raw bytes.

    If *data* is UTF-8 text that *encoding* can represent, the field is called *name* and holds that text. Otherwise the
    field is called ``<name>_base64`` and holds the data in Base64.
    """
    try:
        text = data.decode()
        # Some encodings replace a character with a similar one, as Shift JIS does with the yen sign.
        if encoding == "utf-8" or text.encode(encoding).decode(encoding) == text:
            return {name: text}
    except UnicodeError:
        pass
    return {f"{name}_base64": base64.b64encode(data).decode()}
