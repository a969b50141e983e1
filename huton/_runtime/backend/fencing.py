"""Fenced writes (``holding=``): the state machine applies them only if the lock or the job's lease is still held."""

from __future__ import annotations

from typing import Protocol

import attrs

from huton._util.public import public
from huton._util.text import quote_bytes
from huton.core.kv.conditions import LeaseHeld, LockHeld
from huton.core.kv.limits import check_lock_name, check_revision, describe_value
from huton.core.kv.queues.fields import QUEUE_NAME_BYTES_MAX
from huton.errors import InvalidRequest, LeaseLost, LockLost

Fence = LockHeld | LeaseHeld
"""The condition of a fenced write."""


class FencingToken(Protocol):
    """The proof of holding a lock or a semaphore's permit: an acquired ``Lock``, or a copy of its two attributes.

    Any object with the same ``name`` and ``fence`` (the fencing token) will do. With these two values, another process
    can write on behalf of the holder. A ``JobToken`` proves the lease of a job in the same way.
    """

    @property
    def name(self) -> bytes | str:
        """The lock's name."""
        ...

    @property
    def fence(self) -> int:
        """The revision at which the lock was acquired."""
        ...


@public("huton")
@attrs.frozen
class JobToken:
    """The fencing token of one delivery of a job, which ``Job.token`` returns. It can be sent to another process.

    A write with this token as *holding* raises ``LeaseLost``, and has no effect, once the lease has ended.

    Attributes:
        name: the name of the job's queue.
        fence: the revision at which the job was taken. It is higher for each later delivery of the job.
        id: the job's id.
    """

    name: bytes
    fence: int
    id: int


def fencing_condition(holding: FencingToken) -> Fence:
    """Return a transaction condition that is met only while the lock or lease passed as *holding* is still held.

    Raises:
        InvalidRequest: *holding* has no valid ``name`` and ``fence`` (fencing token).
        LockLost: the lock was not acquired.
    """
    try:
        name, fence = check_lock_name(holding.name), check_revision(holding.fence)
    except AttributeError:
        hint = ", such as job.token" if hasattr(holding, "token") else ""
        raise InvalidRequest(
            f"holding is {describe_value(holding)}: expected a lock, or an object with a name and a fence{hint}"
        ) from None
    if isinstance(holding, JobToken):
        if len(name) > QUEUE_NAME_BYTES_MAX:
            raise InvalidRequest(f"expected a queue name of 1 to {QUEUE_NAME_BYTES_MAX} bytes, got {len(name)}")
        return LeaseHeld(name, check_revision(holding.id), fence)
    if not fence:
        raise LockLost(f"the lock or permit {quote_bytes(name)} was not acquired; nothing was written")
    return LockHeld(name, fence)


def lock_lost_error(condition: Fence) -> LockLost | LeaseLost:
    """Return the error for a write that was rejected because the lock or lease in *condition* is not held."""
    name = quote_bytes(condition.name)
    if isinstance(condition, LeaseHeld):
        return LeaseLost(f"the lease of job {condition.id} of the queue {name} has ended; nothing was written")
    return LockLost(f"the lock or permit {name} is not held with the fence {condition.fence}; nothing was written")
