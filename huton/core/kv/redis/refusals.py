"""Tell huton's own refusals from the errors that Redis also gives.

After an error, Redis continues a transaction and keeps the earlier writes of a script. Programs are written for the
errors that Redis has: ``MULTI; LRANGE l 0 -1; DEL l; EXEC`` assumes that the read succeeds. So a *refusal*, which is a
failure that Redis would not have, aborts the whole transaction or script.
"""

from __future__ import annotations

from typing import Final

from huton.core.kv.redis.replies import GROUP_EXISTS, INVALID_ARGUMENT, NO_GROUP
from huton.core.kv.results import NOT_A_NUMBER
from huton.errors import CommandFailed, CompareFailed, NotAnInteger, WrongType

REFUSALS_ABORT_SINCE: Final = 10
"""The first data version in which every refusal aborts. Earlier versions treat most refusals as Redis' errors."""

_REDIS_CODES: Final = (
    INVALID_ARGUMENT,
    NOT_A_NUMBER,
    NO_GROUP,
    GROUP_EXISTS,
    NotAnInteger.CODE,
    WrongType.CODE,
    CompareFailed.CODE,
)
"""The codes of the failures that Redis also has. Any other code is a refusal."""


class Unsupported(CommandFailed):
    """Redis accepts the argument, but huton does not. Clients get the same *code* as for an invalid argument."""

    def __init__(self, message: str, code: str = INVALID_ARGUMENT) -> None:
        super().__init__(code, message)


def argument_error(message: str, *, redis_accepts: bool, code: str = INVALID_ARGUMENT) -> CommandFailed:
    """Return the exception for an argument that huton rejects, and that Redis may accept."""
    return Unsupported(message, code) if redis_accepts else CommandFailed(code, message)


def is_refusal(error: CommandFailed) -> bool:
    """Return whether *error*, as the state machine raised it, is a failure that Redis would not have."""
    return isinstance(error, Unsupported) or error.code not in _REDIS_CODES
