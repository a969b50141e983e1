"""Read definitions, signatures and docstrings from huton's source files, for ``tools.reference_api``.

Nothing is imported, so the result depends neither on the version of Python nor on the installed packages.
"""

from __future__ import annotations

import ast
import re
import textwrap
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from tools.syntax import Function, has_decorator

ROOT: Final = Path(__file__).parents[1]

SIGNATURE_WIDTH: Final = 100


class Definition(NamedTuple):
    """A class, a function or an assignment, with the module that contains it.

    Attributes:
        overloads: the signatures that precede a function.
    """

    module: str
    node: ast.stmt
    docstring: str
    overloads: tuple[Function, ...] = ()


class Item(NamedTuple):
    """An entry of a docstring's section, such as ``ttl, label: see lock`` under ``Args``."""

    names: tuple[str, ...]
    text: str


class Docstring(NamedTuple):
    """The paragraphs of a docstring as they were written, and the items of each section."""

    paragraphs: list[str]
    sections: dict[str, list[Item]]


def parse_docstring(text: str) -> Docstring:
    """Split a docstring in Google's style."""
    parsed = Docstring([], {})
    for part in filter(None, text.split("\n\n")):
        if not (section := re.fullmatch(r"(?s)(Args|Attributes|Raises|Returns):\n(.*)", part)):
            parsed.paragraphs.append(part)
        elif section[1] == "Returns":
            parsed.paragraphs.append(f"**Returns:** {section[2]}")
        else:
            entries = (entry.partition(":") for entry in re.split(r"\n(?=\S)", textwrap.dedent(section[2])))
            items = [Item(tuple(names.split(", ")), " ".join(rest.split())) for names, _, rest in entries]
            parsed.sections[section[1]] = items
    return parsed


def definitions(module: str, body: list[ast.stmt]) -> dict[str, Definition]:
    """Return what the *body* of a module or class defines, by name."""
    found: dict[str, Definition] = {}
    overloads: dict[str, list[Function]] = {}
    for node, following in pairwise([*body, None]):
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) if has_decorator(node, "overload"):
                overloads.setdefault(name, []).append(node)
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                # A property's setter must not replace its getter.
                found.setdefault(
                    name, Definition(module, node, ast.get_docstring(node) or "", (*overloads.get(name, ()),))
                )
            case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
                docstring = ast.get_docstring(ast.Module([following], [])) if following else None
                found[name] = Definition(module, node, docstring or "")
    return found


@cache
def namespace(module: str) -> dict[str, Definition | tuple[str, str]]:
    """Map each global name of *module* to its definition, or to the module and name from which it is imported."""
    path = ROOT / module.replace(".", "/")
    text = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text(encoding="utf-8")
    if module == "huton.sync":  # Read it as if it postponed no import.
        names = ", ".join(namespace("huton._api.bridge.sync_names"))
        text = (
            text.replace("huton._api.", "\0").replace("_api.", "").replace("\0", "huton._api.")
            + f"from huton._api.bridge.sync_names import {names}"
        )
    tree = ast.parse(text)
    body = [each for node in tree.body for each in (node.body if isinstance(node, ast.If) else [node])]
    imports = [node for node in body if isinstance(node, ast.ImportFrom) and str(node.module).startswith("huton")]
    imported = {alias.asname or alias.name: (node.module, alias.name) for node in imports for alias in node.names}
    return imported | definitions(module, body) | {"__doc__": Definition(module, tree, ast.get_docstring(tree) or "")}


def find(module: str, name: str) -> Definition | None:
    """Return what *name* means in *module*, or None if huton does not define it."""
    found = namespace(module).get(name)
    return found if found is None or isinstance(found, Definition) else find(*found)


def bases(cls: Definition) -> Iterator[tuple[str, Definition | None]]:
    """Yield the name of each direct base class, with its definition if it belongs to huton."""
    for base in cls.node.bases:
        name = ast.unparse(base.value if isinstance(base, ast.Subscript) else base)
        yield name, find(cls.module, name)


def source(node: ast.expr) -> str:
    """Return an expression as text, with double quotes where possible."""
    text = ast.unparse(node)
    return text if '"' in text else text.replace("'", '"')


def default_source(module: str, node: ast.expr) -> str:
    """Return a default value as text. A numeric constant is replaced by its value, because users cannot look it up."""
    if isinstance(node, ast.Name) and (constant := find(module, node.id)) and hasattr(constant.node, "value"):
        text = source(constant.node.value)
        if re.fullmatch(r"[\d.<* ]+", text):
            return text
    return source(node)


def field_source(name: str, field: Definition) -> str:
    """Return an annotated attribute of a class as ``name: type = default``."""
    value, text = field.node.value, f"{name}: {source(field.node.annotation)}"
    if isinstance(value, ast.Call) and source(value.func) == "attrs.field":
        options = {keyword.arg: keyword.value for keyword in value.keywords}
        value = ast.Call(options["factory"], [], []) if "factory" in options else options.get("default")
    return text if value is None else f"{text} = {default_source(field.module, value)}"


def parameters(module: str, function: Function) -> list[str]:
    """Return the parts of a signature, including ``/`` and ``*``, but not ``self``."""

    def part(argument: ast.arg, default: ast.expr | None = None, stars: str = "") -> str:
        text = stars + argument.arg + (f": {source(argument.annotation)}" if argument.annotation else "")
        return text if default is None else f"{text} = {default_source(module, default)}"

    args = function.args
    positional = [*args.posonlyargs, *args.args]
    parts = list(map(part, positional, [None] * (len(positional) - len(args.defaults)) + args.defaults, strict=False))
    if args.posonlyargs:
        parts.insert(len(args.posonlyargs), "/")
    if args.vararg or args.kwonlyargs:
        parts.append(part(args.vararg, stars="*") if args.vararg else "*")
    parts += map(part, args.kwonlyargs, args.kw_defaults, strict=False)
    if args.kwarg:
        parts.append(part(args.kwarg, stars="**"))
    if positional and positional[0].arg in ("self", "cls"):
        del parts[: 2 if parts[1:2] == ["/"] else 1]
    return parts


def signatures(function: Definition) -> str:
    """Return the signature of a function, or its overloads if only they give the type of the result."""
    use_overloads = function.overloads and source(function.node.returns) in ("Any", "object")
    return "\n".join(
        signature(function.module, each) for each in (function.overloads if use_overloads else [function.node])
    )


def signature(module: str, function: Function) -> str:
    """Return a signature as the function's caller sees it, wrapped as ruff would."""
    start = f"{'async ' * isinstance(function, ast.AsyncFunctionDef)}def {function.name}("
    result = source(function.returns)
    if has_decorator(function, "asynccontextmanager") or has_decorator(function, "contextmanager"):
        start, result = start.removeprefix("async "), re.sub(r"^(Async)?Iterator", r"Abstract\1ContextManager", result)
    decorators = [f"@{name}" for name in ("classmethod", "staticmethod", "property") if has_decorator(function, name)]
    parts, end = parameters(module, function), f") -> {result}"
    for lines in ([start + ", ".join(parts) + end], [start, f"    {', '.join(parts)}", end]):
        if max(map(len, lines)) <= SIGNATURE_WIDTH:
            return "\n".join([*decorators, *lines])
    return "\n".join([*decorators, start, *(f"    {part}," for part in parts), end])
