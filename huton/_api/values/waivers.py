"""Read a value that was valid when it was stored, although a check of the clock or of other data now fails.

Readers try all checks first. Types and fixed constraints, such as a maximum length, are never waived.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import date, datetime, time  # noqa: TID251  # reads no clock
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

REJECTIONS: Final = (ValueError, AssertionError)
"""What a validator raises to reject a value."""

VALIDATORS_MAX: Final = 256
"""How many lenient validators are cached. The least recently used one is dropped."""

current_waiver: Final[ContextVar[_Waiver | None]] = ContextVar("waiver", default=None)
"""A context variable, because the conversion passes through msgspec's hooks."""

# Any, throughout this module: the application's values and classes, and pydantic's core schemas.


class _Waiver(NamedTuple):
    validators: bool
    sent_at: float | None


@contextmanager
def waiving(*, validators: bool = False, sent_at: float | None = None) -> Iterator[None]:
    """In this block, waive pydantic's check that a time is in the future.

    Args:
        validators: also ignore the rejections of the application's validators and of ``__post_init__``.
        sent_at: for a value that its writer has not checked, the POSIX timestamp that such a time must follow.
    """
    token = current_waiver.set(_Waiver(validators, sent_at))
    try:
        yield
    finally:
        current_waiver.reset(token)


def waives_validators() -> bool:
    return (waiver := current_waiver.get()) is not None and waiver.validators


@lru_cache(VALIDATORS_MAX)
def lenient_validator(kind: Any, waiver: _Waiver) -> Any:
    """Return a ``SchemaValidator`` for the pydantic type *kind* that converts as usual, but applies the *waiver*."""
    schema = sys.modules["pydantic"].TypeAdapter(kind).core_schema
    return sys.modules["pydantic_core"].SchemaValidator(_relax(schema, waiver))


def _relax(schema: Any, waiver: _Waiver) -> Any:
    if type(schema) in (list, tuple):
        return type(schema)(_relax(each, waiver) for each in schema)
    if type(schema) is not dict:
        return schema
    if not isinstance(tag := schema.get("type"), str):  # The fields of a model, or the members of a union.
        return {key: _relax(each, waiver) for key, each in schema.items()}
    schema = {key: each if key in ("default", "metadata") else _relax(each, waiver) for key, each in schema.items()}
    followed_by = sys.modules["pydantic_core"].core_schema.no_info_after_validator_function
    if schema.get("now_op") == "future":
        del schema["now_op"]
        return followed_by(partial(_check_after, waiver.sent_at), schema, ref=schema.pop("ref", None))
    if waiver.validators and tag in ("function-before", "function-after", "function-wrap") and "schema" in schema:
        if isinstance(call := schema["function"], dict):
            call["function"] = partial(_tolerate, call["function"], tag == "function-wrap")
    elif tag == "model":
        build, reference = partial(_build, schema["cls"]), schema.pop("ref", None)
        schema.pop("post_init", None)
        schema.update(cls=_Fields, custom_init=False)
        return followed_by(build, schema, ref=reference)
    return schema


def _check_after(sent_at: float | None, value: date) -> date:
    moment = value if isinstance(value, datetime) else datetime.combine(value, time.min)
    if sent_at is not None and moment.timestamp() <= sent_at:
        raise ValueError("it was not in the future when it was sent")
    return value


def _tolerate(validator: Callable[..., Any], has_handler: bool, value: Any, *args: Any) -> Any:
    try:
        return validator(value, *args)
    except REJECTIONS:
        return args[0](value) if has_handler else value


class _Fields:
    """Takes the place of a model's class in a schema. Given the real class, pydantic would reuse its validator."""

    __slots__ = ("__dict__", "__pydantic_extra__", "__pydantic_fields_set__", "__pydantic_private__")


def _build(kind: Any, fields: Any) -> Any:
    model = object.__new__(kind)
    for name in _Fields.__slots__:
        if hasattr(fields, name):
            object.__setattr__(model, name, getattr(fields, name))
    model.model_post_init(None)
    return model
