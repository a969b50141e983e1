"""Helpers that the code generators share."""

from __future__ import annotations

import ast
import textwrap

Function = ast.FunctionDef | ast.AsyncFunctionDef


def parse(source: str) -> list[ast.stmt]:
    return ast.parse(source.strip()).body


def has_decorator(function: Function, name: str) -> bool:
    return any(ast.unparse(decorator) == name for decorator in function.decorator_list)


def with_short_traceback(body: str) -> str:
    """Wrap the source *body*, so that the traceback of an ``InvalidRequest`` ends in the caller's own code.

    The error means that an argument is wrong, so huton's frames would only hide the line that matters.
    """
    indented = textwrap.indent(body.strip(), "    ")
    return f"try:\n{indented}\nexcept InvalidRequest as invalid:\n    invalid.__traceback__ = None\n    raise"


def add_timeout(method: Function) -> None:
    """Give *method* the keyword parameter *timeout*, unless it has one."""
    if "timeout" not in [argument.arg for argument in method.args.kwonlyargs]:
        method.args.kwonlyargs.append(ast.arg("timeout", ast.parse("float | None", mode="eval").body))
        method.args.kw_defaults.append(ast.Constant(None))
