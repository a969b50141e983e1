"""The keys of memoized calls."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import IntEnum
from functools import cache, partial, wraps
from hashlib import sha256
from pathlib import Path, PurePosixPath
from types import ModuleType
from typing import NamedTuple
from uuid import UUID

import attrs
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton import InvalidRequest
from huton._api.memoize.keys import CallKeys, Uncacheable
from huton._api.memoize.values import ExactEncoder, encode, is_plain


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
        *(frozendict(frozen=1), frozendict(frozen=2)),
        *(None, "None", True, 1, 1.0, "1", b"1", Decimal(1), Level.ONE, -1, 10**5000, 0.0, -0.0, "", "\udc80", "é"),
        *((), [], {}, set(), (1,), [1], {1}, {1: None}, ((1, None),), ("a", "b"), ("ab", ""), (("a",), "b")),
        *(Data(1), Data(2), Attrs(1), Struct(1), Named(1), UUID(int=1), PurePosixPath("1"), timedelta(1)),
        *(date(2027, 1, 1), datetime(2027, 1, 1), datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 1, fold=1)),
    ]
    keys = [key(), key(1, 2), key(1, (2,)), key(1, x=2), key(1, y=2), *map(key, values)]
    assert len(set(keys)) == len(keys)


def test_functions_with_different_sentinel_defaults_have_different_keys() -> None:
    def key_with(default: object) -> bytes:
        return key_of(with_default(default))

    assert key_with(sentinel("ALL")) == key_with(sentinel("ALL")) != key_with(sentinel("NONE"))


def test_identity_does_not_matter() -> None:
    shared = [1]
    assert key([shared, shared]) == key([[1], [1]])


def test_the_encoding_is_fixed() -> None:
    """Stored results must still be found after an upgrade."""
    encoded = b"str 5 valueint 2 ffstr 4 resttuple 0 str 7 optionsdict 0 "
    assert key(255) == b"f:" + sha256(encoded).hexdigest().encode()


@pytest.mark.slow
@pytest.mark.real_time
def test_another_process_computes_the_same_key() -> None:
    program = "from huton._api.memoize.keys import *; print(CallKeys(abs, None, None).key((set('abcdefgh'),), {}))"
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


def test_variants_have_their_own_keys_and_are_invalidated_together() -> None:
    noon = datetime(2027, 1, 1, 12, tzinfo=UTC)
    for first, second in [
        ({1}, frozenset([1])),
        (b"1", bytearray(b"1")),
        ("1", Text("1")),
        (Path("1"), PurePosixPath("1")),
        (noon, noon.replace(tzinfo=timezone(timedelta(0), "GMT"))),
    ]:
        [prefix] = CallKeys(function, "f", None).prefixes((second,), {})
        assert key(first) != key(second)
        assert key(first)[: len(prefix)] == key(second)[: len(prefix)] == prefix


@pytest.mark.parametrize(
    "call",
    [
        lambda it: ((it,), {}),
        lambda it: (([{"outer": it}],), {}),
        lambda it: ((Data(it),), {}),
        lambda it: ((Attrs(it),), {}),
        lambda it: ((1,), it),
    ],
)
def test_each_order_of_a_dict_has_its_own_variant(call) -> None:
    """Version 0.8.0 stored the results of all orders under the basic key."""
    keys, calls = CallKeys(function, "f", None), [call({"a": 1, "b": 2}), call({"b": 2, "a": 1})]
    found = {keys.key(*each) for each in calls} | {keys._basic_key(keys._encode_call(*calls[0]))}

    assert len(found) == 3
    assert all(each.startswith(keys.prefixes(*calls[1])[0]) for each in found)


class Text(str):
    """A subclass of a scalar, with a slot."""

    __slots__ = ("extra",)


@dataclass
class Rows(list):
    """A record that is also a list."""


def with_extra(value, extra):
    value.extra = extra
    return value


def rows(item):
    value = Rows()
    value.append(item)
    return value


def local_record(captured):
    @dataclass
    class Local:
        def get(self):
            return captured

    return Local()


def closure(captured):
    def load():
        return captured

    return load


def with_default(captured):
    def load(value=captured):
        return value

    return load


def wrapping(captured):
    return wraps(function)(lambda: captured)


ARGUMENT_SHAPES = [
    *(Data, Attrs, Struct, Named, rows, local_record),
    lambda part: [part],
    lambda part: (part,),
    lambda part: {"a": part, "b": 0},
    lambda part: with_extra(Data(0), part),
    lambda part: with_extra(Text(""), part),
]
FUNCTION_SHAPES = [
    *(closure, with_default, wrapping),
    lambda part: cache(closure(part)),
    lambda part: closure(partial(function, part)),
    lambda part: with_extra(closure(0), part),
    lambda part: closure(lambda: part + 1),
    lambda part: closure(lambda: part - 1),
]
LEAVES = [None, 1, True, 1.0, "1", Text("1"), b"1", bytearray(b"1"), Level.ONE, {1}, frozenset([1])]


def key_of(function, *args, **kwargs) -> bytes:
    keys = CallKeys(function, None, None)
    return keys.key(args, kwargs, keys.identity())


@pytest.mark.slow
@given(st.lists(st.sampled_from(ARGUMENT_SHAPES), max_size=2), st.lists(st.sampled_from(FUNCTION_SHAPES), max_size=2))
def test_keys_are_equal_exactly_if_calls_are_built_alike(argument_shapes, function_shapes) -> None:
    """A difference changes the key, however deep it lies in an argument or a function."""

    def build(value) -> bytes:
        for shape in argument_shapes + function_shapes:
            value = shape(value)
        return key_of(value) if function_shapes else key(value)

    shapes = ARGUMENT_SHAPES + (FUNCTION_SHAPES if function_shapes else [])
    keys, again = ([build(value) for value in LEAVES + [shape(2) for shape in shapes]] for _ in range(2))
    assert keys == again
    assert len(set(keys)) == len(keys)


def test_state_without_a_key_makes_a_call_uncacheable_unless_name_or_key_decides() -> None:
    @dataclass
    class Failure(Exception):
        pass

    opaque = iter([])
    for call in [(closure(opaque),), (with_default(opaque),), (abs, with_extra(Data(1), opaque)), (abs, Failure())]:
        with pytest.raises(Uncacheable):
            key_of(*call)
    assert CallKeys(closure(opaque), "f", None).identity() == b""
    assert len({CallKeys(closure(part), None, tuple).identity() for part in (opaque, "a", "b", rows, closure)}) == 5


def test_a_wrapper_may_add_arguments() -> None:
    def search(session, text, page=1, size=20):
        pass

    wrapper = wraps(search)(lambda *args: search("session", *args))
    assert len({key_of(wrapper, *args) for args in [("q",), ("q", 2), ("q", 2, 1), ("q", 2, 1, 20)]}) == 4


def test_only_the_first_definition_in_a_module_is_identified_by_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    module, identities = ModuleType("reports"), []
    monkeypatch.setitem(sys.modules, "reports", module)
    module.memoize = lambda function: identities.append(CallKeys(function, None, None).identity())
    module.retry = lambda function: wraps(function)(closure(function))
    for number in (1, 2, 3):
        exec(f"@memoize\n@retry\ndef report(): return {number}", vars(module))  # as a notebook does
    assert identities[0] == b""
    assert len(set(identities)) == 3


def test_functions_of_different_scripts_have_different_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = []
    for name, file in [("__main__", "a.py"), ("__mp_main__", "a.py"), ("__main__", "b.py")]:
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        exec(f"__file__ = {file!r}\ndef load(): return __file__", vars(module))  # stands for a script
        keys.append(key_of(module.load))
    assert keys[0] == keys[1] != keys[2]


def test_unambiguous_calls_keep_the_keys_of_version_0_3(monkeypatch: pytest.MonkeyPatch) -> None:
    def nested(value, limit=10):
        pass

    # A key includes the module of each class, and these keys were recorded in a module of this name.
    monkeypatch.setitem(sys.modules, recorded := "tests.api.test_memoize_keys", sys.modules[__name__])
    for each in (Data, Attrs, Struct, Named, Level, function, nested):
        monkeypatch.setattr(each, "__module__", recorded)
    value = [Data(1), Attrs({"b": {2}}), Struct(Path("p")), Named(Level.ONE), datetime(2027, 1, 1, tzinfo=UTC)]
    assert [key_of(called, value)[-16:] for called in (function, nested)] == [b"bed60b385451a425", b"7a94686bd652dcd0"]


@pytest.mark.slow
def test_numpy_and_pandas_objects_are_keyed_by_all_that_they_hold() -> None:
    import numpy as np
    import pandas as pd

    class Table(pd.DataFrame):
        pass

    def values():
        long, frame, days = (
            np.arange(5000),
            pd.DataFrame({"a": [1, 2], "b": ["x", None]}),
            pd.date_range("2027", "2028"),
        )
        yield from (1, 1.0, True, "1", np.int64(1), np.int32(1), np.float32(1), np.float64(1), np.True_, np.str_("1"))
        yield from (np.datetime64(1, "D"), np.datetime64(1, "s"), np.timedelta64(1, "s"), np.complex64(1))
        yield from (np.array(1), long, np.where(long == 2500, 0, long), long.reshape(2, -1), long.view("u8"), long[::2])
        yield from (np.array([10**30]), np.array([10**31]), np.zeros(1, "i1,i8"), np.ones(2, np.longdouble))
        yield from (np.ma.array([1, 2], mask=mask) for mask in ([0, 1], [1, 0]))
        yield from (frame, frame[["b", "a"]], frame.set_axis([5, 6]), frame.rename_axis("n"), frame.fillna("None"))
        yield from (frame.set_index(["a", "b"]), frame.a, frame.a.rename("c"), frame.b.unique(), frame.iloc[:0])
        yield from (frame.a.astype(kind) for kind in ("Int64", "category", object, str, pd.CategoricalDtype([1, 2, 3])))
        yield from (with_extra(Table(frame), 1), with_extra(Table(frame), 2), pd.cut(frame.a, 2), pd.NA, pd.NaT)
        yield from (days, days.tz_localize("UTC"), pd.DatetimeIndex(list(days)), days.to_period(), days - days[0])
        yield from (days[0], datetime(2027, 1, 1), pd.Timedelta(1), pd.Timedelta(2), pd.Period("2027"))

    keys = list(map(key, values()))
    assert keys == list(map(key, values()))
    assert len(set(keys)) == len(keys)
    assert key(np.int64(1)).startswith(*CallKeys(function, "f", None).prefixes((1,), {}))


def test_a_repeated_call_has_the_key_of_a_first_call() -> None:
    """``CallKeys`` checks each way to pass the arguments only once."""

    def report(a, /, b=2, *, c=3):
        pass

    keys = CallKeys(report, "f", None)
    for value in (2, 3, "x"):
        for call in [((value,), {}), ((1, value), {}), ((1,), {"c": value}), ((1,), {"c": 1, "b": value})]:
            assert keys.key(*call) == CallKeys(report, "f", None).key(*call)
        with pytest.raises(TypeError):
            keys.key((1, 2), {"b": value})
    for other, key_function in [(divmod, None), (divmod, max), (function, None), (cache(lambda a, b=2: 0), None)]:
        for args in [(1, 2), (True, 2.0), (Level.ONE, 2), (bytearray(1), b"")]:
            keys = CallKeys(other, "f", key_function)
            assert keys.key(args, {}, b"identity") == keys.key(args, {}, b"identity")


def test_values_that_skip_the_exact_encoding_lose_nothing() -> None:
    extended, zone = Data(1), timezone(timedelta(0), "other")
    extended.y = 2
    values = [1, Level.ONE, Data(1), extended, {1}, frozenset([1]), bytearray(1), datetime.now(UTC), datetime.now(zone)]
    for value in values:
        for outer in (value, [value], {"k": value}, Data(value)):
            assert is_plain(outer) == (encode(outer) == ExactEncoder().encode(outer))


def test_functions_whose_constants_are_equal_but_distinct_have_different_identities() -> None:
    """The digest of a function's code is cached by equality."""
    sources = ["1", "1.0", "True", "0.0", "-0.0", "(1,)", "(True,)"]
    assert len({ExactEncoder().encode(eval(f"lambda: {source}")) for source in sources}) == len(sources)
