"""Deliver published messages to the subscribers on this node.

``PUBLISH`` records a message as a change event, and ``Watchers.catch_up`` passes the event to the ``ChannelIndex``.
Each subscriber has a queue of its own, so other channels and other writes cannot make a subscriber fall behind.

A subscriber gets its messages once each and in log order. If a message may be missing, the subscriber gets no later
message, and ``Subscriber.is_lost`` becomes true.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from huton.core.kv.values.messages import MESSAGES_NAMESPACE
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.channels import ChannelIndex, Publication
from huton.core.replica.watchers import Watchers

QUEUED_BYTES_MAX: int = 32 << 20
"""The maximum size of a subscriber's unread messages. A subscriber that exceeds it loses them."""

MESSAGE_OVERHEAD_BYTES: Final = 200
"""The estimated memory use of a queued message, in addition to its channel and its data."""


class Subscriber:
    """One consumer of messages. It starts with no subscriptions, and the caller must ``close`` it.

    Args:
        watchers: the watchers of the node's replica.
        per_match: queue a message once for each subscription that matches it, as Redis does, instead of once.

    Attributes:
        watcher: woken when a message is queued, when messages are lost, and when the member loses contact.
        channels, patterns, shard_channels: the subscriptions, oldest first. Shard channels need *per_match*.
        queue: the unread messages. Remove them only with ``pop``.
    """

    def __init__(self, watchers: Watchers, *, per_match: bool = False) -> None:
        self.watcher: Final = watchers.add(MESSAGES_NAMESPACE, b"")
        self.channels: Final[dict[bytes, None]] = {}
        self.patterns: Final[dict[bytes, None]] = {}
        self.shard_channels: Final[dict[bytes, None]] = {}
        self.queue: Final[deque[Publication]] = deque()
        self._watchers = watchers
        self._per_match = per_match
        self._queued_bytes = 0
        self._last = (0, 0)

    @property
    def is_lost(self) -> bool:
        """Whether the queue is empty and a message may be missing. The subscriber then gets no more messages."""
        return self.watcher.compacted and not self.queue

    def names(self, *, is_pattern: bool, is_sharded: bool) -> dict[bytes, None]:
        """Return the subscriptions of one kind."""
        return self.shard_channels if is_sharded else self.patterns if is_pattern else self.channels

    def subscribe(self, name: bytes, *, is_pattern: bool, is_sharded: bool = False) -> None:
        """Receive the messages that this node applies from now on for the channel or pattern *name*. Idempotent."""
        self._watchers.catch_up()
        self.names(is_pattern=is_pattern, is_sharded=is_sharded)[name] = None
        self._watchers.channels.add(self, name, is_pattern=is_pattern, is_sharded=is_sharded)

    def unsubscribe(self, name: bytes, *, is_pattern: bool, is_sharded: bool = False) -> None:
        """End the subscription to the channel or pattern *name*, if there is one. Queued messages stay."""
        names = self.names(is_pattern=is_pattern, is_sharded=is_sharded)
        if name in names:
            del names[name]
            self._watchers.channels.remove(self, name, is_pattern=is_pattern, is_sharded=is_sharded)

    def replay(self, history: ChangeHistory, revision: int) -> None:
        """Queue the messages from *revision* on that this node has already applied. Call this right after subscribing.

        The subscriber is lost if *history* no longer has that revision.
        """
        if not history.compacted_revision < revision <= self._watchers.revision + 1:
            self.watcher.compacted = True
            return
        index = ChannelIndex()
        for channel in self.channels:
            index.add(self, channel, is_pattern=False)
        for pattern in self.patterns:
            index.add(self, pattern, is_pattern=True)
        for number, _, namespace, _ in history.keys(history.first_after(revision - 1), history.end):
            if namespace == MESSAGES_NAMESPACE:
                index.deliver(history.get(number))

    def receive(self, message: Publication, is_omitted: bool) -> None:
        """Queue *message*, and wake the consumer. *is_omitted* says that the node did not keep the message's data."""
        position = (message.revision, message.ordinal)
        if self.watcher.compacted or (position == self._last and not self._per_match):
            return
        self._last = position
        if is_omitted:
            self.watcher.compacted = True
        elif self.queue and self._queued_bytes + _size(message) > QUEUED_BYTES_MAX:
            self.queue.clear()
            self.watcher.compacted = True
        else:
            self.queue.append(message)
            self._queued_bytes += _size(message)
        self.watcher.wake()

    def wake(self) -> None:
        """Wake the consumer."""
        self.watcher.wake()

    def pop(self) -> Publication:
        """Remove and return the oldest message. The queue must not be empty."""
        message = self.queue.popleft()
        self._queued_bytes -= _size(message)
        return message

    def close(self) -> None:
        """End all subscriptions, drop the unread messages, and wake the consumer. Idempotent."""
        for channel in list(self.channels):
            self.unsubscribe(channel, is_pattern=False)
        for pattern in list(self.patterns):
            self.unsubscribe(pattern, is_pattern=True)
        for channel in list(self.shard_channels):
            self.unsubscribe(channel, is_pattern=False, is_sharded=True)
        self.queue.clear()
        self._watchers.remove(self.watcher)
        self.watcher.wake()


def _size(message: Publication) -> int:
    return MESSAGE_OVERHEAD_BYTES + len(message.channel) + len(message.data)
