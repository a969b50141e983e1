"""Find or add the patch in a stored value. A patch restores what JSON or MessagePack would lose.

For example, a bucket with ``type=dict[str, Any]`` stores ``{"at": (1, 2)}``. Both formats turn the tuple into a list,
so the value gets the patch ``["items",[["at",["replace",["tuple",[1,2]]]]]]``. Other programs must still be able to
decode the value, so the patch goes where their decoders ignore it:

    JSON           {"at":[1,2]}, followed by whitespace: a marker, and the patch in base 4
    MessagePack    {"at": "$huton:0000002e6d941295" + patch, "at": [1, 2]}

The JSON's digits are space, tab, LF and CR. In MessagePack, the second entry for "at" overwrites the first. The stamp
is followed by the patch's length and a CRC-32 of the value, so readers ignore the patch of an edited value. If the
type ignores unknown keys, the extra entry has the key "$huton" instead.

``huton._api.values.patches`` computes and applies patches, and docs/internals/formats.md specifies the bytes.
"""

from __future__ import annotations

import operator
import re
import zlib
from functools import lru_cache
from itertools import product
from typing import Final

PLAIN_PATCH_BYTES_MAX: Final = 256
"""After JSON, a longer patch is compressed."""

EXPANSION_MAX: Final = 32
"""A compressed patch holds at most this many bytes for each byte of the stored value. Readers refuse a larger one."""

STAMP: Final = b"$huton:"
STAMP_OFFSET_MAX: Final = 1024
"""Readers search only this many bytes of MessagePack for the ``STAMP`` that starts a patch."""

_MARKER: Final = b"\t\r\r\t"
_SPACES: Final = [bytes(each) for each in product(b" \t\n\r", repeat=4)]
_DIGITS: Final = bytes.maketrans(b" \t\n\r", b"0123")
_PLAIN_START: Final = _MARKER + _SPACES[ord("[")]
# A bracket, or a string with any NaN or infinity that the patch gives to that name.
_TOKEN: Final = re.compile(
    rb'(\["items"(?=,\[\[)|[][{}])|"((?:[^"\\]|\\.?)*)"?(?=(?::|[:,]\["replace",)(NaN|-?Infinity)|)'
)


def has_patch(data: bytes) -> bool:
    """Return whether the stored value *data* has a patch, without decompressing it."""
    return data.startswith(_MARKER, len(data.rstrip()), -4) or inserted_patch(data) is not None


def append_patch(data: bytes, text: bytes, *, may_compress: bool = True) -> bytes:
    """Return the JSON *data* with the patch *text* in trailing whitespace."""
    if may_compress and len(text) > PLAIN_PATCH_BYTES_MAX:
        compressed = zlib.compress(text)
        if len(text) <= EXPANSION_MAX * (len(data) + 4 * len(compressed)):
            text = compressed
    return b"".join([data, _MARKER, *operator.itemgetter(*text)(_SPACES)])


def appended_patch(data: bytes) -> bytes | None:
    """Return the patch of the JSON *data*, if it has one. Raises ``ValueError`` if the patch is damaged."""
    if not (spaces := data[len(data.rstrip()) :]).startswith(_MARKER, 0, -4):
        return None
    digits = spaces[4 : len(spaces) // 4 * 4].translate(_DIGITS)  # An editor may have added a line feed.
    text = int(digits, 4).to_bytes(len(digits) // 4)
    if text.startswith(b"["):
        return text
    inflater = zlib.decompressobj()
    try:
        text = inflater.decompress(text, EXPANSION_MAX * len(data))
    except zlib.error:
        raise ValueError("its patch is damaged: restore the whitespace after the JSON, or remove all of it") from None
    if not inflater.eof:
        raise ValueError("its patch is incomplete or too large")
    return text


@lru_cache(1)  # Many indexes may ask about one value, whose work counts only once.
def non_finite_names(data: bytes) -> frozenset[bytes]:
    """Return the top-level names to which an uncompressed patch after the JSON *data* gives NaN or infinity.

    Indexes use this function, so its results must never change, or depend on a version of zlib.
    """
    is_plain = data.startswith(_PLAIN_START, len(data.rstrip()))
    text = (appended_patch(data) if is_plain else None) or b""
    names, levels = set(), [0]  # For each open bracket, the number of records and dicts that the patch has entered.
    for bracket, name, number in _TOKEN.findall(text) if b"NaN" in text or b"Infinity" in text else ():
        if bracket in (b"]", b"}"):
            del levels[max(1, len(levels) - 1) :]
        elif bracket:
            levels.append(levels[-1] + (bracket != b"["))
        elif number and levels[-1] == 1:
            names.add(name)
    return frozenset(names)


def inserted_patch(data: bytes) -> bytes | None:
    """Return the patch of the MessagePack *data*, unless it has none or has changed since it was written."""
    if data.find(STAMP, 0, STAMP_OFFSET_MAX) < 0:
        return None
    before, _, rest = data.partition(STAMP)
    if rest[8:16] != b"%08x" % zlib.crc32(before + rest[16:]) or rest[:8].strip(b"0123456789abcdef"):
        return None
    return rest[16 : 16 + int(rest[:8], 16)]
