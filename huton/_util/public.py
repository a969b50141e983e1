"""Let a class report the module from which users import it, so that its file can move without breaking pickles."""

from __future__ import annotations

from collections.abc import Callable
from inspect import get_annotations
from typing import Any, Final

import attrs

DEFINED_IN: Final[dict[type, str]] = {}
"""The module that defines each public class that has been loaded."""


def public[C: type](module: str) -> Callable[[C], C]:
    """Return a decorator that makes tracebacks, ``repr`` and pickles name *module* for a class. Put it first.

    The types of the class's attributes must be defined before the class. ``inspect.getsource`` finds the methods of a
    decorated class, but not the class as a whole.
    """

    def decorate(cls: C) -> C:
        DEFINED_IN[cls] = cls.__module__
        # Later, ``get_type_hints`` and msgspec would look up the names of types in *module*.
        if annotations := get_annotations(cls, locals={}, eval_str=True):
            cls.__annotations__ = annotations
        cls.__module__ = module
        if attrs.has(cls) and "__setstate__" in vars(cls):
            _accept_earlier_pickles(cls)
        return cls

    return decorate


def _accept_earlier_pickles(cls: Any) -> None:
    """Give the fields that are missing from a pickle of an earlier release their defaults."""
    restore = cls.__setstate__

    def set_state(self: object, state: object) -> None:
        restore(self, state)
        for field in attrs.fields(cls):
            if field.default is not attrs.NOTHING and not hasattr(self, field.name):
                factory = getattr(field.default, "factory", None)
                object.__setattr__(self, field.name, factory() if factory else field.default)

    cls.__setstate__ = set_state
