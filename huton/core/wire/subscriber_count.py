"""The messages with which members count each other's subscribers; see ``huton.core.replica.subscriber_count``."""

from __future__ import annotations

import enum
from typing import Final

import attrs

from huton.core.raft.types import NodeId

SUBSCRIBER_COUNT_SINCE: Final = 10
"""The first data version at which all members accept these messages. An older member would disconnect."""


class CensusKind(enum.IntEnum):
    """What a query counts. The numbers are part of the wire format: never reuse one.

    Attributes:
        RECEIVERS: the subscriptions that match each named channel, including those with a pattern.
        SUBSCRIBERS: the subscribers of each named channel.
        CHANNELS: the subscribers of each channel that matches the named pattern.
        PATTERNS: the subscribers of each pattern.
        SHARD_SUBSCRIBERS, SHARD_CHANNELS: like SUBSCRIBERS and CHANNELS, for shard channels. From data version 11.
    """

    RECEIVERS = 0
    SUBSCRIBERS = 1
    CHANNELS = 2
    PATTERNS = 3
    SHARD_SUBSCRIBERS = 4
    SHARD_CHANNELS = 5


@attrs.frozen(kw_only=True)
class CensusQuery:
    """A request for one page of the receiver's own counts.

    Attributes:
        epoch: a random id of the sender's process.
        id: identifies the count within that process.
        start: the lowest name that the page may have.
    """

    epoch: int
    id: int
    kind: CensusKind
    names: tuple[bytes, ...] = ()
    start: bytes = b""


@attrs.frozen(kw_only=True)
class CensusReply:
    """The reply to a ``CensusQuery``, whose *epoch*, *id* and *start* it repeats.

    Attributes:
        counts: the names whose count is not 0, with their counts.
        next: the start of the next page, or None after the last page.
        absent: the members that have been cut off for too long to have subscribers. Only a leader names any.
    """

    epoch: int
    id: int
    start: bytes
    counts: tuple[tuple[bytes, int], ...]
    next: bytes | None
    absent: tuple[NodeId, ...]
