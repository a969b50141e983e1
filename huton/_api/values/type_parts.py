"""What a declared type says about the hidden fields of its values. See ``redaction``."""

from __future__ import annotations

from collections import abc, deque
from datetime import date, datetime, time, timedelta  # noqa: TID251  # reads no clock
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NotRequired, Required, Union, get_args, get_origin
from uuid import UUID  # noqa: TID251  # creates no random id

from typing_extensions import is_typeddict

from huton._api.values.classes import field_types, is_record, layout_of
from huton._api.values.pydantic_models import is_model, is_pydantic_dataclass
from huton._util.system.annotations import lazy_type

_LEAVES: Final = (None, ..., NoneType, bool, int, float, str, bytes, date, datetime, time, timedelta, Decimal, UUID)
_CONTAINERS: Final = (Union, UnionType, list, tuple, set, frozenset, deque, dict, abc.Sequence, abc.Mapping)

# Any, throughout this module: type expressions.


def is_transparent(kind: Any) -> bool:
    """Return whether the plain encoding of exactly a *kind* is known to hold no hidden field.

    The answer is False for each construct that is not listed here, so a gap costs time and stores no secret.
    """
    parts, seen = [kind], {id(kind)}
    for part in parts:
        if (inner := _transparent_parts(part)) is None:
            return False
        parts += _unseen(inner, seen)
    return True


def _transparent_parts(kind: Any) -> abc.Sequence[Any] | None:  # noqa: PLR0911  # one for each kind
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Literal or kind in _LEAVES or (isinstance(kind, type) and issubclass(kind, Enum)):
        return ()
    if origin in (Annotated, Required, NotRequired):
        return arguments[:1]
    if origin in _CONTAINERS:
        return arguments or None
    if is_model(kind):  # pydantic writes it, but a Page without the arguments of Page[X].
        return None if kind.__pydantic_generic_metadata__["args"] else ()
    if is_typeddict(kind):
        return list(field_types(kind).values())
    if is_record(kind) and not is_pydantic_dataclass(kind) and (layout := layout_of(kind)):
        return [*(field_types(kind).get(name, Any) for name in layout.names), *type.__subclasses__(kind)]
    return None


def parts_of(kind: Any, *, in_records: bool) -> list[Any]:
    """Return *kind* and the types in it, also behind aliases, bounds and keys. A tuple stands for its items."""
    parts, seen = [kind], {id(kind)}
    for part in parts:
        origin = get_origin(part) or part
        inner = [*(part if isinstance(part, tuple) else get_args(part))]
        if not isinstance(origin, type):
            inner += [lazy_type(origin, name) for name in ("__value__", "__supertype__", "__bound__")]
            inner += [] if in_records else [lazy_type(origin, "__constraints__") or None]  # Only one of them applies.
        elif is_typeddict(origin) or (in_records and is_record(origin)):
            inner += field_types(origin).values()
        inner += [origin] if in_records else []
        parts += _unseen(inner, seen)
    return parts


def _unseen(parts: abc.Sequence[Any], seen: set[int]) -> list[Any]:
    new = {id(each): each for each in parts if id(each) not in seen}
    seen.update(new)
    return list(new.values())
