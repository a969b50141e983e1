"""Describes numpy and pandas objects as plain values, for the keys of memoized calls. Imports neither library."""

from __future__ import annotations

import sys
from hashlib import sha256
from typing import Any

# Any, throughout this module: the libraries and their objects.


def python_number(value: Any) -> int | float | None:
    """Return the bool, int or float that equals *value*, or None if *value* is not such a numpy scalar."""
    generic = getattr(sys.modules.get("numpy"), "generic", None)
    if generic not in type(value).__mro__ or value.dtype.kind not in "biuf":
        return None
    number: int | float = float(value) if value.dtype.kind == "f" else value.item()
    return number


def describe_array(value: object) -> tuple[object, ...] | None:
    """Return the parts that identify *value*, or None if it is not a supported object of numpy or pandas."""
    libraries = {base.__module__.partition(".")[0] for base in type(value).__mro__}
    if "numpy" in libraries:
        return _describe_numpy(sys.modules["numpy"], value)
    if "pandas" in libraries:
        pandas = sys.modules["pandas"]
        parts = _describe_labeled(pandas, value) or _describe_column(pandas, value) or _describe_scalar(pandas, value)
        if parts is None or type(value).__module__.partition(".")[0] == "pandas":
            return parts
        # A subclass can have state of its own, next to the attributes that pandas uses.
        internal = {*pandas.DataFrame._internal_names_set, "_attrs"}
        return *parts, {name: item for name, item in getattr(value, "__dict__", {}).items() if name not in internal}
    return None


def _describe_numpy(numpy: Any, value: Any) -> tuple[object, ...] | None:
    if isinstance(value, numpy.dtype):
        return str(value), dict(value.metadata or {})
    if not isinstance(value, (numpy.ndarray, numpy.generic)):
        return None
    array = numpy.asarray(value)
    content: object
    if array.dtype.names:  # The bytes between the fields are arbitrary.
        content = [array[name] for name in array.dtype.names]
    elif array.dtype.hasobject:  # The bytes are memory addresses.
        content = array.ravel().tolist()
    elif array.dtype.char in "gG":  # Long doubles have arbitrary padding.
        content = array.ravel().astype(str).tolist()
    else:
        content = sha256(array.tobytes()).digest()
    state: object = None if type(value) is numpy.memmap else getattr(value, "__dict__", None)
    if state and type(value) is numpy.ma.MaskedArray:
        state = numpy.ma.getmaskarray(value), value.fill_value, value.hardmask
    return array.dtype, array.shape, content, state


def _describe_labeled(pandas: Any, value: Any) -> tuple[object, ...] | None:
    if isinstance(value, pandas.DataFrame):
        return value.columns, value.index, [column.array for _, column in value.items()], value.attrs
    if isinstance(value, pandas.Series):
        return value.name, value.index, value.array, value.attrs
    if isinstance(value, pandas.MultiIndex):
        return list(value.names), list(value.levels), list(value.codes)
    if isinstance(value, pandas.Index):
        return value.name, value.array, _describe_frequency(value)
    return None


def _describe_column(pandas: Any, value: Any) -> tuple[object, ...] | None:
    arrays = pandas.arrays
    if isinstance(value, pandas.Categorical):
        return value.categories, value.codes, value.ordered
    if isinstance(value, (arrays.DatetimeArray, arrays.TimedeltaArray, arrays.PeriodArray)):
        return repr(value.dtype), value.asi8, _describe_frequency(value)
    if isinstance(value, arrays.NumpyExtensionArray):
        return repr(value.dtype), value.to_numpy()
    if isinstance(value, pandas.api.extensions.ExtensionArray):
        return repr(value.dtype), value.tolist()
    return None


def _describe_scalar(pandas: Any, value: Any) -> tuple[object, ...] | None:
    if isinstance(value, (pandas.Timestamp, pandas.Timedelta)):
        return value.asm8, repr(value)
    if isinstance(value, pandas.Interval):
        return value.left, value.right, value.closed
    if isinstance(value, pandas.Period):
        return value.ordinal, value.freqstr
    return (repr(value),) if value is pandas.NA or value is pandas.NaT else None


def _describe_frequency(value: Any) -> tuple[object, ...]:
    frequency = getattr(value, "freq", None)
    return repr(frequency), getattr(frequency, "weekmask", None), getattr(frequency, "holidays", None)
