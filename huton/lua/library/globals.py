"""The global variables that every run starts with."""

from __future__ import annotations

from huton.lua.library.base import BASE
from huton.lua.library.bits import BIT
from huton.lua.library.cjson import CJSON
from huton.lua.library.maths import MATH
from huton.lua.library.strings import STRING
from huton.lua.library.tables import TABLE
from huton.lua.values import Value

__all__ = ["standard_globals"]


def standard_globals() -> dict[bytes, Value]:
    """Return a new dictionary with the basic functions and the libraries."""
    libraries = {b"string": STRING, b"table": TABLE, b"math": MATH, b"bit": BIT, b"cjson": CJSON}
    return {**dict(BASE.table.items()), **{name: library.table for name, library in libraries.items()}}
