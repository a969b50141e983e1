"""The locks that make transactions run one at a time when they conflict on a key.

See ``huton._runtime.backend.transactions.turns``.

They are ordinary replicated locks with a reserved name prefix. They are advisory: no write checks whether they are
held. Lock listings omit them.
"""

from __future__ import annotations

from hashlib import blake2b
from itertools import islice
from typing import Final

import msgspec

from huton.core.kv.coordination.locks import is_abandoned, scan_locks
from huton.core.statemachine import StateReader

TURN_PREFIX: Final = b"\xff\x00huton turn"
"""The start of every turn lock's name. It is not valid UTF-8, so no lock that is named with a ``str`` has it."""

CONTENDED_MAX: int = 256
"""The maximum number of turn locks that one query examines. Callers notice the other locks only through conflicts."""

Subject = tuple[bytes, bytes] | tuple[bytes, bytes, bytes | None]
"""What transactions contend for: a key as (bucket, key), or the range of a scan as (bucket, start, stop)."""


def turn_lock_name(subject: Subject) -> bytes:
    """Return the name of the lock on which transactions queue when they contend for *subject*, a key or a range.

    The name contains a digest of the subject, because the subject itself may be too long for a lock name.
    """
    return TURN_PREFIX + blake2b(msgspec.msgpack.encode(subject), digest_size=12).digest()


def contended_locks(state: StateReader, now: int, token: bytes) -> list[bytes]:
    """Return the names of the locks on which the transactions of other clients are queuing.

    Transactions that conflict on a key queue on a lock for that key, so that they run one at a time. Such a lock is
    included if another client holds it or waits for it. *token* identifies the client that asks, and *now* is the
    current time on the cluster's replicated clock.
    """
    names = []
    for name, lock in islice(scan_locks(state, TURN_PREFIX), CONTENDED_MAX):
        if not name.startswith(TURN_PREFIX):
            break
        requesters = (lock.holder, *lock.queue) if now < lock.until else lock.queue
        if not is_abandoned(lock, now) and any(requester.token != token for requester in requesters):
            names.append(name)
    return names
