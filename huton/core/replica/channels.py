"""Find the subscribers of each published message; see ``huton.core.replica.subscribers``."""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol

from huton.core.kv.redis.patterns import GlobPattern, compile_pattern
from huton.core.statemachine import OMITTED, ChangeRecord


class Publication(NamedTuple):
    """A message as a subscriber receives it.

    Attributes:
        revision: the revision of the command that published the message.
        ordinal: the number of messages that the same command published earlier.
        pattern: the pattern that matched the channel; None if the subscriber named the channel itself.
        is_sharded: whether the channel is a shard channel. Those cannot be resumed, so the ordinal is 0.
    """

    revision: int
    ordinal: int
    channel: bytes
    data: bytes
    pattern: bytes | None
    is_sharded: bool = False


class Receiver(Protocol):
    """The part of a ``Subscriber`` that the index uses."""

    def receive(self, message: Publication, is_omitted: bool) -> None:
        """Accept *message*. *is_omitted* says that the node did not keep the message's data."""
        ...

    def wake(self) -> None:
        """Wake the consumer."""
        ...


class ChannelIndex:
    """The subscribers of one node.

    Attributes:
        by_channel, by_pattern, by_shard_channel: the subscribers of each name that has any.
    """

    def __init__(self) -> None:
        self.by_channel: Final[dict[bytes, dict[Receiver, None]]] = {}
        self.by_pattern: Final[dict[bytes, dict[Receiver, None]]] = {}
        self.by_shard_channel: Final[dict[bytes, dict[Receiver, None]]] = {}
        self._globs: dict[bytes, GlobPattern] = {}
        # The position of the last message.
        self._revision = 0
        self._ordinal = 0

    def add(self, subscriber: Receiver, name: bytes, *, is_pattern: bool, is_sharded: bool = False) -> None:
        """Register *subscriber* for the channel or pattern *name*."""
        self._table(is_pattern, is_sharded).setdefault(name, {})[subscriber] = None
        if is_pattern and name not in self._globs:
            self._globs[name] = compile_pattern(name)

    def remove(self, subscriber: Receiver, name: bytes, *, is_pattern: bool, is_sharded: bool = False) -> None:
        """Undo ``add``."""
        table = self._table(is_pattern, is_sharded)
        del table[name][subscriber]
        if not table[name]:
            del table[name]
            if is_pattern:
                del self._globs[name]

    def _table(self, is_pattern: bool, is_sharded: bool) -> dict[bytes, dict[Receiver, None]]:
        return self.by_shard_channel if is_sharded else self.by_pattern if is_pattern else self.by_channel

    def count(self, channel: bytes) -> int:
        """Return the number of subscriptions that match *channel*."""
        return sum([len(subscribers) for _, subscribers in self._matches(channel)])

    def wake_all(self) -> None:
        """Wake the consumers of all subscribers."""
        for subscribers in [*self.by_channel.values(), *self.by_pattern.values(), *self.by_shard_channel.values()]:
            for subscriber in subscribers:
                subscriber.wake()

    def deliver(self, change: ChangeRecord) -> None:
        """Pass the message in *change* to its subscribers. The caller passes all messages of a command, in order."""
        self._ordinal = self._ordinal + 1 if change.revision == self._revision else 0
        self._revision = change.revision
        for pattern, subscribers in self._matches(change.key):
            message = Publication(change.revision, self._ordinal, change.key, change.new or b"", pattern)
            for subscriber in subscribers:
                subscriber.receive(message, change.new == OMITTED)

    def deliver_sharded(self, change: ChangeRecord) -> None:
        """Pass the message in *change* to the subscribers of its shard channel."""
        message = Publication(change.revision, 0, change.key, change.new or b"", None, True)
        for subscriber in self.by_shard_channel.get(change.key, {}):
            subscriber.receive(message, change.new == OMITTED)

    def _matches(self, channel: bytes) -> list[tuple[bytes | None, dict[Receiver, None]]]:
        """Return None with the subscribers of *channel* itself, then each matching pattern with its subscribers."""
        matches: list[tuple[bytes | None, dict[Receiver, None]]] = []
        if channel in self.by_channel:
            matches.append((None, self.by_channel[channel]))
        for pattern, glob in self._globs.items():
            if glob.matches(channel):
                matches.append((pattern, self.by_pattern[pattern]))
        return matches
