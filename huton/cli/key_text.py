"""How the command line prints keys, and reads them back."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Final
from uuid import UUID

import attrs
import click

from huton._util.system.terminal import encode_argument
from huton._util.text import bytes_to_json_field
from huton._util.tuples import ESCAPE, Part, pack, unpack
from huton.cli.client.http_client import KeyValuePair, NodeClient
from huton.errors import InvalidRequest

_ESCAPED_BYTE: Final = re.compile(rb"\\x([0-9a-fA-F]{2})")


def escape_bytes(data: bytes) -> str:
    """Return *data* as one line of text, escaped so that the bytes can be recovered unambiguously."""
    text = data.decode("utf-8", "surrogateescape")
    return "".join(
        character
        if character.isprintable() and character != "\\"
        else "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))
        for character in text
    )


@attrs.frozen
class KeyText:
    """Converts between keys and their text.

    Attributes:
        is_tuple: the text of a key is a JSON array.
        is_escaped: an argument has the escapes that ``format`` prints. By default, its backslashes are literal.
    """

    is_tuple: bool = False
    is_escaped: bool = False

    def parse(self, text: str) -> bytes:
        """Return the key or prefix that the argument *text* names."""
        if self.is_tuple:
            return parse_tuple(text) if text else b""
        if self.is_escaped:
            return _ESCAPED_BYTE.sub(lambda match: bytes([int(match[1], 16)]), text.encode(errors="surrogateescape"))
        return encode_argument(text)

    def has_prefix(self, key: bytes, prefix: bytes) -> bool:
        """Return whether *key*, which starts with the bytes of *prefix*, belongs to it. Tuples match whole parts."""
        return not (self.is_tuple and prefix and key.startswith(prefix + ESCAPE))

    def scan(self, client: NodeClient, bucket: str, prefix: str, limit: int | None = None) -> Iterator[KeyValuePair]:
        """Yield the keys that begin with the argument *prefix*; see ``NodeClient.scan``."""
        start = self.parse(prefix)
        return takewhile(lambda pair: self.has_prefix(pair.key, start), client.scan(bucket, start, limit=limit))

    def format(self, key: bytes) -> str:
        """Return *key* as one line of text."""
        return json.dumps(_to_array(key)) if self.is_tuple else escape_bytes(key)

    def to_json(self, key: bytes, document: Mapping[str, object] | None = None) -> dict[str, object]:
        """Return the JSON field for *key*, followed by the other fields of *document*."""
        others = {name: value for name, value in (document or {}).items() if name not in ("key", "key_base64")}
        return {**({"key": _to_array(key)} if self.is_tuple else bytes_to_json_field("key", key)), **others}


_key_option: Final = partial(
    click.option, callback=lambda _context, _option, form: KeyText(form == "tuple", form == "escaped")
)

tuple_keys_option: Final = _key_option(
    "--tuple-keys",
    "key_text",
    flag_value="tuple",
    help='Keys are JSON arrays, such as ["acme", 7] or [7], for a bucket with tuples or integers as its key_type.',
)
escaped_keys_option: Final = _key_option(
    "--escaped-keys",
    "key_text",
    flag_value="escaped",
    help="Read \\xNN in a key or prefix as one byte, as scan prints it.",
)


def parse_tuple(text: str) -> bytes:
    """Return the key for the JSON array *text*, or raise ``InvalidRequest``."""
    with suppress(ValueError, RecursionError):
        if isinstance(array := json.loads(text), list):
            return pack(map(_to_part, array))
    raise InvalidRequest(
        'expected the key as a JSON array of strings, integers, booleans, {"bytes": "HEX"} and {"uuid": "UUID"}, '
        f'such as ["acme", 7], got {text[:100]!r}'
    )


def _to_part(item: object) -> Part:
    match item:
        case str() | int():
            return item
        case {"bytes": str(digits), **others} if not others:
            return bytes.fromhex(digits)
        case {"uuid": str(digits), **others} if not others:
            return UUID(digits)
    raise ValueError(item)


def _to_array(key: bytes) -> list[object]:
    if (parts := unpack(key)) is None:
        raise InvalidRequest(f"the key '{escape_bytes(key)}' is not a tuple: leave out --tuple-keys to read it")
    return [
        {"bytes": part.hex()} if isinstance(part, bytes) else {"uuid": str(part)} if isinstance(part, UUID) else part
        for part in parts
    ]
