"""Convert arguments and results to JSON values, and back to the types of their annotations."""

from __future__ import annotations

import base64
import pickle
from collections.abc import Callable
from functools import partial
from types import NoneType
from typing import Any

import huton
from huton._api.values.exact import HiddenField, Mode, check_type, dump_exact, dump_plain, load_accepted, warn_once
from huton._runtime.runs.records import Exact
from huton._util.system.annotations import outermost_result_type

# Any, throughout this module: the application's values, and type expressions.


def dump(
    subject: str, value: object, kind: Any, codec: str = "json", mode: Mode = "typed", *, is_guarded: bool = True
) -> Any:
    """Return *value* as JSON types or as an ``Exact``. Raises ``InvalidRequest`` unless ``load`` would restore it.

    If the run *is_guarded*, that error also reports a hidden field; see ``refuses_hidden_field``.
    """
    try:
        if codec == "pickle":
            return base64.b64encode(pickle.dumps(value, protocol=5)).decode()
        is_plain = codec == "plain-json"
        try:
            convert = dump_plain if is_plain else partial(dump_exact, keeps_hidden=codec == "exact-json")
            return Exact.join(*convert(value, kind, mode))
        except HiddenField as error:
            if is_guarded:
                raise
            warn_once(f"storing {subject} in full for a run of an earlier version, but new runs will fail: {error}")
            convert = dump_plain if is_plain else partial(dump_exact, may_lose=True)
            return Exact.join(*convert(value, kind, mode, keeps_hidden=True))
    except RecursionError:
        raise huton.InvalidRequest(f"cannot store {subject}: it contains itself, or is nested too deeply") from None
    except Exception as error:
        cause = error.with_traceback(None) if isinstance(error, HiddenField) else None
        raise huton.InvalidRequest(f"cannot store {subject}: {error}") from cause


def refuses_hidden_field(error: Exception) -> bool:
    """Return whether ``dump`` has raised *error* only because the value has a hidden field."""
    return isinstance(error.__cause__, HiddenField)


def check_result_type(function: object, subject: str, kind: Any, codec: str) -> None:
    """Raise ``InvalidRequest`` if ``dump_result`` would refuse the hidden fields of the declared result."""
    if kind is Any or is_decorated(function):
        kind = outermost_result_type(function)
    if codec in ("json", "plain-json") and kind not in (Any, None, NoneType, int, str):
        try:
            check_type(kind, is_plain=codec == "plain-json")
        except HiddenField as error:
            raise huton.InvalidRequest(f"cannot store {subject}: {error}") from None


def dump_result(
    function: object, subject: str, value: object, kind: Any, codec: str, *, is_guarded: bool = True
) -> Any:
    """Like ``dump``, for a result of *function*. A decorator may return another type than the annotation says."""
    try:
        return dump(subject, value, kind, codec, is_guarded=is_guarded)
    except huton.InvalidRequest as error:
        if refuses_hidden_field(error) or not is_decorated(function):
            raise
        return dump(subject, value, kind, codec, "unchecked", is_guarded=is_guarded)


def load(subject: str, data: Any, kind: Any, codec: str = "json", *, sent_at: float | None = None) -> Any:
    """Reverse ``dump``, or raise ``InvalidRequest``. For *sent_at*, see ``load_accepted``."""
    try:
        if codec == "pickle":
            return pickle.loads(base64.b64decode(data))  # noqa: S301  # the task's declaration asks for it
        return load_accepted(*Exact.split(data), kind, sent_at)
    except Exception as error:
        raise huton.InvalidRequest(f"{subject} does not match its declaration: {error}") from None


def loader(subject: str, data: Any, patch: Any, kind: Any, codec: str) -> Callable[[], Any]:
    """Return a function that does what ``load`` does as quickly as possible, and shares no part between its results."""
    copy = partial(pickle.loads, pickle.dumps(data))  # A fast deep copy of JSON types. It loads only its own bytes.
    if patch is not None:
        copy_patch = partial(pickle.loads, pickle.dumps(patch))
        return lambda: load(subject, Exact(copy(), copy_patch()), kind, codec)
    return copy if load(subject, data, kind, codec) is data else lambda: load(subject, copy(), kind, codec)


def is_decorated(function: object) -> bool:
    """Return whether *function* has the signature of another function that it wraps."""
    while isinstance(function, partial):
        function = function.func
    return hasattr(function, "__wrapped__")
