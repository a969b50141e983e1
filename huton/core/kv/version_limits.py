"""Check the size of a command against the limits of an earlier data version.

The decoder knows only the newest limits. Older members cannot decode a command that exceeds theirs, so every member
must fail such a command until the cluster has upgraded.
"""

from __future__ import annotations

from functools import cache
from typing import Any, Final

import msgspec
from msgspec import inspect

from huton.core.kv import limits

_V9_LENGTHS: Final = {
    (tuple, limits.KEYS_MAX): (limits.V9_KEYS_MAX, "keys or elements"),
    (tuple, limits.WORDS_MAX): (limits.V9_WORDS_MAX, "words"),
    (bytes, limits.KEY_BYTES_MAX): (limits.V9_KEY_BYTES_MAX, "bytes in a key"),
    (bytes, limits.KEY_BYTES_MAX + 1): (limits.V9_KEY_BYTES_MAX + 1, "bytes in the bound of a range"),
}
"""Maps the type and the maximum length of a field to its maximum up to data version 9, and to what that counts."""


def exceeded_v9_limit(command: msgspec.Struct) -> str | None:
    """Describe the first field of *command* that is too long for data version 9, or return None."""
    for field in _fields(type(command)):
        if reason := _check(getattr(command, field.name), field.type):
            return reason
    return None


@cache
def _fields(struct: type) -> tuple[inspect.Field, ...]:
    kind = inspect.type_info(struct)
    assert isinstance(kind, inspect.StructType)
    return kind.fields


def _check(value: object, kind: Any) -> str | None:
    if isinstance(value, msgspec.Struct):
        return exceeded_v9_limit(value)
    if not isinstance(value, bytes | tuple):
        return None
    limit = _V9_LENGTHS.get((type(value), getattr(kind, "max_length", 0)))
    if limit is not None and len(value) > limit[0]:
        return f"expected at most {limit[0]:,} {limit[1]}, got {len(value):,}"
    if isinstance(kind, inspect.UnionType):
        reasons = [_check(value, option) for option in kind.types]
    elif isinstance(kind, inspect.VarTupleType):
        reasons = [_check(item, kind.item_type) for item in value]
    elif isinstance(kind, inspect.TupleType):
        reasons = list(map(_check, value, kind.item_types, strict=False))
    else:
        return None
    return next(filter(None, reasons), None)
