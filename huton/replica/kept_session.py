"""One session as all members keep it, and its record in the state: see ``huton.replica.sessions``."""

from __future__ import annotations

from typing import Final

import attr
import msgspec

from huton.errors import CorruptRecord
from huton.wire import Outcome, OutcomeStatus

__all__ = ["SHORT_BYTES", "Session", "decode_session", "encode_session"]

SHORT_BYTES: Final = 256
"""Answers that are longer are counted."""


@attr.s(auto_attribs=True)
class Session:
    """One session.

    Invariant: ``answers`` holds what came of the commands from ``answered_below`` to ``last`` that were carried out.

    Attributes:
        used: cluster time of its last command.
        last: the highest sequence number that was carried out.
        answered_below: see ``encode_command``.
        long_bytes: of the answers that are not short.
    """

    used: int
    last: int = 0
    answered_below: int = 1
    answers: dict[int, Outcome] = attr.Factory(dict)
    long_bytes: int = 0

    def forget_below(self, answered_below: int) -> None:
        """The client has the answers to all commands with smaller numbers."""
        below = min(answered_below, self.last + 1)
        ended = []
        # They are in ascending order, and a client may have left out any many numbers between two.
        for number in self.answers:
            if number >= below:
                break
            ended.append(number)
        if self.long_bytes:
            self.long_bytes -= sum([_long_bytes(self.answers[number].data) for number in ended])
        for number in ended:
            del self.answers[number]
        self.answered_below = max(self.answered_below, below)


def _long_bytes(answer: bytes) -> int:
    """Return how long *answer* is, or 0 if it is short."""
    return len(answer) if len(answer) > SHORT_BYTES else 0


_Record = tuple[int, int, int, list[tuple[int, OutcomeStatus, bytes, str, str]]]
"""used, last, answered_below, and per answer its number and the fields of the outcome."""

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(_Record)


def encode_session(session: Session) -> bytes:
    """Return the record of *session*."""
    answers = [
        (number, outcome.status, outcome.data, outcome.code, outcome.message)
        for number, outcome in session.answers.items()
    ]
    return _encoder.encode((session.used, session.last, session.answered_below, answers))


def decode_session(key: bytes, record: bytes) -> Session:
    """Return the session in the *record* at *key*.

    Raises:
        CorruptRecord: it makes no sense.
    """
    try:
        used, last, answered_below, answers = _decoder.decode(record)
    except msgspec.DecodeError as error:
        raise CorruptRecord(f"state: session {key.hex()}: {error}") from error
    outcomes = {number: Outcome(status, data, code, message) for number, status, data, code, message in answers}
    long_bytes = sum([_long_bytes(data) for _, _, data, _, _ in answers])
    return Session(used, last, answered_below, outcomes, long_bytes)
