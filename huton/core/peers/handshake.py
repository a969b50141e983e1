"""Handshake helpers: convert between refusals and exceptions, and check frame kinds."""

from __future__ import annotations

from typing import Final

from huton.core.wire.frames import Frame, FrameKind
from huton.core.wire.handshake import Refusal, RefusalReason
from huton.errors import (
    DuplicateMember,
    FrameError,
    NameTaken,
    NotCertified,
    OutdatedCopy,
    RemoteError,
    WrongCluster,
)

ERRORS_BY_REASON: Final[dict[RefusalReason, type[RemoteError]]] = {
    RefusalReason.WRONG_CLUSTER: WrongCluster,
    RefusalReason.NAME_TAKEN: NameTaken,
    RefusalReason.NOT_CERTIFIED: NotCertified,
    RefusalReason.RUNS_ELSEWHERE: DuplicateMember,
    RefusalReason.OUTDATED: OutdatedCopy,
}
REASONS_BY_ERROR: Final = {error: reason for reason, error in ERRORS_BY_REASON.items()}


def error_from_refusal(refusal: Refusal) -> RemoteError:
    """Return the exception for a received *refusal*."""
    return ERRORS_BY_REASON.get(refusal.reason, RemoteError)(refusal.message)


def refusal_from_error(error: RemoteError) -> Refusal:
    """Return the refusal to send to a dialer that was rejected with *error*."""
    return Refusal(REASONS_BY_ERROR.get(type(error), RefusalReason.VERSION), str(error))


def expect_payload(frame: Frame, kind: FrameKind) -> bytes:
    """Return the payload of *frame*, which must be of the given *kind*.

    Raises:
        FrameError: the frame is of another kind.
    """
    if frame.kind is not kind:
        raise FrameError(f"expected a {kind.name} frame, got a {frame.kind.name} frame")
    return frame.payload
