"""The subscriptions of one Redis connection, which turn the node's published messages into push messages."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from huton._runtime.backend.submit import WatchBackend
from huton._runtime.eventloop.coroutines import call_when_done
from huton._server.redis.resp import Reply, encode
from huton.core.kv.redis.patterns import compile_pattern
from huton.core.replica.subscribers import Subscriber


def push_frame(items: Sequence[Reply], protocol: int) -> list[bytes]:
    """Encode *items* as a push frame in RESP3, or as an array in RESP2."""
    pieces = encode(items, protocol)
    if protocol == 3:
        pieces[0] = b">%d\r\n" % len(items)
    return pieces


class PushTarget(Protocol):
    """The part of a ``RedisSession`` that receives push messages."""

    protocol: int
    closing: bool
    warn: Callable[[str, str], None]
    wake: Callable[[], None]

    def push_encoded(self, pieces: list[bytes]) -> None: ...


class Subscriptions:
    """Forwards the messages of one subscriber to a *session*, until ``close``.

    Redis has no way to tell a client that messages are missing, so the connection is closed instead. It is also closed
    if the member loses contact with its cluster, so that the client can move to another member.

    Attributes:
        subscriber: the connection's channels and patterns.
    """

    def __init__(self, session: PushTarget, backend: WatchBackend) -> None:
        self._session = session
        self._backend = backend
        self._watchers = self._backend.watchers
        self._is_open = True
        self._pause_count = self._watchers.subscriber_counter.pause_count
        self.subscriber: Final = Subscriber(self._watchers, per_match=True)
        call_when_done(self._backend.wait_for_wakeup(self.subscriber.watcher), self._on_wakeup)

    def count(self, *, is_sharded: bool) -> int:
        """Return the number of shard channels, or else of channels and patterns. Redis counts them separately."""
        subscriber = self.subscriber
        return len(subscriber.shard_channels) if is_sharded else len(subscriber.channels) + len(subscriber.patterns)

    def forward(self) -> None:
        """Queue a push message on the session for each message that the node has applied so far."""
        session, subscriber = self._session, self.subscriber
        if self._pause_count != self._watchers.subscriber_counter.pause_count:
            self._disconnect("this member was paused for so long that PUBSUB may have left out its subscribers")
            return
        self._watchers.catch_up()
        while subscriber.queue:
            message = subscriber.pop()
            kind = b"smessage" if message.is_sharded else b"message"
            head = (kind,) if message.pattern is None else (b"pmessage", message.pattern)
            session.push_encoded(push_frame((*head, message.channel, message.data), session.protocol))
        if subscriber.is_lost:
            self._disconnect("it would have missed messages")

    def notify(self, channel: bytes, message: bytes) -> None:
        """Deliver a *message* of this server itself, which is not in the log, for each subscription that matches."""
        heads = [(b"pmessage", each) for each in self.subscriber.patterns if compile_pattern(each).matches(channel)]
        for head in [(b"message",), *heads] if channel in self.subscriber.channels else heads:
            self._session.push_encoded(push_frame((*head, channel, message), self._session.protocol))

    def close(self) -> None:
        """End all subscriptions. Idempotent."""
        self._is_open = False
        self.subscriber.close()

    def _on_wakeup(self, result: object) -> None:
        if not self._is_open or isinstance(result, Exception):
            return
        self.forward()
        if not self._session.closing and not self._watchers.in_contact:
            self._disconnect("this member has lost contact with its cluster")
        if self._session.closing:
            self.close()
        else:
            call_when_done(self._backend.wait_for_wakeup(self.subscriber.watcher), self._on_wakeup)

    def _disconnect(self, reason: str) -> None:
        self.close()
        self._session.warn("disconnected a Redis subscriber", reason)
        self._session.closing = True
        self._session.wake()
