"""The global variables that every run starts with."""

from __future__ import annotations

from huton.core.lua.library.base import BASE
from huton.core.lua.library.bits import BIT
from huton.core.lua.library.builtin import Builtin, Library
from huton.core.lua.library.cjson import CJSON
from huton.core.lua.library.maths import MATH
from huton.core.lua.library.strings import STRING
from huton.core.lua.library.tables import TABLE
from huton.core.lua.runtime import Runtime
from huton.core.lua.values import Table, Value, show


def standard_globals() -> dict[bytes, Value]:
    """Return a new dictionary with the basic functions and the libraries."""
    libraries = {b"string": STRING, b"table": TABLE, b"math": MATH, b"bit": BIT, b"cjson": CJSON}
    return {**dict(BASE.table.items()), **{name: library.table for name, library in libraries.items()}}


def with_global_table(variables: dict[bytes, Value]) -> dict[bytes, Value]:
    """Return *variables* and ``_G``. All runs share that table, so its metatable finds the variables of each run."""
    table = Table.of(variables)
    table.set(b"_G", table)
    table.metatable = Library(__index=Builtin("__index", "ts", _find_variable)).table
    table.is_read_only = True
    return dict(table.items())


def _find_variable(runtime: Runtime, _table: Table, name: bytes) -> list[Value]:
    if name not in runtime.globals:
        runtime.check_implemented(name)
        runtime.has_position = True  # The error belongs to the Lua code that has indexed the table.
        raise runtime.error(f"Script attempted to access nonexistent global variable '{show(name)}'")
    return [runtime.globals[name]]
