"""Decides whether a name is enough to identify a function or class in the key of a memoized call.

Two things can share a name: a factory creates many, and a loop or a notebook defines a name again. In each module, only
the first one that memoize sees is identified by its name.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final
from weakref import WeakKeyDictionary, ref

# Any, throughout this module: a class, a function or another callable.

ANALYZED_MAX: Final = 1024
"""For how many functions the analysis of their bytecode is cached. The least recently used one is dropped."""

_owners: Final[WeakKeyDictionary[ModuleType, dict[tuple[str, str], Callable[[], object]]]] = WeakKeyDictionary()


def qualified_name(named: Any) -> str:
    """Return the module and the qualified name of *named*."""
    # In processes that multiprocessing spawns, the main module has another name.
    module = "__main__" if named.__module__ == "__mp_main__" else named.__module__
    return f"{module}.{named.__qualname__}"


def script_of(named: Any) -> str | None:
    """Return the file name of the script that defines *named*: "" in a notebook, and None in an imported module."""
    if getattr(named, "__module__", None) not in ("__main__", "__mp_main__"):
        return None
    return _file_name(getattr(sys.modules.get(named.__module__), "__file__", None) or "")


@lru_cache(1)
def _file_name(path: str) -> str:
    return PurePath(path).name


def is_global(value: Any) -> bool:
    """Return whether *value* can be imported by its name."""
    name = getattr(value, "__qualname__", None)
    if not isinstance(name, str) or "<locals>" in name:
        return False
    return _resolve(value, name) is value and _claim(value, "global", value)


def owns_name(function: Any) -> bool:
    """Return whether *function*, which is being decorated, is the one definition of its name in a module or class."""
    name, inner = function.__qualname__, inspect.unwrap(function)
    if (current := _resolve(function, name)) is not function:
        if not isinstance(inner, FunctionType) or inner.__code__.co_qualname != name or "<locals>" in name:
            return False
        # Decorators run before the name is assigned. A wrapper that is added later can be one of many.
        if inner is not function and current is not None and inspect.unwrap(current) is inner:
            return False
    return _claim(function, "memoized", function)


def has_unique_code(function: FunctionType) -> bool:
    """Return whether *function* is a nested function, and its enclosing function defines no other of that name."""
    code = function.__code__
    if code.co_qualname != function.__qualname__ or script_of(function) is not None:
        return False
    outer = getattr(inspect.unwrap(_resolve(function, code.co_qualname.partition(".<locals>")[0])), "__code__", None)
    found = [] if outer is None else [other for other in _nested_code(outer) if other.co_qualname == code.co_qualname]
    return found == [code] and _claim(function, "code", code)


def captured_variables(function: FunctionType) -> Iterator[tuple[str, object]]:
    """Yield the names and values of the variables of enclosing functions that can affect the result of *function*."""
    code = function.__code__
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        try:
            value = cell.cell_contents
        except ValueError:  # The variable is not assigned yet.
            continue
        if type(value) not in (list, int) or name in _variables_read(code):
            yield name, value


@lru_cache(ANALYZED_MAX)
def _variables_read(code: CodeType) -> frozenset[str]:
    """Return the captured variables that *code* uses other than in ``calls.append(...)`` or ``calls += 1``."""
    read = {name for nested in _nested_code(code) for name in nested.co_freevars}
    steps = list(dis.get_instructions(code))
    for index, step in enumerate(steps):
        if step.opname.startswith("LOAD") and step.opname.endswith("DEREF"):
            match [(later.opname, later.argrepr) for later in steps[index + 1 : index + 4]]:
                case [("LOAD_METHOD" | "LOAD_ATTR", _), *_] if steps[index + 1].argval == "append":
                    pass
                case [("LOAD_CONST" | "LOAD_SMALL_INT", _), ("BINARY_OP", "+="), ("STORE_DEREF", step.argval)]:
                    pass
                case _:
                    read.add(step.argval)
    return frozenset(read)


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested_code(constant)


def _resolve(named: Any, path: str) -> Any:
    """Return the attribute at the dotted *path* in the module of *named*, or None."""
    found = sys.modules.get(getattr(named, "__module__", ""))
    for part in path.split("."):
        found = getattr(found, part, None)
    return found


def _claim(named: Any, role: str, value: object) -> bool:
    """Return whether *value* is the first to have the name of *named* in *role*."""
    module = sys.modules.get(named.__module__)
    if not isinstance(module, ModuleType):
        return False
    reference = ref(value) if type(value).__weakrefoffset__ else lambda: value
    return _owners.setdefault(module, {}).setdefault((role, named.__qualname__), reference)() is value
