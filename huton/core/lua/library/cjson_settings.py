"""The functions that configure ``cjson``. A setting ends with its run, so runs cannot affect each other."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from huton.core.lua.library.builtin import BadArgument, Builtin, convert_argument
from huton.core.lua.library.cjson import CJSON, DEFAULT_SETTINGS, setting
from huton.core.lua.runtime import Runtime
from huton.core.lua.values import Table, Value, show

_SWITCH: Final = {b"off": False, b"on": True}
_COUNT: Final = range(1 << 31)

_ALLOWED: Final[Mapping[str, tuple[range | Mapping[bytes, Value], ...]]] = {
    "decode_invalid_numbers": (_SWITCH,),
    "decode_max_depth": (_COUNT[1:],),
    "encode_invalid_numbers": ({**_SWITCH, b"null": b"null"},),
    "encode_keep_buffer": (_SWITCH,),
    "encode_max_depth": (_COUNT[1:],),
    "encode_number_precision": (range(1, 15),),
    "encode_sparse_array": (_SWITCH, _COUNT, _COUNT),
}
"""The values that each parameter of each function accepts."""


def _configure(name: str, runtime: Runtime, *arguments: Value) -> list[Value]:
    """Change the parts of a setting whose argument is not nil, and return all its parts."""
    parts = list(setting(runtime, name))
    if len(arguments) > len(parts):
        raise BadArgument(len(parts) + 1, "found too many arguments")
    runtime.json_settings[name] = parts
    for at, argument in enumerate(arguments):
        if argument is not None:
            parts[at] = _parse(runtime, argument, at + 1, _ALLOWED[name][at])
    return [float(part) if type(part) is int else part for part in parts]


def _parse(runtime: Runtime, argument: Value, number: int, allowed: range | Mapping[bytes, Value]) -> Any:
    if isinstance(allowed, range):
        value = convert_argument(runtime, "i", argument, number)
        if value not in allowed:
            raise BadArgument(number, f"expected integer between {allowed[0]} and {allowed[-1]}")
        return value
    if type(argument) is bool:
        return argument
    option = convert_argument(runtime, "s", argument, number)
    if option not in allowed:
        raise BadArgument(number, f"invalid option '{show(option)}'")
    return allowed[option]


CONFIGURABLE_CJSON: Final = Table.of(
    dict(CJSON.table.items())
    | {name.encode(): Builtin(name, "*v", partial(_configure, name)) for name in DEFAULT_SETTINGS}
)
"""``cjson`` with these functions."""
CONFIGURABLE_CJSON.is_read_only = True
