"""Find the Lua scripts in installed packages, so that the repository needs no copy of them."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Final

__all__ = ["find_scripts"]

LUA: Final = re.compile(r"\bredis\.p?call\(")

PLACEHOLDERS: Final = {"self.job_class.redis_job_namespace_prefix": "rq:job:", "Result.get_key('')": "rq:results:"}
"""The values of the expressions in scripts that are f-strings."""

FRAGMENTS: Final = ("huey.storage:LEASE_LUA", "huey.storage:pop_lua", "huey.storage:push_lua")
"""Lua that runs only as a part of other scripts."""

HUEY_TEMPLATES: Final = {"huey.storage:LEASE_RESERVE_LUA": "pop_lua", "huey.storage:DLQ_REQUEUE_LUA": "push_lua"}
"""The attribute of a storage class that completes each script. A second variant has the suffix ``:priority``."""


def find_scripts(package: str) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the text of each script in *package*. A name is ``MODULE:VARIABLE``, or ``PACKAGE:FILE``."""
    root = Path(import_module(package).__path__[0])
    for path in sorted(root.rglob("*.lua")):
        yield f"{package}:{path.name}", path.read_bytes()
    for path in sorted(root.rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if LUA.search(source):
            module = ".".join(path.relative_to(root.parent).with_suffix("").parts).removesuffix(".__init__")
            yield from _scripts_in_module(module, ast.parse(source))


def _scripts_in_module(module: str, tree: ast.Module) -> Iterator[tuple[str, bytes]]:
    unclaimed = {node for node in ast.walk(tree) if isinstance(node, ast.Constant) and LUA.search(str(node.value))}
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign) and unclaimed.intersection(ast.walk(node)):
            unclaimed.difference_update(ast.walk(node))
            variable = ast.unparse(node.targets[0])
            if (name := f"{module}:{variable}") in FRAGMENTS:
                continue
            text = getattr(import_module(module), variable) if node in tree.body else _evaluate(node.value)
            if name in HUEY_TEMPLATES:
                storage, attribute = import_module(module), HUEY_TEMPLATES[name]
                yield f"{name}:priority", (text % getattr(storage.PriorityRedisStorage, attribute)).encode()
                text %= getattr(storage.RedisStorage, attribute)
            yield name, text if isinstance(text, bytes) else text.encode()
    assert not unclaimed, f"{module} has Lua outside an assignment, at line {min(node.lineno for node in unclaimed)}"


def _evaluate(node: ast.expr) -> str | bytes:
    match node:
        case ast.Call(func=ast.Attribute(value=text, attr="encode")):
            return _evaluate(text)
        case ast.JoinedStr(values=parts):
            return "".join(map(_evaluate, parts))
        case ast.FormattedValue(value=expression):
            return PLACEHOLDERS[ast.unparse(expression)]
    return ast.literal_eval(node)
