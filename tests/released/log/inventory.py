"""List the Lua functions and the integer constants of the state machine."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

import huton
from huton.kv.scripts.redis_api import REDIS
from huton.lua.library.builtin import Builtin
from huton.lua.library.globals import standard_globals
from huton.lua.values import Table

PACKAGE = Path(huton.__file__).parent
REPLICATED = ("kv", "lua", "statemachine", "replica/sessions")


def lua_functions() -> dict[str, Builtin]:
    found = {name.decode(): value for name, value in standard_globals().items()} | {"redis": REDIS.table}
    for library, table in list(found.items()):
        if isinstance(table, Table):
            found |= {f"{library}.{name.decode()}": value for name, value in table.items()}
    return {name: value for name, value in found.items() if isinstance(value, Builtin)}


def constants() -> dict[str, Path]:
    """Map each constant, as ``module.NAME``, to its file. The name has no package, so that the file can move."""
    found = {}
    for path in sorted(path for package in REPLICATED for path in (PACKAGE / package).rglob("*.py")):
        for name in re.findall(r"(?m)^([A-Z_0-9]+)(?:: \S+)? = ", path.read_text()):
            module = import_module(".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts))
            if type(getattr(module, name)) is int:
                found[f"{path.stem}.{name}"] = path
    return found
