"""Recognize huton's own errors after a nursery or a task group in the caller's code has wrapped them."""

from __future__ import annotations


def leaves(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group, or only *error*."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in leaves(each)]
    return [error]


def is_only(error: BaseException | None, kind: type[BaseException]) -> bool:
    """Return whether *error* is a *kind*, or a group that contains nothing else."""
    return error is not None and all(isinstance(each, kind) for each in leaves(error))
