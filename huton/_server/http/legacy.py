"""Conditional writes as compare-and-swap loops, for clusters with a member that is too old for transactions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from huton._runtime.backend.fencing import FencingToken
from huton._runtime.backend.submit import (
    ReadWriteBackend,
    linearizable_state,
    put,
    submit,
)
from huton._server.http.preconditions import (
    Preconditions,
    already_exists_error,
    check_if_match,
    not_found_error,
)
from huton.core.kv.commands import (
    Expire,
    check_key,
)
from huton.core.kv.keyspace import get_entry
from huton.core.kv.results import ChangeResult
from huton.errors import CompareFailed, Overloaded

T = TypeVar("T")

ATTEMPTS_MAX: Final = 8
"""Maximum number of attempts for a conditional write that is implemented as a read and a compare-and-swap."""


async def put_if(
    backend: ReadWriteBackend,
    bucket: bytes,
    key: bytes,
    value: bytes,
    condition: Preconditions,
    *,
    ttl: int | None,
    fencing_token: FencingToken | None,
) -> int:
    """Set *key* if *condition* holds, and return the revision of the write."""

    async def swap(expected: int) -> int:
        return await put(backend, bucket, {key: value}, ttl, expected_revision=expected, holding=fencing_token)

    return await _change_with_retries(backend, bucket, check_key(key), condition, swap, creates=True)


async def delete_if(
    backend: ReadWriteBackend, bucket: bytes, key: bytes, condition: Preconditions, fencing_token: FencingToken | None
) -> None:
    """Delete *key* if *condition* holds."""

    async def remove(expected: int) -> None:
        if not (await submit(backend, Expire(bucket, key, 0, None, expected), ChangeResult, fencing_token)).changed:
            raise CompareFailed("the key was modified or deleted")

    await _change_with_retries(backend, bucket, key, condition, remove)


async def _change_with_retries(
    backend: ReadWriteBackend,
    bucket: bytes,
    key: bytes,
    condition: Preconditions,
    change: Callable[[int], Awaitable[T]],
    *,
    creates: bool = False,
) -> T:
    """Make a conditional write: read the key, check *condition*, and write with compare-and-swap.

    Args:
        change: performs the write, given the expected revision.
        creates: *change* can create a missing key, and receives revision 0 in that case.
    """
    for _ in range(ATTEMPTS_MAX):
        entry = get_entry(await linearizable_state(backend), bucket, key)
        if entry is None and not creates:
            raise not_found_error()
        check_if_match(condition, None if entry is None else entry.mod_revision)
        if entry is not None and condition.violates_if_none_match(entry.mod_revision):
            raise already_exists_error()
        try:
            return await change(entry.mod_revision if entry else 0)
        except CompareFailed:
            continue  # Another client wrote first, but the condition may still hold.
    raise Overloaded("the key kept changing concurrently; retry the request")
