"""Encode and decode the errors in RPC replies. Errors travel by class name, so the two sides may differ in version."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from huton import errors
from huton.core.replica import Overtaken, SessionOver
from huton.core.wire.rpc import ClientChallenge, ClientProof, ClientReply, compute_proof
from huton.errors import (
    CommandFailed,
    CorruptRecord,
    Fenced,
    HutonError,
    OversizedValue,
    RequestError,
    command_failed,
    stable_name,
)

FENCED: Final = "fenced"
"""The code of ``Fenced``, which an older client takes for ``NoLeader``."""

_ERRORS_BY_NAME: Final[Mapping[str, type[HutonError]]] = {
    **{name: kind for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, HutonError)},
    "Overtaken": Overtaken,
    "SessionOver": SessionOver,
}


def error_reply(id: int, error: Exception, revision: int) -> ClientReply:
    """Return the reply that reports *error* for request *id*, at *revision*."""
    if isinstance(error, CommandFailed):
        name = stable_name(error) if isinstance(error, OversizedValue) else "CommandFailed"
        return ClientReply(id, error=name, code=error.code, message=str(error), revision=revision)
    code = FENCED if isinstance(error, Fenced) else ""
    return ClientReply(id, error=stable_name(error), code=code, message=str(error), revision=revision)


def decode_error(reply: ClientReply) -> RequestError | CorruptRecord | None:
    """Return the error in *reply*, or None if the request succeeded."""
    if not reply.error:
        return None
    if reply.error == "CommandFailed":
        return command_failed(reply.code, reply.message)
    if reply.error == "InvalidRequest" and reply.code == OversizedValue.CODE:
        return OversizedValue(reply.message)
    if reply.error == "NoLeader" and reply.code == FENCED:
        return Fenced(reply.message)
    error = error_from_name(reply.error, reply.message)
    return error if isinstance(error, RequestError | CorruptRecord) else RequestError(f"{reply.error}: {reply.message}")


def solve_challenge(challenge: ClientChallenge, token: str | None) -> ClientProof:
    """Return the proof that the client knows *token*.

    Raises:
        NotCertified: *token* is None.
    """
    if token is None:
        raise errors.NotCertified(
            "this cluster requires a client token, but none was given: pass token=. If the members have only a "
            "password, pass that"
        )
    return ClientProof(compute_proof(token, challenge.nonce))


def error_from_name(name: str, message: str) -> HutonError:
    """Return an instance of the error class *name*, or a plain ``HutonError`` if this version has no such class."""
    kind = _ERRORS_BY_NAME.get(name)
    if kind is None or issubclass(kind, CommandFailed):
        return HutonError(f"{name}: {message}")
    return kind(message)
