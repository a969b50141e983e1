"""The keys of memoized calls."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from hashlib import sha256
from pathlib import PurePosixPath
from typing import NamedTuple
from uuid import UUID

import attrs
import msgspec
import pytest

from huton import InvalidRequest
from huton.api.memoize_keys import CallKeys


@dataclass
class Data:
    """A dataclass."""

    x: object


@attrs.frozen
class Attrs:
    """An attrs class."""

    x: object


class Struct(msgspec.Struct):
    """A msgspec class."""

    x: object


class Named(NamedTuple):
    """A named tuple."""

    x: object


class Level(IntEnum):
    """An enum whose members equal integers."""

    ONE = 1


UNSET = object()


def function(value=UNSET, *rest, **options):
    pass


def key(*args, **kwargs) -> bytes:
    return CallKeys(function, "f", None).key(args, kwargs)


def test_different_arguments_have_different_keys() -> None:
    values = [
        *(None, "None", True, 1, 1.0, "1", b"1", Decimal(1), Level.ONE, -1, 10**5000, 0.0, -0.0, "", "\udc80", "é"),
        *((), [], {}, set(), (1,), [1], {1}, {1: None}, ((1, None),), ("a", "b"), ("ab", ""), (("a",), "b")),
        *(Data(1), Data(2), Attrs(1), Struct(1), Named(1), UUID(int=1), PurePosixPath("1"), timedelta(1)),
        *(date(2027, 1, 1), datetime(2027, 1, 1), datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 1, fold=1)),
    ]
    keys = [key(), key(1, 2), key(1, (2,)), key(1, x=2), key(1, y=2), *map(key, values)]
    assert len(set(keys)) == len(keys)


def test_order_and_identity_do_not_matter() -> None:
    shared = [1]
    assert key({"a": 1, "b": 2}, x=1, y=2) == key(value={"b": 2, "a": 1}, y=2, x=1)
    assert key([shared, shared]) == key([[1], [1]])


def test_the_encoding_is_fixed() -> None:
    """Stored results must still be found after an upgrade."""
    encoded = b"str 5 valueint 2 ffstr 4 resttuple 0 str 7 optionsdict 0 "
    assert key(255) == b"f:" + sha256(encoded).hexdigest().encode()


def test_another_process_computes_the_same_key() -> None:
    program = "from huton.api.memoize_keys import *; print(CallKeys(abs, None, None).key((set('abcdefgh'),), {}))"
    output = subprocess.check_output([sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": "7"})
    assert output.decode().strip() == str(CallKeys(abs, None, None).key((set("abcdefgh"),), {}))


def test_an_argument_without_a_stable_key_is_named() -> None:
    cycle: list[object] = []
    cycle.append(cycle)
    for value, message in [
        (object(), "argument 'value' is an object of type object, which has no stable key"),
        ({"rows": Data(iter([]))}, "argument 'value' contains an object of type list_iterator"),
        (cycle, "contains itself"),
    ]:
        with pytest.raises(InvalidRequest, match=message):
            key(value)
