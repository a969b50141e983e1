"""``Limit``, and how the options of a task become the limiter of its runs."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from enum import Enum
from types import CodeType

import attrs

import huton
from huton._runtime.runs.limiters import Limiter, to_ns
from huton._runtime.runs.records import derive_id

__all__ = ["Limit", "declared_limiter", "limit_key"]


@attrs.frozen
class Limit:
    """A limit that several tasks can share. Returned by ``Tasks.limit``, whose arguments are its attributes."""

    name: str
    per_key: int | None
    total: int | None
    rate: tuple[int, float] | None


def declared_limiter(
    queue: str, limit: Limit, by: str | Callable[..., object] | None, *, is_rate_per_key: bool
) -> Limiter:
    """Return the limiter of a task in *queue*, without a key."""
    starts, seconds = limit.rate or (0, 0)
    numbers = [limit.per_key or 0, limit.total or 0, starts, to_ns(seconds), is_rate_per_key and bool(starts)]
    source = _describe(getattr(by, "__code__", type(by).__name__)) if callable(by) else by
    return Limiter(queue, limit.name, "", numbers, derive_id(queue, limit.name, source, *map(bool, numbers))[:12])


def _describe(code: object) -> object:
    """Return JSON that changes when a function is edited. The check before each start finds any other change."""
    if isinstance(code, CodeType):
        return [code.co_code.hex(), code.co_names, code.co_varnames, *map(_describe, code.co_consts)]
    return code if isinstance(code, str | int) else None


def limit_key(value: object) -> object:
    """Return a form of *value* that is the same in every process, and for an id and its text."""
    if isinstance(value, tuple):
        return [limit_key(each) for each in value]
    if isinstance(value, Enum):
        return limit_key(value.value)
    if not isinstance(value, str | int | uuid.UUID | None):
        raise huton.InvalidRequest(f"limit_by gives {value!r:.50}: expected a str, int, UUID, enum, None or a tuple")
    return None if value is None else str(value)
