"""The type variables and defaults that ``huton.sync`` needs to define its classes before it imports the rest."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from uuid import UUID  # noqa: TID251  # only a type


ValueT = TypeVar("ValueT", default=bytes)
"""The type of a bucket's values."""

K = TypeVar("K", default=bytes)
"""The type in which a bucket returns its keys."""

S = TypeVar("S", default=str | bytes, covariant=True)  # noqa: PLC0105  # the reference shows the name
"""The types that a bucket accepts as keys besides ``K``. It is ``Never`` if the keys are integers or tuples."""

KeyT = TypeVar("KeyT")
TextK = TypeVar("TextK", bound=str | bytes)
TupleK = TypeVar("TupleK", bound="int | UUID | tuple[Any, ...]")

MISSING: Final[Any] = object()
"""The default of an optional argument for which None is an ordinary value."""

MIRROR_BYTES_MAX: Final = 64 << 20
"""The default size limit of a mirror. A mirror that outgrows its limit stops, and its reads raise the error."""
