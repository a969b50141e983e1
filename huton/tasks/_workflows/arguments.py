"""Digest the arguments of a step that could be the items of a set; see ``path_check``."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Any, Final

import msgspec

NUMBER: Final = re.compile(r"[0-9]+")

# Any, throughout this module: the functions and arguments of steps.


def digests_of(
    run_id: str, name: str, target: Any, args: Sequence[Any], kwargs: Mapping[str, Any], *, key: Callable[[str], str]
) -> list[str]:
    """Return the digests of the step *name*, which calls the function or the task's name *target*.

    The step's name and its idempotency *key* are left out, because they would hide that the other arguments have moved.
    A number in the name may be a counter or an item, so there is a digest with it and one without.
    """
    while isinstance(target, partial):
        target, args, kwargs = target.func, (*target.args, *args), {**target.keywords, **kwargs}
    digests = []
    with suppress(Exception):  # The arguments are the application's objects.
        values = [getattr(target, "__self__", None), *args, *map(kwargs.get, sorted(kwargs))]
        if (function := getattr(target, "__qualname__", "")).endswith("<lambda>"):
            values += [*(target.__defaults__ or ()), *(cell.cell_contents for cell in target.__closure__ or ())]
        values = [each if _is_value(each) else None for each in values]
        for index, each in enumerate(values):
            if type(each) is str and (each == name or (len(each) == len(run_id) and each == key(name))):
                values[index] = None
        unnumbered = [None if type(each) is int and str(each) in NUMBER.findall(name) else each for each in values]
        for kept in (values,) if unnumbered == values else (values, unnumbered):
            if any(each is not None for each in kept):
                data = _ENCODER.encode([run_id, target if type(target) is str else function, kept])
                digests.append(blake2b(data, digest_size=6).hexdigest())
    return digests


def _is_value(value: object) -> bool:
    """Return whether *value* hashes by its content, which therefore does not change."""
    return type(value).__hash__ not in (None, object.__hash__) and not callable(value)


def _describe(value: object) -> object:
    return (getattr(value, "__dict__", None) or str(value)) if _is_value(value) else None


_ENCODER: Final = msgspec.json.Encoder(enc_hook=_describe, order="deterministic")
