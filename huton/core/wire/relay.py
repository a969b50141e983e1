"""Messages for relaying traffic through a third member when two members cannot connect directly."""

from __future__ import annotations

from typing import Annotated, Final

import attrs
import msgspec

from huton.core.wire.codec import Codec
from huton.core.wire.frames import MEMBER_ADDRESSES_MAX
from huton.core.wire.handshake import ValidNodeId


@attrs.frozen
class ReachablePeers:
    """The peers to which the sender can currently send messages."""

    nodes: Annotated[tuple[ValidNodeId, ...], msgspec.Meta(max_length=MEMBER_ADDRESSES_MAX)]


@attrs.frozen
class RelayedMessage:
    """A message relayed through a third member. It is forwarded at most once.

    Attributes:
        source: the original sender.
        target: the final receiver.
        message: the payload of a MESSAGE frame.
    """

    source: ValidNodeId
    target: ValidNodeId
    message: bytes


RelayMessage = ReachablePeers | RelayedMessage

_CODEC: Final = Codec[RelayMessage]("relay message", {1: ReachablePeers, 2: RelayedMessage}, {})


def encode_relay(value: RelayMessage) -> bytes:
    """Encode *value* as the payload of a RELAY frame."""
    return _CODEC.encode(value)


def decode_relay(payload: bytes) -> RelayMessage:
    """Decode the payload of a RELAY frame.

    Raises:
        FrameError: the payload is malformed.
    """
    return _CODEC.decode(payload)
