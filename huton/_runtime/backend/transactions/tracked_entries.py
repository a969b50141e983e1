"""The entries that a transaction returns. Their TTL counts as read only once the caller accesses it.

Changing a TTL does not change a key's revision, so each TTL needs a condition of its own. With one for every entry, a
scan would conflict with each renewal, and its commit would grow with the size of the range.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import itemgetter
from typing import Any

import attrs

# Any, throughout this module: ``KeyValue``, its subclass for collections, and the ``Entry`` of a coded bucket.


class TrackedEntry:  # noqa: PLW1641  # each subclass gets the hash of its entry
    """A copy of the entry *_plain*, which calls *_note_read* whenever its ``ttl`` is accessed. See ``track``."""

    __slots__ = ()
    _plain: Any
    _note_read: Callable[[], object]

    def __new__(cls, *args: object, **kwargs: object) -> Any:
        """Return a plain entry, for ``attrs.evolve`` and for decoders."""
        kind = cls.__bases__[1]
        return kind(*args, **kwargs) if args or kwargs else object.__new__(kind)

    @property
    def ttl(self) -> float:
        self._note_read()
        ttl: float = self._plain.ttl
        return ttl

    def _convert[E](self, function: Callable[[Any], E]) -> E:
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


def track[E](entry: E, note_read: Callable[[], object]) -> E:
    """Return an instance of the class of *entry* that equals it, and calls *note_read* when its TTL is accessed."""
    kind: Any = type(entry)
    tracked_class, slots = _tracked_class(kind)
    tracked: E = object.__new__(tracked_class)
    for slot in slots:  # Encoders read the slots directly.
        try:
            slot.__set__(tracked, slot.__get__(entry))
        except AttributeError:  # A collection has no value.
            continue
    object.__setattr__(tracked, "_plain", entry)
    object.__setattr__(tracked, "_note_read", note_read)
    return tracked


@cache
def _tracked_class(kind: Any) -> tuple[Any, list[Any]]:
    """Return a subclass that passes for *kind* with encoders, and the descriptors of its fields."""
    shared = {name: getattr(kind, name) for name in ("__module__", "__hash__", "__attrs_attrs__")}
    tracked_class = type(kind.__name__, (TrackedEntry, kind), {"__slots__": ("_note_read", "_plain"), **shared})
    return tracked_class, [getattr(kind, field.name) for field in attrs.fields(kind)]
