"""Format the calls of simulated programs, and their values, as short readable text."""

from __future__ import annotations

import dataclasses
import io
import pickle
import re
from collections.abc import Iterable, Mapping, Sized
from datetime import date, datetime
from inspect import isroutine
from itertools import islice
from math import inf
from typing import Any, Final

import attrs
import msgspec

from huton._api.collections.handle import Handle
from huton._api.indexes import Index
from huton._runtime.backend.transactions.tracked_entries import TrackedEntry
from huton.sim.explain.format_commands import format_binary

TEXT_CHARS_MAX: Final = 100
"""The maximum number of characters that are shown of one string."""

VALUE_CHARS_MAX: Final = 240
"""The maximum number of characters that are shown of one argument, result or error."""

ITEMS_MAX: Final = 8
"""The maximum number of items that are shown of one collection."""

DEPTH_MAX: Final = 4
"""The maximum nesting depth that is shown."""

DECODED_BYTES_MAX: Final = 1 << 16
"""Binary values above this size are not decoded."""

ENTRY_FIELDS_OMITTED: Final = ("create_revision", "version")


def format_call(receiver: object, method: str, args: tuple[object, ...], kwargs: Mapping[str, object]) -> str:
    """Format a call like Python code, for example ``bucket('jobs').get('a')``."""
    target = _format_receiver(receiver)
    if method in ("__enter__", "__aenter__"):
        return f"enter {target}"
    if method in ("__exit__", "__aexit__"):
        cause = args[0] if args else None
        return f"exit {target}" + (f" on {cause.__name__}" if isinstance(cause, type) else "")
    if method in ("__next__", "__anext__"):
        return f"next({target})"
    texts = [_format_argument(value) for value in args[:ITEMS_MAX]] + ["..."] * (len(args) > ITEMS_MAX)
    texts += [f"{name}={_format_argument(value)}" for name, value in kwargs.items() if value is not None]
    return f"{target}{'' if method == '__call__' else f'.{method}'}({', '.join(texts)})"


def format_result(receiver: object, method: str, result: object) -> str:
    """Format the value that a call returned."""
    if method in ("__exit__", "__aexit__") or result is receiver:
        fence = getattr(result, "fence", None)
        return f"ok, fencing token {fence}" if fence else "ok"
    if method in ("set", "set_many", "compare_and_set", "__setitem__") and type(result) is not bool:
        # A write in a transaction has no revision yet, and returns 0.
        return f"ok, revision {result}" if type(result) is int and result else "ok"
    return _format_argument(result)


def format_error(error: BaseException) -> str:
    """Format an exception as its type and the first line of its message."""
    message = str(error).partition("\n")[0]
    return _shorten(f"{type(error).__name__}: {message}" if message else type(error).__name__, VALUE_CHARS_MAX)


def _format_receiver(receiver: object) -> str:
    """Format one of huton's objects by its kind and name, for example ``lock('report')``."""
    if isinstance(receiver, Handle):
        return _format_handle(receiver)
    kind = re.sub(
        r"(?<=[a-z])(?=[A-Z])", "_", re.sub("^(Coded|(Async)?(Page|Element))", "", type(receiver).__name__)
    ).lower()
    if kind == "job":
        return f"job({getattr(receiver, 'id', '')})"
    if kind == "bucket_within":
        kind = "bucket"
    kind = "iterator" if kind == "async_map" else kind.replace("transaction_", "transaction.")
    name = None if kind == "node" else getattr(receiver, "name", None)
    if isinstance(name, bytes):
        name = name.decode(errors="replace")
    return f"{kind}({name!r})" if isinstance(name, str) else kind


def _format_handle(handle: Handle[Any, Any]) -> str:
    """Format a handle as the call that returns it, for example ``bucket('app').as_set('tags')``."""
    class_name = type(handle).__name__
    owner = "transaction.bucket" if "Transaction" in class_name else "bucket_view" if "View" in class_name else "bucket"
    bucket, key = handle._target.bucket.decode(errors="replace"), handle.key.decode(errors="replace")
    return f"{owner}({bucket!r}).as_{re.sub('Stored|Transaction|View', '', class_name).lower()}({key!r})"


def _format_argument(value: object) -> str:
    try:
        return _shorten(_format(value, DEPTH_MAX), VALUE_CHARS_MAX)
    except Exception:  # A broken ``__repr__`` must not change the run.
        return f"<{type(value).__name__}>"


def _format(value: object, depth: int) -> str:  # noqa: PLR0911  # one case for each kind of value
    if isinstance(value, bytes | bytearray | memoryview):
        return _format_bytes(bytes(value), depth)
    if isinstance(value, str):
        return repr(_shorten(value, TEXT_CHARS_MAX))
    if isinstance(value, float):
        return repr(round(value, 3))
    if value is None or isinstance(value, int):
        return repr(value)
    if isinstance(value, date):
        return f"{type(value).__name__}({value})"
    if not depth:
        return "..."
    if isinstance(value, dict):
        pairs = (f"{_format(key, depth - 1)}: {_format(item, depth - 1)}" for key, item in value.items())
        return f"{{{_join(pairs, value)}}}"
    if isinstance(value, set | frozenset):
        return f"{{{_join(sorted(_format(item, depth - 1) for item in value), value)}}}" if value else "set()"
    if isinstance(value, list | tuple):
        items = _join((_format(item, depth - 1) for item in value), value)
        return f"[{items}]" if isinstance(value, list) else f"({items})"
    if isinstance(value, _Unpickled):
        return f"{type(value).__name__}({', '.join(_format(part, depth - 1) for part in value.parts)})"
    if isinstance(value, Index):
        return repr(value)
    if isinstance(value, map):
        return "iterator"
    if isroutine(value):
        return value.__name__
    if (fields := _fields_of(value)) is not None:
        shown = ", ".join(f"{name}={_format(item, depth - 1)}" for name, item in fields.items())
        return f"{type(value).__name__}({shown})"
    if type(value).__module__.partition(".")[0] == "huton":
        return _format_receiver(value)
    return re.sub(r" at 0x[0-9a-f]+", "", " ".join(repr(value).split()))


def _fields_of(value: object) -> dict[str, object] | None:
    """Return the fields of a data class, an attrs class or a msgspec struct, or None for any other value."""
    if isinstance(value, TrackedEntry):
        value = value._plain  # Showing its TTL must not count as a read of the transaction.
    if isinstance(value, msgspec.Struct):
        names = list(value.__struct_fields__)
    elif attrs.has(cls := type(value)):
        names = [field.name for field in attrs.fields(cls)]
    elif dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    else:
        return None
    fields = {name: getattr(value, name) for name in names if not name.startswith("_")}
    if type(value).__module__.partition(".")[0] == "huton" and "mod_revision" in fields:
        omitted = (*ENTRY_FIELDS_OMITTED, "ttl" if fields.get("ttl") == inf else "")
        return {name: item for name, item in fields.items() if name not in omitted}
    return fields


def _join(texts: Iterable[str], collection: Sized) -> str:
    more = len(collection) - ITEMS_MAX
    return ", ".join(islice(texts, ITEMS_MAX)) + (f", and {more} more" if more > 0 else "")


def _shorten(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[:length]}..."


def _format_bytes(data: bytes, depth: int) -> str:
    """Format *data* as text if it is text, or else as the value that it encodes with pickle or MessagePack."""
    text = data[: 4 * TEXT_CHARS_MAX].decode(errors="replace")[: TEXT_CHARS_MAX + 1]
    if "\ufffd" not in text and "".join(text.split()).isprintable():
        return f"b{_shorten(text, TEXT_CHARS_MAX)!r}"
    if depth and len(data) <= DECODED_BYTES_MAX:
        try:
            if data.startswith(pickle.PROTO) and data.endswith(pickle.STOP):
                return f"pickle({_format(_InertUnpickler(io.BytesIO(data)).load(), depth - 1)})"
            if isinstance(value := msgspec.msgpack.decode(data), dict | list | str):
                return f"msgpack({_format(value, depth - 1)})"
        except Exception:  # noqa: S110  # the data has another format
            pass
    return format_binary(data)


class _Unpickled:
    """Stands for an instance of a class that a pickle names, and keeps the data that the pickle passes to it."""

    parts: list[object]

    def __new__(cls, *args: object) -> Any:
        instance = super().__new__(cls)
        instance.parts = list(args)
        return instance

    def __setstate__(self, state: object) -> None:
        self.parts.append(state)

    def __setitem__(self, key: object, value: object) -> None:
        self.parts.append({key: value})

    def append(self, item: object) -> None:
        self.parts.append(item)


class _InertUnpickler(pickle.Unpickler):
    """Reads a pickle without importing the modules that it names, or running their code."""

    def find_class(self, module: str, name: str) -> Any:
        if module == "datetime" and name in ("date", "datetime"):
            # Their state is binary, so only the real classes can show it. The time zone is left out.
            real: Any = date if name == "date" else datetime
            return lambda state, *_: real(state)
        return type(name, (_Unpickled,), {})
