"""A deterministic, bounded interpreter for Lua 5.1. It imports nothing else from huton, and cannot reach the host.

``lexer`` and ``parser`` turn source text into the tree of ``syntax``, and ``compiler`` turns that tree into Python
closures. A ``Runtime`` holds the state of one run and enforces its limits. ``library`` has the standard functions::

    chunk = compile_chunk(b"return 6 * 7")
    assert Runtime(standard_globals(), fuel=1000).run(chunk.function) == [42.0]

A run depends only on its source and inputs: not on the platform, the locale, the Python version or the caller's stack.
Members replay stored scripts, so the results, the error messages and the fuel costs of a release must never change.
"""

from huton.core.lua.compiler import Chunk, compile_chunk
from huton.core.lua.library import standard_globals
from huton.core.lua.runtime import Function, Runtime
from huton.core.lua.values import LimitExceeded, LuaError, LuaSyntaxError, Table, Value

__all__ = [
    "Chunk",
    "Function",
    "LimitExceeded",
    "LuaError",
    "LuaSyntaxError",
    "Runtime",
    "Table",
    "Value",
    "compile_chunk",
    "standard_globals",
]
