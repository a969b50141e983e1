"""The payload format of COMMAND entries: a session registration, or commands with their sessions.

A node sends all writes that have accumulated as one entry, a *batch*. Each command in a batch succeeds or fails
independently. Until all members support batches, each command gets its own entry. docs/internals/formats.md describes
the bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Annotated, Final

import msgspec

from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome

REGISTER_SESSION: Final = b"\1"
"""The command that registers a session. Its result is the session id; see ``decode_session_id``."""

OPEN_CLIENT_SESSION: Final = b"\4"
"""The command that opens a session for a remote client.

The node that the client is connected to sends this command, using the node's own session. The result is the id of the
client's new session.
"""

_CLOSE_CLIENT_SESSION: Final = b"\5"
_CLIENT_SESSION_PREFIXES: Final = (OPEN_CLIENT_SESSION, _CLOSE_CLIENT_SESSION)

NO_SESSION: Final = 0
"""The session id for the leader's maintenance commands, which are not deduplicated."""

_COMMAND: Final = 2
_BATCH: Final = 3
_ENVELOPE: Final = Struct(">BQQQ")  # _COMMAND, session, sequence, acked_below

_Number = Annotated[int, msgspec.Meta(ge=0)]

SessionCommands = tuple[_Number, _Number, list[tuple[_Number, bytes]]]
"""One session's commands in a batch, as a tuple of three items.

1. The session id.
2. ``acked_below``: the client has received the results of all commands with lower sequence numbers.
3. The (sequence number, command) pairs, in ascending order.
"""

_OutcomeFields = tuple[OutcomeStatus, bytes, str, str]

_encoder: Final = msgspec.msgpack.Encoder()
_groups_decoder: Final = msgspec.msgpack.Decoder(list[SessionCommands])
_sequences_decoder: Final = msgspec.msgpack.Decoder(list[tuple[_Number, _Number, list[tuple[_Number, msgspec.Raw]]]])
_outcomes_decoder: Final = msgspec.msgpack.Decoder(list[_OutcomeFields])


def encode_open_client_session(owner: int, salt: int | None = None) -> bytes:
    """Return the command that opens a remote client's session for *owner*: a 16-bit number, or 0 for no owner.

    A *salt* of 64 random bits makes the id differ from those that the cluster issued before its disks were rolled back.
    """
    if salt is not None:
        return OPEN_CLIENT_SESSION + owner.to_bytes(2, "big") + salt.to_bytes(8, "big")
    return OPEN_CLIENT_SESSION + owner.to_bytes(2, "big") if owner else OPEN_CLIENT_SESSION


def encode_close_client_session(session: int) -> bytes:
    """Return the command that closes a remote client's *session*, if it exists."""
    return _CLOSE_CLIENT_SESSION + session.to_bytes(8, "big")


def is_client_session_command(command: bytes) -> bool:
    """Return whether *command* opens or closes a client session. State machine commands never use these prefixes."""
    return command.startswith(_CLIENT_SESSION_PREFIXES)


def encode_command(session: int, sequence: int, acked_below: int, command: bytes) -> bytes:
    """Wrap *command* in an envelope that names its session and sequence number.

    Args:
        session: the session id.
        sequence: 1 for the first command of the session.
        acked_below: the client has received the results of all commands with lower sequence numbers.
        command: the state machine command.
    """
    return _ENVELOPE.pack(_COMMAND, session, sequence, acked_below) + command


def encode_batch(groups: Sequence[SessionCommands]) -> bytes:
    """Encode all commands in *groups* as one batch envelope."""
    return bytes((_BATCH,)) + _encoder.encode(groups)


def is_batch(data: bytes) -> bool:
    """Return whether the entry payload *data* is a batch."""
    return data[0] == _BATCH


def decode_commands(data: bytes) -> list[SessionCommands] | None:
    """Return the commands in the envelope *data*, or None if it is not a valid envelope."""
    kind = data[:1]
    if kind == b"\2" and len(data) >= _ENVELOPE.size:
        _, session, sequence, acked_below = _ENVELOPE.unpack_from(data)
        return [(session, acked_below, [(sequence, data[_ENVELOPE.size :])])]
    if kind != b"\3":
        return None
    try:
        return _groups_decoder.decode(memoryview(data)[1:])
    except msgspec.DecodeError:
        return None


def all_commands_match(data: bytes, predicate: Callable[[bytes], bool]) -> bool:
    """Return whether all commands in the entry payload *data* satisfy *predicate*.

    Return True if *data* is a session registration.
    """
    if data == REGISTER_SESSION:
        return True
    groups = decode_commands(data)
    if groups is None:
        return False
    for _, _, commands in groups:
        for _, command in commands:
            if not predicate(command):
                return False
    return True


def last_sequences(data: bytes) -> list[tuple[int, int]]:
    """Return the id and the last sequence number of each session that has commands in the entry payload *data*.

    The commands are not copied.
    """
    if data[:1] == b"\2" and len(data) >= _ENVELOPE.size:
        _, session, sequence, _ = _ENVELOPE.unpack_from(data)
        return [(session, sequence)]
    if data[:1] != b"\3":
        return []
    try:
        groups = _sequences_decoder.decode(memoryview(data)[1:])
    except msgspec.DecodeError:
        return []
    return [(session, commands[-1][0]) for session, _, commands in groups if commands]


def pack_outcomes(data: bytes, outcomes: list[WriteOutcome]) -> WriteOutcome:
    """Combine the *outcomes* of all commands in the entry payload *data* into one outcome for the proposing node."""
    if data[0] != _BATCH:
        return outcomes[0]
    results = [(outcome.status, outcome.data, outcome.code, outcome.message) for outcome in outcomes]
    return WriteOutcome(OutcomeStatus.DONE, _encoder.encode(results))


def unpack_outcomes(result: WriteOutcome, count: int) -> list[WriteOutcome]:
    """Split the combined *result* of a batch into the outcomes of its *count* commands.

    If the result is corrupt, all outcomes are ``UNKNOWN``.
    """
    if result.status is not OutcomeStatus.DONE:
        return [result] * count
    try:
        outcomes = [WriteOutcome(*fields) for fields in _outcomes_decoder.decode(result.data)]
    except msgspec.DecodeError:
        outcomes = []
    return outcomes if len(outcomes) == count else [WriteOutcome(OutcomeStatus.UNKNOWN)] * count
