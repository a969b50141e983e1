"""The entries that a transaction returns. Their TTL counts as read only once the caller accesses it.

Changing a TTL does not change a key's revision, so each TTL needs a condition of its own. With one for every entry, a
scan would conflict with each renewal, and its commit would grow with the size of the range.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import attrgetter, itemgetter
from typing import Any, TypeVar

E = TypeVar("E")

# Any, throughout this module: ``KeyValue``, its subclass for collections, and the ``Entry`` of a coded bucket.


class TrackedEntry:  # noqa: PLW1641  # each subclass gets the hash of its entry
    """Stands for the entry *_plain*, and calls *_note_read* whenever its ``ttl`` is accessed. See ``track``."""

    __slots__ = ()
    _plain: Any
    _note_read: Callable[[], object]

    key, value, create_revision, mod_revision, version, type, length = (
        property(attrgetter(f"_plain.{name}"))
        for name in ("key", "value", "create_revision", "mod_revision", "version", "type", "length")
    )

    def __new__(cls, *args: object, **kwargs: object) -> Any:
        return cls.__bases__[1](*args, **kwargs)  # For ``attrs.evolve``.

    @property
    def ttl(self) -> float:
        self._note_read()
        ttl: float = self._plain.ttl
        return ttl

    def _convert(self, function: Callable[[Any], E]) -> E:
        """Return ``function(entry)`` as a tracked entry, without reading the TTL."""
        return track(function(self._plain), self._note_read)

    def __eq__(self, other: object) -> bool:
        return bool(self._plain == other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __repr__(self) -> str:
        return repr(self._plain)

    def __reduce_ex__(self, protocol: Any) -> Any:
        self._note_read()
        return itemgetter(0), ((self._plain,),)  # A copy is a plain entry.


def track(entry: E, note_read: Callable[[], object]) -> E:
    """Return an instance of the class of *entry* that equals it, and calls *note_read* when its TTL is accessed."""
    kind: Any = type(entry)
    tracked: E = object.__new__(_tracked_class(kind))
    object.__setattr__(tracked, "_plain", entry)
    object.__setattr__(tracked, "_note_read", note_read)
    return tracked


@cache
def _tracked_class(kind: type) -> Any:
    return type(kind.__name__, (TrackedEntry, kind), {"__slots__": ("_note_read", "_plain"), "__hash__": kind.__hash__})
