"""How a task's function is called: its parameters, and whether it is async, also through its decorators.

``functools.wraps`` gives a wrapper the signature of the inner function, although the wrapper may add or remove
arguments, or run an async function to its end.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from functools import partial, wraps
from typing import Any, Final

import trio

import huton
from huton._util.system.annotations import resolve, signature_of
from huton._util.system.isolated_loop import is_isolated, running_loop
from huton.tasks._calls.runtimes import current_runtime
from huton.tasks._calls.values import check_result_type, dump, is_decorated, load

NO_LOOP_MESSAGES: Final = ("no running event loop", "no current event loop", "must be called from async context")
"""How asyncio and trio refuse a call from a thread without an event loop."""

_Arguments = tuple[list[Any], dict[str, Any]]

# Any, throughout this module: the arguments and results of tasks, and type expressions.


class Parameters:
    """Converts the arguments of *function*, which is the task *name*."""

    _is_result_checked = False  # A pickle of an earlier release lacks it.

    def __init__(
        self, function: Callable[..., Any], name: str, codec: str, is_workflow: bool, types: dict[str, Any]
    ) -> None:
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise huton.InvalidRequest("a task cannot be a generator function: use return instead of yield")
        self._function: Final = function
        self._name: Final = name
        self._codec: Final = codec
        self._types: Final = types  # The annotations that have been evaluated.
        self._inner = signature_of(function)
        self._outer: inspect.Signature | None = None
        if is_decorated(function):
            with suppress(ValueError):  # A wrapper that is written in C, such as that of ``functools.cache``.
                self._outer = signature_of(function, follow_wrapped=False)
        if is_workflow:
            self._outer = self._outer and _without_first(self._outer)
            if (inner := _without_first(self._inner) or self._outer) is None:
                raise huton.InvalidRequest("a workflow needs a first parameter for its context")
            self._inner = inner
        parameters = list(self._inner.parameters.values())
        self._positional: Final = parameters if all(it.kind <= it.POSITIONAL_OR_KEYWORD for it in parameters) else None

    @property
    def declaration(self) -> tuple[Callable[..., Any], dict[str, Any]]:
        """The arguments *function* and *types*."""
        return self._function, self._types

    @property
    def result_type(self) -> Any:
        return self._type("return", self._inner.return_annotation)

    def dump(self, args: Sequence[Any], kwargs: Mapping[str, Any], is_guarded: bool = True) -> _Arguments:
        """Return the arguments as they are stored. Raises ``InvalidRequest``."""
        convert = dump if is_guarded else partial(dump, is_guarded=False)
        try:
            return self._convert(convert, self._inner, args, kwargs)
        except huton.InvalidRequest:
            if self._outer is None or not self._may_differ(self._outer, args, kwargs):
                raise
            return self._convert(partial(convert, mode="unchecked"), self._outer, args, kwargs)

    def check_result_type(self) -> None:
        """Raise ``InvalidRequest`` if the codec refuses the declared type of the result."""
        if not self._is_result_checked:
            check_result_type(self._function, f"the result of {self._name}", self.result_type, self._codec)
            self._is_result_checked = True

    def load(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> _Arguments:
        """Reverse ``dump``."""
        is_inner = self._outer is None or _accepts(self._inner, args, kwargs)
        return self._convert(load, self._inner if is_inner or self._outer is None else self._outer, args, kwargs)

    def lacks_argument(self, args: Sequence[Any], kwargs: Mapping[str, Any], error: BaseException) -> bool:
        """Return whether a call that has raised *error* had an argument for which the function has no parameter."""
        if self._outer is None:
            return _has_surplus(self._inner, args, kwargs)
        if _has_surplus(self._outer, args, kwargs) and _has_surplus(self._inner, args, kwargs):
            return True
        # Only the call shows which arguments a wrapper passes on.
        name = re.escape(getattr(_layers(self._function)[-1], "__qualname__", ""))
        refusals = [f"got an unexpected keyword argument {re.escape(repr(each))}" for each in kwargs]
        if args:
            refusals.append("takes .* given")
        return type(error) is TypeError and any(re.match(rf"{name}\(\) {each}", str(error)) for each in refusals)

    def has(self, name: str) -> bool:
        return any(name in each.parameters for each in (self._inner, self._outer) if each is not None)

    def argument(self, name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> object:
        """Return the value of the parameter *name* in a call that ``dump`` has accepted."""
        for signature in (self._inner, self._outer):
            if signature is not None and name in signature.parameters and _accepts(signature, args, kwargs):
                (bound := signature.bind(*args, **kwargs)).apply_defaults()
                return bound.arguments[name]
        if name not in kwargs:
            raise huton.InvalidRequest(f"limit_by cannot find the argument {name!r} of {self._name}: pass it by name")
        return kwargs[name]

    def key(self, function: Callable[..., object], args: Sequence[Any], kwargs: Mapping[str, Any]) -> object:
        """Call *function*, the task's ``limit_by``, with these arguments, and with their defaults if it needs them."""
        with suppress(ValueError):  # A built-in function may have no signature.
            if not _accepts(signature_of(function), args, kwargs) and _accepts(self._inner, args, kwargs):
                (bound := self._inner.bind(*args, **kwargs)).apply_defaults()
                args, kwargs = bound.args, bound.kwargs
        try:
            return function(*args, **kwargs)
        except Exception as error:
            error.add_note(f"This is an error of the limit_by of {self._name}. Nothing was enqueued.")
            raise

    def _may_differ(self, outer: inspect.Signature, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Return whether arguments that the inner function refuses may still be right for its wrapper."""
        if not _accepts(self._inner, args, kwargs):
            return True
        named = [each.name for each in outer.parameters.values() if each.kind <= each.POSITIONAL_OR_KEYWORD]
        if named:
            return named != list(self._inner.parameters)[: len(named)]
        if not args or (shifted := _without_first(self._inner)) is None:
            return False
        with suppress(huton.InvalidRequest):  # The wrapper may pass the first argument itself.
            self._convert(dump, shifted, args, kwargs)
            return True
        return False

    def _convert(
        self, convert: Callable[..., Any], signature: inspect.Signature, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> _Arguments:
        positional = self._positional if signature is self._inner and not kwargs else None
        if positional is not None and len(args) == len(positional):  # The usual call needs no binding.
            return [self._converter(convert, each)(value) for each, value in zip(positional, args, strict=True)], {}
        try:
            bound = signature.bind(*args, **kwargs)
        except TypeError as error:
            raise huton.InvalidRequest(f"cannot call the task {self._name}: {error}") from None
        for name, value in bound.arguments.items():
            each = self._converter(convert, parameter := signature.parameters[name])
            if parameter.kind is parameter.VAR_POSITIONAL:
                bound.arguments[name] = tuple(map(each, value))
            elif parameter.kind is parameter.VAR_KEYWORD:
                bound.arguments[name] = {key: each(item) for key, item in value.items()}
            else:
                bound.arguments[name] = each(value)
        # Keyword arguments keep their names, so that a later version of the function may reorder them.
        named = dict(list(zip(signature.parameters, bound.args, strict=False))[len(args) :])
        return list(bound.args[: len(args)]), {**named, **bound.kwargs}

    def _converter(self, convert: Callable[..., Any], parameter: inspect.Parameter) -> Callable[[Any], Any]:
        name = parameter.name
        kind = self._type(name, parameter.annotation) if name in self._inner.parameters else Any
        return partial(convert, f"the argument {name!r} of {self._name}", kind=kind, codec=self._codec)

    def _type(self, name: str, annotation: object) -> Any:
        """Evaluate an annotation on first use, when the classes after the task's declaration exist too."""
        if name not in self._types:
            self._types[name] = resolve(self._function, annotation)
        return self._types[name]


def _without_first(signature: inspect.Signature) -> inspect.Signature | None:
    """Return what *signature* accepts after one positional argument, or None if it takes none."""
    parameters = list(signature.parameters.values())
    if not parameters or parameters[0].kind > inspect.Parameter.VAR_POSITIONAL:
        return None
    if parameters[0].kind is inspect.Parameter.VAR_POSITIONAL:
        return signature
    return signature.replace(parameters=parameters[1:])


def _accepts(signature: inspect.Signature, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    try:
        signature.bind(*args, **kwargs)
    except TypeError:
        return False
    return True


def _has_surplus(signature: inspect.Signature, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    """Return whether *signature* has no parameter for one of the arguments."""
    parameters = signature.parameters.values()
    kinds = [each.kind for each in parameters]
    free = [each for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD and each.name not in kwargs]
    if len(args) > len(free) and inspect.Parameter.VAR_POSITIONAL not in kinds:
        return True
    return not kwargs.keys() <= signature.parameters.keys() and inspect.Parameter.VAR_KEYWORD not in kinds


def is_async(function: Callable[..., Any]) -> bool:
    """Return whether a worker awaits ``adapt(function)``."""
    return any(map(_is_declared_async, _layers(function)))


def adapt(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return *function*, or an equivalent that is safe to await if it is a plain wrapper of an async function.

    Only a call shows whether such a wrapper returns the coroutine, or blocks until it has run the coroutine itself.
    """
    if _is_declared_async(function) or not is_async(function):
        return function

    @wraps(function)
    def adapted(*args: Any, **kwargs: Any) -> Any:
        call = partial(function, *args, **kwargs)
        return _await_wrapper(call) if is_in_event_loop() else call()

    return adapted


async def _await_wrapper(call: Callable[[], Any]) -> Any:
    try:
        value, changes = await current_runtime().offload(partial(_with_context_changes, call))
        for variable, content in changes:  # The wrapper may have set them for the coroutine that it returns.
            variable.set(content)
    except RuntimeError as error:
        if not any(message in str(error) for message in NO_LOOP_MESSAGES):
            raise
        value = call()  # The wrapper schedules the coroutine in the running loop.
    return await value if inspect.isawaitable(value) else value


def _with_context_changes(call: Callable[[], Any]) -> tuple[Any, list[tuple[ContextVar[Any], Any]]]:
    before, value = copy_context(), call()
    return value, context_changes(before, copy_context())


def context_changes(before: Context, after: Context) -> list[tuple[ContextVar[Any], Any]]:
    """Return the variables that have another value *after*, each with that value."""
    return [(key, item) for key, item in after.items() if key not in before or before[key] is not item]


def _layers(function: Any) -> list[Any]:
    layers = [function]
    while (inner := function.func if isinstance(function, partial) else getattr(function, "__wrapped__", None)) and (
        inner not in layers
    ):
        layers.append(function := inner)
    return layers


def _is_declared_async(function: object) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def is_in_event_loop() -> bool:
    """Return whether the caller runs in an event loop that can wait for a thread. A workflow's body cannot."""
    return trio.lowlevel.in_trio_task() if running_loop() is None else not is_isolated()
