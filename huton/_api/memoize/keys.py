"""The keys of memoized calls.

A call's *basic key* covers the function's name and the values of the arguments. Calls with the same basic key can still
differ, for example in a captured variable, an argument's subclass or the order of a dict. Such a *variant* replaces the
second half of the digest. Invalidation deletes all variants of a basic key, so it does not depend on those details.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from operator import add
from types import FunctionType
from typing import Final

from huton._api.arguments import Key, key_bytes
from huton._api.memoize.methods import Receiver
from huton._api.memoize.names import captured_variables, has_unique_code, owns_name, qualified_name, script_of
from huton._api.memoize.values import PLAIN_TYPES, ExactEncoder, NoStableKey, encode, is_plain
from huton._util.system.annotations import signature_of
from huton.core.kv.limits import describe_value
from huton.errors import InvalidRequest

NAME_BYTES_MAX: Final = 200

DIGEST_CHARS: Final = 64
"""The length of the hexadecimal digest that ends each key."""

VARIANT_CHARS: Final = 32
"""How many characters at the end of the digest differ between variants."""

SHAPES_MAX: Final = 64
"""How many valid ways to pass its arguments a function remembers. Any other way is checked on each call."""

_NO_DEFAULT: Final = inspect.Parameter.empty


class Uncacheable(Exception):
    """No key can tell this call apart from others. The message says why, and what to do."""


class CallKeys:
    """Computes the key under which the result of a call to *function* is stored: ``prefix``, then a digest.

    *name* and *key* are the arguments of ``Bucket.memoize``.

    Attributes:
        is_named: whether the name identifies the function, whatever the function captures.
        takes_receiver: whether the first parameter is called ``self`` or ``cls``.
        key_length: the length of every key.

    Raises:
        InvalidRequest: *function* has no signature or no usable name, or *name* is invalid.
    """

    def __init__(self, function: Callable[..., object], name: Key | None, key: Callable[..., object] | None) -> None:
        encoded = key_bytes(_default_name(function) if name is None else name)
        if not 0 < len(encoded) <= NAME_BYTES_MAX:
            raise InvalidRequest(f"name has {len(encoded):,} bytes: expected 1 to {NAME_BYTES_MAX}")
        try:
            self._signature: Final = signature_of(function)
        except ValueError as error:
            raise InvalidRequest(f"cannot memoize this function: {error}") from None
        self.name: Final = encoded.decode(errors="replace")
        self.prefix: Final = encoded + b":"
        self.key_length: Final = len(self.prefix) + DIGEST_CHARS
        self.function: Final = function
        self.is_named: Final = name is not None or owns_name(function)
        self.takes_receiver: Final = next(iter(self._signature.parameters), None) in ("self", "cls")
        scope = getattr(function, "__qualname__", "").rpartition(".")[0]
        self._class_name: Final = "" if scope.endswith("<locals>") else scope
        self._key_function: Final = key
        self._parameters: Final = tuple(self._signature.parameters.values())
        self._has_plain_defaults: Final = all(map(_has_plain_default, self._parameters))
        self._is_variadic: Final = any(p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD) for p in self._parameters)
        self._encoded_names: Final = [encode(name) for name in self._signature.parameters]
        self._valid_shapes: Final[set[tuple[object, ...]]] = set()
        self._is_wrapper: Final = _is_wrapper(function)
        # All scripts have the same module name.
        script, code = script_of(function), getattr(inspect.unwrap(function), "__code__", None)
        self._script: Final = ExactEncoder().encode((script, code)) if name is None and script is not None else b""

    def identity(self) -> bytes:
        """Return what now sets the function apart from others of the same name. Raises ``Uncacheable``."""
        function = self.function
        if self.is_named:
            return self._script
        if (
            isinstance(function, FunctionType)
            and self._has_plain_defaults
            and not (self._script or vars(function) or any(captured_variables(function)))
            and has_unique_code(function)
        ):
            return b""
        encoder = ExactEncoder(has_key_function=self._key_function is not None)
        return _encode_exactly(encoder, function, "it captures", "a name= that is unique to this function")

    def key(self, args: tuple[object, ...], kwargs: Mapping[str, object], identity: bytes = b"") -> bytes:
        """Return the key of a call to the function whose ``identity()`` is *identity*.

        Raises:
            TypeError: the arguments do not match the function's signature.
            InvalidRequest: an argument has no stable key.
            Uncacheable: an argument holds something outside its fields that has no stable key.
        """
        if self._is_plain_call(args, kwargs):
            encoded = b"".join(map(add, self._encoded_names, map(encode, args), strict=False))
            return _variant(self.prefix + sha256(encoded).hexdigest().encode(), identity)
        parts = self._encode_call(args, kwargs)
        key, details = self._basic_key(parts), [identity]
        for index, (value, basic) in enumerate(parts):
            if basic and not is_plain(value):
                exact = _encode_exactly(ExactEncoder(), value, "an argument holds", "a key= that returns plain values")
                if not basic.endswith(exact):
                    details.append(b"%d %b" % (index, exact))
        # A wrapper can add or move arguments, so that f(1) and f(x=1) need not mean the same.
        if self._is_wrapper and self._key_function is None and not self._is_shortest_call(args, kwargs):
            details.append(b"spelling " + encode((len(args), *kwargs)))
        return _variant(key, b"".join(details))

    def prefixes(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> list[bytes]:
        """Return the prefixes of the keys that ``invalidate(*args, **kwargs)`` deletes."""
        if args and isinstance(args[0], Receiver):
            instance, args = args[0].instance, args[1:]
            calls = [(instance, *args)]
            if args and (isinstance(args[0], type(instance)) or self._is_receiver(args[0])):
                calls.append(args)  # The caller may have passed the instance itself.
        elif self.takes_receiver and self._class_name and not (args and self._is_receiver(args[0])):
            # Another decorator, above memoize, has bound the method but not ``invalidate``.
            return [self.prefix]
        else:
            calls = [args]
        prefixes, errors = [], []
        for call in calls:
            try:
                prefixes.append(self._basic_key(self._encode_call(call, kwargs))[:-VARIANT_CHARS])
            except Exception as error:
                errors.append(error)
        if not prefixes:
            raise errors[0]
        return prefixes

    def _is_plain_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bool:
        """Return whether the call passes a plain value to each parameter by position, which needs no binding."""
        return (
            not (kwargs or self._is_wrapper)
            and self._key_function is None
            and len(args) == len(self._parameters)
            and (len(args),) in self._valid_shapes
            and PLAIN_TYPES.issuperset(map(type, args))
        )

    def _is_receiver(self, value: object) -> bool:
        """Return whether *value* is an instance or a subclass of the class that defines the function."""
        kind = value if isinstance(value, type) else type(value)
        return any(base.__qualname__ == self._class_name for base in kind.__mro__)

    def _is_shortest_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bool:
        """Return whether all arguments are positional, and the last one does not repeat its default."""
        parameters = self._parameters
        if kwargs or not 0 < len(args) <= len(parameters) or parameters[len(args) - 1].default is _NO_DEFAULT:
            return not kwargs
        with suppress(NoStableKey, RecursionError):
            return encode(parameters[len(args) - 1].default) != encode(args[-1])
        return parameters[len(args) - 1].default is not args[-1]

    def _basic_key(self, parts: list[tuple[object, bytes]]) -> bytes:
        return self.prefix + sha256(b"".join([basic for _, basic in parts])).hexdigest().encode()

    def _encode_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> list[tuple[object, bytes]]:
        """Return the values that identify a call, each with its part of the basic key."""
        is_checked = self._key_function is not None and (len(args), *kwargs) in self._valid_shapes
        try:
            bound = () if is_checked else self._bind(args, kwargs)
        except TypeError:
            if not self._is_wrapper:
                raise
            bound = None
        if self._key_function is not None:
            value = self._key_function(*args, **kwargs)
            return [(value, self._encode_checked("the result of key=", value))]
        if bound is None:
            return [(value, self._encode_checked("an argument", value)) for value in (args, dict(kwargs))]
        return [(value, self._encode_argument(name, value)) for name, value in bound]

    def _bind(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> Iterable[tuple[str, object]]:
        """Return the name and the value of each parameter. Raises ``TypeError`` if the arguments do not match."""
        count, shape = len(args), (len(args), *kwargs)
        if shape in self._valid_shapes:
            return [
                (parameter.name, args[index] if index < count else kwargs.get(parameter.name, parameter.default))
                for index, parameter in enumerate(self._parameters)
            ]
        bound = self._signature.bind(*args, **kwargs)
        if not self._is_variadic and len(self._valid_shapes) < SHAPES_MAX:
            self._valid_shapes.add(shape)
        bound.apply_defaults()
        return bound.arguments.items()

    def _encode_argument(self, name: str, value: object) -> bytes:
        try:
            return encode(name) + self._encode_checked(f"the argument {name!r}", value)
        except InvalidRequest:
            # A default such as a sentinel object stands for "not passed".
            if value is self._signature.parameters[name].default:
                return b""
            raise

    def _encode_checked(self, description: str, value: object) -> bytes:
        try:
            return encode(value)
        except NoStableKey as error:
            [part] = error.args
            problem = f"{'is' if part is value else 'contains'} {describe_value(part)}, which has no stable key"
        except RecursionError:
            problem = "contains itself, or is nested too deeply"
        raise InvalidRequest(
            f"cannot memoize this call to {self.name}: {description} {problem}. "
            "Pass plain values, or give memoize a key= function that returns plain values"
        )


def _variant(key: bytes, details: bytes) -> bytes:
    """Return the variant of the basic *key* that has these *details*, if there are any."""
    return key[:-VARIANT_CHARS] + sha256(key + details).hexdigest()[:VARIANT_CHARS].encode() if details else key


def _default_name(function: Callable[..., object]) -> str:
    # Lambdas, bound methods and partial objects have no name that tells them apart.
    if inspect.ismethod(function) or getattr(function, "__name__", "<lambda>") == "<lambda>":
        raise InvalidRequest("cannot derive a name for a lambda, a bound method or a callable object: pass name=")
    return qualified_name(function)


def _is_wrapper(function: Callable[..., object]) -> bool:
    """Return whether the signature of *function* may be that of another function, which it calls."""
    if isinstance(function, partial):
        return _is_wrapper(function.func)
    return hasattr(function, "__signature__") or any(
        hasattr(called, "__wrapped__") for called in (function, type(function).__call__)
    )


def _has_plain_default(parameter: inspect.Parameter) -> bool:
    return parameter.default is parameter.empty or type(parameter.default) in PLAIN_TYPES


def _encode_exactly(encoder: ExactEncoder, value: object, subject: str, remedy: str) -> bytes:
    try:
        return encoder.encode(value)
    except NoStableKey as error:
        problem = f"{describe_value(error.args[0])}, which has no stable key"
    except Exception as error:  # For example, a list contains itself, or another thread is changing a dict.
        problem = f"a value that cannot be inspected ({error})"
    raise Uncacheable(f"{subject} {problem}. Give memoize {remedy}")
