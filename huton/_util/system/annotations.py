"""Read the signatures and annotations of the application's functions and classes.

An annotation may name a class that is defined later, or only for type checkers. ``inspect.signature`` then raises
``NameError``. Each annotation is evaluated alone, so that such a name does not affect the others.
"""

from __future__ import annotations

import inspect
import sys
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Annotated, Any, Final, NotRequired, ReadOnly, Required, TypeVar, get_args, get_origin, get_type_hints

# Any, throughout this module: the application's functions and classes, and type expressions.


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like ``inspect.signature``, but no annotation can make it fail. Pass those that you need to ``resolve``."""
    return _read(partial(inspect.signature, function, follow_wrapped=follow_wrapped), "annotation_format")


def resolve(owner: Any, annotation: object) -> Any:
    """Evaluate an *annotation* of the function or class *owner*. Return ``Any`` if it is missing, or if that fails."""
    if annotation is inspect.Parameter.empty:
        return Any
    if type(annotation) is type:
        return annotation
    with suppress(Exception):
        owner = _unwrap(owner)
        names, holder = getattr(owner, "__globals__", {}), SimpleNamespace(__annotations__={"it": annotation})
        parameters = {each.__name__: each for each in getattr(owner, "__type_params__", ())}
        if not isinstance(owner, type):
            return get_type_hints(holder, names, parameters, include_extras=True)["it"]
        # The module wins, because a field can have the name of its type. Only a class may use ``Final``.
        names = {**vars(owner), **getattr(sys.modules.get(owner.__module__), "__dict__", {})}
        return get_type_hints(type("Holder", (), vars(holder)), names, parameters, include_extras=True)["it"]
    return Any


def result_type(function: Callable[..., object]) -> Any:
    """Return the declared type of the result of *function*."""
    if isinstance(inner := _unwrap(function), type):
        return inner
    is_annotated = inspect.isroutine(inner)  # The annotations of another callable are those of its fields.
    return resolve(inner, _annotations_of(inner).get("return", Any)) if is_annotated else Any


def outermost_result_type(function: Any) -> Any:
    """Like ``result_type``, but prefer what a wrapper declares itself, and read the ``__call__`` of an object."""
    while isinstance(function, partial):
        function = function.func
    if isinstance(function, type):
        return function
    routine = function if inspect.isroutine(function) else type(function).__call__
    kind = resolve(routine, _annotations_of(routine).get("return", Any))
    is_open = kind is Any or isinstance(kind, TypeVar)
    return outermost_result_type(function.__wrapped__) if is_open and hasattr(function, "__wrapped__") else kind


def attribute_types(kind: type) -> dict[str, Any]:
    """Return the declared types of the attributes of the class *kind*, including inherited ones."""
    return {name: resolve(base, it) for base in reversed(kind.__mro__) for name, it in _annotations_of(base).items()}


def lazy_type(kind: Any, attribute: str, default: Any = None) -> Any:
    """Like ``getattr``, for the value of an alias or the bound of a type variable. Return ``Any`` if that fails."""
    try:
        return getattr(kind, attribute, default)
    except Exception:
        return Any


def unwrapped(kind: Any) -> Any:
    """Return the type that an alias, a ``NewType`` or a qualifier such as ``Final`` stands for, or else *kind* itself.

    This removes one layer. Code that follows an annotation calls it, instead of knowing these constructs.
    """
    origin = get_origin(kind) or kind
    if origin in (Annotated, Final, NotRequired, ReadOnly, Required):
        return (*get_args(kind), Any)[0]
    if isinstance(origin, type):
        return kind
    inner = lazy_type(origin, "__value__", getattr(origin, "__supertype__", kind))
    return kind if inner is kind else with_arguments(inner, kind)


def bare_type(kind: Any) -> Any:
    """Like ``unwrapped``, for all layers."""
    return kind if (inner := unwrapped(kind)) is kind else bare_type(inner)


def with_arguments(part: Any, generic: Any) -> Any:
    """Return *part* of the definition of a class or an alias, with the type arguments of *generic* filled in."""
    variables = getattr(get_origin(generic), "__parameters__", ())
    if not variables or not all(isinstance(each, TypeVar) for each in variables):
        return part
    arguments = dict(zip(variables, get_args(generic), strict=False))
    if isinstance(part, TypeVar):
        return arguments.get(part, part)
    used = getattr(part, "__parameters__", ()) if get_origin(part) else ()
    return part[tuple(arguments.get(each, each) for each in used)] if used else part


def _annotations_of(owner: Any) -> dict[str, Any]:
    return _read(partial(inspect.get_annotations, owner), "format")


def _read[T](read: Callable[..., T], keyword: str) -> T:
    """Call *read*, which takes the format of annotations as the argument *keyword*."""
    with suppress(Exception):  # For example, a class is generic only for type checkers.
        return read(**{keyword: Format.FORWARDREF})
    return read(**{keyword: Format.STRING})


def _unwrap(function: Any) -> Any:
    while isinstance(function, partial):
        function = function.func
    return inspect.unwrap(function) if hasattr(function, "__wrapped__") else function
