"""List the Lua functions and the integer constants of the state machine."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

import attrs

import huton
from huton.core.kv.limits import Limits
from huton.core.kv.scripts.redis_api import EXTENDED_API_SINCE, REDIS, STRUCT_SINCE
from huton.core.lua.library.builtin import Builtin
from huton.core.lua.library.cjson_settings import CONFIGURABLE_CJSON
from huton.core.lua.library.cmsgpack import CMSGPACK
from huton.core.lua.library.globals import standard_globals
from huton.core.lua.library.structs import STRUCT
from huton.core.lua.values import Table
from tests.support.files import find_files

PACKAGE = Path(huton.__file__).parent
REPLICATED = ("core/kv", "core/lua", "core/statemachine", "core/replica/sessions")


def lua_functions(version: int) -> dict[str, Builtin]:
    """Return the functions that scripts have at the data *version*."""
    found = {name.decode(): value for name, value in standard_globals().items()} | {"redis": REDIS.table}
    if version >= EXTENDED_API_SINCE:
        found |= {"cjson": CONFIGURABLE_CJSON, "cmsgpack": CMSGPACK.table}
    if version >= STRUCT_SINCE:
        found["struct"] = STRUCT.table
    for library, table in list(found.items()):
        if isinstance(table, Table):
            found |= {f"{library}.{name.decode()}": value for name, value in table.items()}
    return {name: value for name, value in found.items() if isinstance(value, Builtin)}


def constants() -> dict[str, Path]:
    """Map each constant, as ``module.NAME``, to its file. The name has no package, so that the file can move.

    A field of ``Limits`` whose default has no constant counts as one, such as ``limits.work``.
    """
    limits = PACKAGE / "core/kv" / "limits.py"
    named = re.findall(r"(?m)^    (\w+): int = [A-Z]", limits.read_text())
    found = {f"limits.{name}": limits for name in attrs.fields_dict(Limits) if name not in named}
    for path in sorted(path for package in REPLICATED for path in find_files(PACKAGE / package, "**/*.py")):
        for name in re.findall(r"(?m)^([A-Z_0-9]+)(?:: \S+)? = ", path.read_text()):
            module = import_module(".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts))
            if type(getattr(module, name)) is int:
                found[f"{path.stem}.{name}"] = path
    return found
