"""Helpers that the code generators share."""

from __future__ import annotations

import ast
from pathlib import Path
from typing import Final

Function = ast.FunctionDef | ast.AsyncFunctionDef

TEMPLATES: Final = Path(__file__).parent / "templates"
"""The directory of the Python files whose code the generators copy."""


def parse(source: str) -> list[ast.stmt]:
    return ast.parse(source.strip()).body


def template(name: str) -> list[ast.stmt]:
    """Return the statements of the template *name*. The caller may change them."""
    return parse((TEMPLATES / f"{name}.py").read_text())


def template_imports(name: str) -> list[str]:
    """Return the import statements of the template *name*, except those of names that the output defines."""
    imports = [ast.unparse(node) for node in template(name) if isinstance(node, (ast.Import, ast.ImportFrom))]
    return [line for line in imports if line.split()[1] not in ("__future__", "huton.aio", "huton.sync")]


def template_classes(name: str) -> dict[str, list[Function]]:
    """Return the methods of each class in the template *name*. Inherited methods come first."""
    classes: dict[str, list[Function]] = {}
    for node in template(name):
        if isinstance(node, ast.ClassDef):
            inherited = [method for base in node.bases for method in classes.get(ast.unparse(base), [])]
            classes[node.name] = inherited + [method for method in node.body if isinstance(method, Function)]
    return classes


def body_source(function: Function) -> str:
    return "\n".join(map(ast.unparse, function.body))


def parameter_types(function: Function) -> dict[str, str]:
    """Return the annotation of each parameter of *function* that has one."""
    parameters = [node for node in ast.walk(function.args) if isinstance(node, ast.arg)]
    return {each.arg: ast.unparse(each.annotation) for each in parameters if each.annotation}


def has_decorator(function: Function, name: str) -> bool:
    return any(ast.unparse(decorator) == name for decorator in function.decorator_list)


def without_protection(class_def: ast.ClassDef) -> list[ast.expr]:
    """Return the decorators for a class that delegates to *class_def*, and so needs no protection from Ctrl-C."""
    return [each for each in class_def.decorator_list if ast.unparse(each) != "protected_methods"]


def add_timeout(method: Function) -> None:
    """Give *method* the keyword parameter *timeout*, unless it has one."""
    if "timeout" not in [argument.arg for argument in method.args.kwonlyargs]:
        method.args.kwonlyargs.append(ast.arg("timeout", ast.parse("Seconds | None", mode="eval").body))
        method.args.kw_defaults.append(ast.Constant(None))
