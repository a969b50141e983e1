"""Fenced writes (``holding=lock``): the state machine applies them only if the lock is still held."""

from __future__ import annotations

from typing import Protocol

from huton.base.text import quote_bytes
from huton.errors import InvalidRequest, LockLost
from huton.kv.conditions import LockHeld
from huton.kv.limits import check_lock_name, check_revision, describe_value

__all__ = ["FencingToken", "fencing_condition", "lock_lost_error"]


class FencingToken(Protocol):
    """The proof of holding a lock or a semaphore's permit: an acquired ``Lock``, or a copy of its two attributes.

    Any object with the same ``name`` and ``fence`` (the fencing token) will do. With these two values, another process
    can write on behalf of the holder.
    """

    @property
    def name(self) -> bytes | str:
        """The lock's name."""
        ...

    @property
    def fence(self) -> int:
        """The revision at which the lock was acquired."""
        ...


def fencing_condition(holding: FencingToken) -> LockHeld:
    """Return a transaction condition that is met only while the lock passed as *holding* is still held.

    Raises:
        InvalidRequest: *holding* has no valid ``name`` and ``fence`` (fencing token).
        LockLost: the lock was not acquired.
    """
    try:
        name, fence = check_lock_name(holding.name), check_revision(holding.fence)
    except AttributeError:
        raise InvalidRequest(
            f"holding is {describe_value(holding)}: expected a lock, or an object with a name and a fence"
        ) from None
    if not fence:
        raise LockLost(f"the lock or permit {quote_bytes(name)} was not acquired; nothing was written")
    return LockHeld(name, fence)


def lock_lost_error(condition: LockHeld) -> LockLost:
    """Return the ``LockLost`` error for a write that was rejected because the lock in *condition* is not held."""
    name = quote_bytes(condition.name)
    return LockLost(f"the lock or permit {name} is not held with the fence {condition.fence}; nothing was written")
