"""The type variables and defaults that ``huton.sync`` needs to define its classes before it imports the rest."""

from __future__ import annotations

import sys
from typing import Any, Final

if sys.version_info >= (3, 13):
    from typing import TypeVar
else:
    from typing_extensions import TypeVar


ValueT = TypeVar("ValueT", default=bytes)
"""The type of a bucket's values."""

K = TypeVar("K", bound=str | bytes, default=bytes)
"""The type in which a bucket returns its keys."""

KeyT = TypeVar("KeyT", bound=str | bytes)

MISSING: Final[Any] = object()
"""The default of an optional argument for which None is an ordinary value."""

MIRROR_BYTES_MAX: Final = 64 << 20
"""The default size limit of a mirror. A mirror that outgrows its limit stops, and its reads raise the error."""
