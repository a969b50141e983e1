"""The type variables and defaults that ``huton.sync`` needs to define its classes before it imports the rest."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final, TypeVar

__all__ = ["MIRROR_BYTES_MAX", "MISSING", "K", "KeyT"]

# The type in which a bucket returns its keys.
if TYPE_CHECKING:
    import typing_extensions

    K = typing_extensions.TypeVar("K", bound=str | bytes, default=bytes)
elif sys.version_info >= (3, 13):
    K = TypeVar("K", bound=str | bytes, default=bytes)
else:  # Importing typing_extensions would make a script that reads one key a quarter slower.

    def _fill_in_default(alias: Any, arguments: tuple[object, ...]) -> tuple[object, ...]:
        return (*arguments, bytes) if alias.__parameters__.index(K) == len(arguments) else arguments

    K = TypeVar("K", bound=str | bytes)
    K.__default__, K.has_default, K.__typing_prepare_subst__ = bytes, lambda: True, _fill_in_default

KeyT = TypeVar("KeyT", bound=str | bytes)

MISSING: Final[Any] = object()
"""The default of an optional argument for which None is an ordinary value."""

MIRROR_BYTES_MAX: Final = 64 << 20
"""The default size limit of a mirror. A mirror that outgrows its limit stops, and its reads raise the error."""
