"""The client's side of the handshake with a node, without I/O."""

from __future__ import annotations

from typing import Final

import attrs
import msgspec

from huton._runtime.rpc.errors import decode_error, error_from_name, solve_challenge
from huton.core.wire.rpc import (
    ClientChallenge,
    ClientKeepAlive,
    ClientMessage,
    ClientRefusal,
    ClientReply,
    ClientWelcome,
    NodeRequest,
    encode_client_frame,
    encode_hello,
)
from huton.errors import FrameError

STATUS_ID: Final = (1 << 63) - 2
"""The request id of ``STATUS_REQUEST``. The ids of calls count up from 1 and never reach it."""

STATUS_REQUEST: Final = encode_client_frame(NodeRequest(STATUS_ID, "status"))
"""Requests the cluster id and the member list from an older member, which omits them from its handshake."""


class _Member(msgspec.Struct):
    address: str


class _Status(msgspec.Struct):
    """The fields of ``NodeStatus`` that a client needs."""

    cluster_id: str | None
    leader: str | None
    members: list[_Member]


def merge_status(welcome: ClientWelcome, reply: ClientReply) -> ClientWelcome:
    """Return a copy of *welcome*, a member's handshake message, with the cluster id and the member list added.

    Both are taken from *reply*, the member's reply to ``STATUS_REQUEST``.

    Raises:
        HutonError: the reply is an error, or is malformed.
    """
    error = decode_error(reply)
    if error is not None:
        raise error
    try:
        status = msgspec.msgpack.decode(reply.data, type=_Status)
    except (msgspec.DecodeError, UnicodeDecodeError) as malformed:
        raise FrameError(f"malformed status reply: {malformed}") from None
    return attrs.evolve(
        welcome,
        cluster_id=status.cluster_id or "",
        members=tuple([member.address for member in status.members]),
        in_contact=status.leader is not None,
    )


class ClientHandshake:
    """The client's side of one handshake.

    The client sends ``hello``, and passes each incoming message to ``receive`` until ``welcome`` is set. The welcome is
    the message in which the member accepts the client and reports its status.

    Args:
        token: the cluster's client token, or None.
        pid: the client's process id.
        updates: whether the member should send a new welcome whenever its status changes.
        identify: whether the welcome must include the cluster id. Older members omit the id, so the client then
            requests it separately.

    Attributes:
        hello: the first frame to send.
        welcome: the result; None until the handshake is complete.
        is_legacy: whether the member is too old to include the cluster id in its welcome. Such a member sends no
            updates.
    """

    def __init__(self, token: str | None, pid: int, *, updates: bool = False, identify: bool = False) -> None:
        self.hello: Final = encode_hello(pid, updates=updates)
        self.welcome: ClientWelcome | None = None
        self.is_legacy = False
        self._token = token
        self._identify = identify
        self._incomplete: ClientWelcome | None = None

    def receive(self, message: ClientMessage) -> bytes:
        """Process *message*, and return the reply, which may be empty.

        Raises:
            HutonError: the node refuses the client, or breaks the protocol.
        """
        if isinstance(message, ClientRefusal):
            raise error_from_name(message.error, message.message)
        if isinstance(message, ClientChallenge):
            return encode_client_frame(solve_challenge(message, self._token))
        if isinstance(message, ClientWelcome):
            self.is_legacy = message.cluster_id is None
            if self.is_legacy and self._identify:
                self._incomplete = message
                return STATUS_REQUEST
            self.welcome = message
        elif isinstance(message, ClientReply) and self._incomplete is not None:
            self.welcome = merge_status(self._incomplete, message)
        elif not isinstance(message, ClientKeepAlive):
            raise FrameError(f"expected the member's handshake reply (ClientWelcome), got a {type(message).__name__}")
        return b""
