"""Three indexes, random values for them, and a model that reads those values with Python's own decoder."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from random import Random
from typing import Annotated, Any

import msgspec

from huton.core.kv.indexes.fields import NULL, encode_value
from huton.core.kv.indexes.state import Definition, Field

BY_CODE = Definition((Field((b"code",), "text", True, NULL),), True)
BY_PRICE = Definition((Field((b"price",), "number", False, None),), False)
BY_ROOM = Definition(
    (Field((b"room",), "text", False, encode_value("text", b'"a"')), Field((b"at",), "time", False, None)), False
)
DEFINITIONS = BY_CODE, BY_PRICE, BY_ROOM

CODES = None, "", "é", "😀", "a\0", '"', *"abcdefghijklmnopqrst"
ROOMS = "a", "a\0", "ab", ""
TIMES = "2027-01-01T10:00:00Z", "2027-01-01T11:00:00+01:00", "2027-01-01T09:30:00.5-00:45"
PRICES = 1, "1.00", "-2.5", -2.25, "1E+1", 0, "-0.0"
UNFIT = b"7", b"{}", b"", b'{"at":1,"price":1}', b"[{}]", b'{"code":1}', b'{"price":1,"x":[1,]}'

_READERS = {
    "text": str.encode,
    "number": lambda value: Decimal(json.loads(str(value).replace(" ", "?"), parse_float=Decimal)),
    "time": lambda value: msgspec.convert(value, Annotated[datetime, msgspec.Meta(tz=True)]),
}


def wide_index(number: int) -> Definition:
    """Return one of many indexes in which the value ``{}`` has a position of 2 KiB."""
    return Definition((Field((b"%d" % number,), "text", False, encode_value("text", b'"%253d"' % 0)),) * 8, False)


def random_value(rng: Random, *, unfit: float = 0.02, padding: int = 0) -> bytes:
    """Return a row in one of several spellings, or with the probability *unfit* a value that some index refuses."""
    if rng.random() < unfit:
        return rng.choice(UNFIT)
    row: dict[str, object] = {"at": rng.choice(TIMES), "price": rng.choice(PRICES)}
    for name, choices in (("code", CODES), ("room", ROOMS), ("more", ([{"code": '"]}'}], "x" * padding))):
        if rng.random() < 0.7:
            row[name] = rng.choice(choices)
    return json.dumps(row, ensure_ascii=rng.random() < 0.5, indent=rng.choice([None, 1])).encode()


@lru_cache(512)
def sort_key(definition: Definition, value: bytes) -> tuple[tuple[Any, ...], ...] | None:
    """Return one tuple for each field of *value*, which is empty for null. Return None if *value* does not fit."""
    try:
        row = {"code": None, "room": "a"} | json.loads(value.decode(), parse_float=Decimal)
        found = [(field, row[field.names[0].decode()]) for field in definition.fields]
        return tuple(
            () if each is None and field.is_nullable else (_READERS[field.kind](each),) for field, each in found
        )
    except ValueError, TypeError, KeyError, ArithmeticError:
        return None


def in_order(definition: Definition, rows: Mapping[bytes, bytes]) -> list[bytes]:
    """Return the keys of *rows* in the order of an index."""
    return sorted(rows, key=lambda key: (sort_key(definition, rows[key]), key))


def has_duplicate(definition: Definition, rows: Mapping[bytes, bytes]) -> bool:
    taken = [fields for value in rows.values() if (fields := sort_key(definition, value)) and all(fields)]
    return definition.is_unique and len(set(taken)) < len(taken)
