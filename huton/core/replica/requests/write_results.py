"""The results and errors of writes, for callers. Each error states whether the write may have taken effect."""

from __future__ import annotations

from typing import Final

from huton.core.replica.sessions.table import ALREADY_ACKED, RESULT_CACHE_FULL
from huton.core.replica.write_types import Overtaken, SessionOver
from huton.core.statemachine import ENTRY_FULL
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import (
    NoLeader,
    OutcomeUnknown,
    Overloaded,
    RequestError,
    SessionExpired,
    StorageFull,
    command_failed,
)

_DONE: Final = OutcomeStatus.DONE
"""An alias for ``OutcomeStatus.DONE``, which saves an enum lookup on every write."""

OUTCOME_UNKNOWN_HINT: Final = "the write may have happened"


def result_from_outcome(outcome: WriteOutcome) -> bytes | RequestError:
    """Return the caller's result or error for a command that was applied, successfully or not."""
    if outcome.status is _DONE:
        return outcome.data
    if outcome.code == ALREADY_ACKED:
        return OutcomeUnknown(f"the result is no longer cached; {OUTCOME_UNKNOWN_HINT}")
    if outcome.code == RESULT_CACHE_FULL:
        return Overtaken("too many large results are waiting for this node's clients; nothing was written")
    if outcome.code == ENTRY_FULL:
        return Overtaken(outcome.message)
    return command_failed(outcome.code, outcome.message)


def overtaken_error() -> RequestError:
    return Overtaken("later writes from this node were applied first; this one was not written and can be retried")


def session_expired_error(*, attempt_lost: bool) -> RequestError:
    """Return the error for an expired session. *attempt_lost* is true if an earlier attempt has an unknown outcome."""
    if attempt_lost:
        return SessionExpired(f"the session expired and an earlier attempt got no reply; {OUTCOME_UNKNOWN_HINT}")
    return SessionOver("the session expired; this node has written nothing")


def disk_full_error(reason: str = "", *, attempt_lost: bool) -> RequestError:
    """Return the error for a full disk, with the leader's *reason* if it has given one.

    *attempt_lost* is true if an earlier attempt has an unknown outcome.
    """
    if attempt_lost:
        return OutcomeUnknown(f"the disk is full and an earlier attempt got no reply; {OUTCOME_UNKNOWN_HINT}")
    return StorageFull(reason or "the disk is full, or the storage quota or ulimit -v is reached; nothing was written")


def timeout_error(*, tried: bool, had_leader: bool) -> RequestError:
    """Return the error for a write that timed out.

    Args:
        tried: whether the write may be in some member's log.
        had_leader: whether a leader was available to accept it.
    """
    if tried:
        return OutcomeUnknown(f"timed out waiting for the result; {OUTCOME_UNKNOWN_HINT}")
    if had_leader:
        return Overloaded("timed out in the write queue because the disks are not keeping up; nothing was written")
    return NoLeader("no leader is reachable, or the leader cannot reach a quorum; nothing was written")
