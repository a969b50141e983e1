"""Replace a function wherever it was stored before the simulation began, as in ``timer=time.monotonic``."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from types import CellType, FunctionType, MemberDescriptorType
from typing import Any, Final

_Place = tuple[Callable[[], Any], Callable[[Any], object]]
"""The getter and the setter of a variable that holds a function, or a tuple of default arguments."""


class StoredFunctions:
    """The default arguments, attributes, closures and dictionaries that hold the originals of *replacements*.

    Each replacement has its original in the attribute ``real``.
    """

    def __init__(self, replacements: Sequence[Any]) -> None:
        self._replacements: Final = replacements
        self._by_original: Final = {id(each.real): each for each in replacements}
        self._places: list[_Place] = []
        self._reference_counts: list[int] = []

    @contextmanager
    def patch(self) -> Iterator[None]:
        """Use the replacements inside the block."""
        # A search visits every object, so it is repeated only if the functions have gained or lost a reference.
        if self._reference_counts != self._count_references():
            self._places.clear()
            self._places.extend(self._find_places())
            self._reference_counts = self._count_references()
        self._replace(self._by_original)
        try:
            yield
        finally:
            self._replace({id(each): each.real for each in self._replacements})

    def _count_references(self) -> list[int]:
        return [sys.getrefcount(each.real) for each in self._replacements]

    def _replace(self, table: dict[int, Any]) -> None:
        for read, write in self._places:
            with suppress(AttributeError, KeyError, ValueError):  # The variable is read-only, or has been deleted.
                if id(value := read()) in table:
                    write(table[id(value)])
                elif type(value) is tuple:
                    write(tuple([table.get(id(item), item) for item in value]))

    def _find_places(self) -> Iterator[_Place]:
        own = {id(part) for each in self._replacements for part in (each, vars(each))}
        referrers = gc.get_referrers(*[each.real for each in self._replacements])
        holders = {id(each): each for each in referrers if id(each) not in own}
        for each in gc.get_objects():
            if type(each) is FunctionType:
                if id(each.__defaults__) in holders:
                    yield _attribute(each, "__defaults__")
            elif issubclass(type(each), type):
                # The interpreter caches class attributes, so it would miss a change to the dictionary itself.
                for part in gc.get_referents(each):
                    if type(part) is dict and holders.pop(id(part), None):
                        for name in self._keys(part):
                            yield partial(part.get, name), partial(type.__setattr__, each, name)
        for holder in holders.values():
            yield from self._places_in(holder)

    def _places_in(self, holder: Any) -> Iterator[_Place]:
        if type(holder) is dict:
            for key in self._keys(holder):
                yield partial(holder.get, key), partial(holder.__setitem__, key)
        elif type(holder) is CellType:
            yield _attribute(holder, "cell_contents")
        else:
            with suppress(AttributeError):
                yield from self._places_in(object.__getattribute__(holder, "__dict__"))
            for slot in [value for cls in type(holder).__mro__ for value in vars(cls).values()]:
                with suppress(AttributeError):
                    if type(slot) is MemberDescriptorType and id(slot.__get__(holder)) in self._by_original:
                        yield partial(slot.__get__, holder), partial(slot.__set__, holder)

    def _keys(self, mapping: dict[Any, Any]) -> list[Any]:
        return [key for key, value in mapping.copy().items() if id(value) in self._by_original]


def _attribute(owner: object, name: str) -> _Place:
    return partial(getattr, owner, name), partial(setattr, owner, name)
