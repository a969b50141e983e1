"""Let a module postpone its slow imports until it first uses one of their names."""

from __future__ import annotations

import builtins
import gc
import sys
from collections.abc import Callable, Mapping
from functools import partial
from operator import call
from types import FunctionType
from typing import Any, Final

from huton.errors import HutonError
from huton.system.imports import run_imports

__all__ = ["import_for_annotations", "import_now", "import_on_demand"]

TEST_RUNNERS: Final = ("pytest", "unittest")


class _Builtins(dict[str, object]):
    """The built-in names of one module. Python looks here for each name that the module's globals lack."""

    def __init__(self, namespace: dict[str, Any], import_names: Callable[[], Mapping[str, object]]) -> None:
        super().__init__(vars(builtins))
        self._namespace = namespace
        self._import_names = import_names
        self._names: Mapping[str, object] = {}

    def __missing__(self, name: str) -> object:
        return self.load()[name]

    def load(self, run: Callable[[Callable[[], Any]], Any] = run_imports) -> Mapping[str, object]:
        # Importing creates many objects and little garbage.
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            names = self._names = self._names or run(self._import_names)
        except OSError as error:  # For example, the process has no free descriptor.
            raise HutonError(f"cannot import the rest of huton: {error.strerror or error}") from error
        finally:
            if was_enabled:
                gc.enable()
        for each, value in names.items():
            self._namespace.setdefault(each, value)
        return names

    def get_module_attribute(self, name: str) -> object:
        if name in self._import_names.__code__.co_varnames:
            return self.load()[name]
        raise AttributeError(f"module {self._namespace['__name__']!r} has no attribute {name!r}")


def import_on_demand(namespace: dict[str, Any], import_names: Callable[[], Mapping[str, object]]) -> None:
    """Add the result of *import_names* to the globals *namespace* of a module when one of these names is first needed.

    This applies to the functions that the module defines after this call, to their annotations, and to the module's
    attributes. Afterwards the names are ordinary globals, and cost nothing extra.

    Args:
        import_names: a function that consists of import statements, and returns its ``locals()``.
    """
    fallback = _Builtins(namespace, import_names)
    namespace.update(__builtins__=fallback, __getattr__=fallback.get_module_attribute)


def import_now(namespace: dict[str, Any]) -> None:
    """Run the imports that ``import_on_demand`` has postponed for the module with the globals *namespace*."""
    namespace["__builtins__"].load()


def import_for_annotations(namespace: dict[str, Any]) -> None:
    """Call this at the end of a module that uses ``import_on_demand`` and has public functions.

    Since Python 3.14, ``typing.get_type_hints`` ignores a module's own built-in names. Reading a function's annotations
    must therefore cause the imports.

    Under a test runner, the imports run now. Later ones could bind what a test has mocked, and keep it.
    """
    if not sys.modules.keys().isdisjoint(TEST_RUNNERS):
        namespace["__builtins__"].load(call)
    if sys.version_info < (3, 14):
        return

    def annotate(original: Callable[[int], object], format: int, /) -> object:  # Python's name
        import_now(namespace)
        return original(format)

    own = [each for each in namespace.values() if getattr(each, "__module__", None) == namespace["__name__"]]
    for member in [*own, *[member for each in own if isinstance(each, type) for member in vars(each).values()]]:
        function = member.fget if isinstance(member, property) else member
        if isinstance(function, FunctionType) and (original := function.__annotate__) is not None:
            function.__annotate__ = partial(annotate, original)
