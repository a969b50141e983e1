"""Subscriptions, which deliver each published message exactly once and in order."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from functools import cached_property
from types import TracebackType
from typing import Any, Literal

import attrs
import trio

from huton._api.codecs import Coder
from huton._api.interrupt_cleanup import closes_on_interrupt
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.eventloop.interrupts import protected_methods
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.public import public
from huton._util.system.forks import real_pid
from huton.core.replica.channels import Publication
from huton.errors import WrongProcess


@public("huton")
@attrs.frozen(slots=False)
class Message[V]:
    """A published message.

    Attributes:
        channel: the channel's name. Bytes that are not UTF-8 become surrogate escapes, as in ``os.fsdecode``.
        data: the message as it was published, before decoding.
        revision: the revision of the write that published the message.
    """

    channel: str
    data: bytes
    revision: int
    _coder: Coder[V, Any] = attrs.field(eq=False, repr=False)

    @cached_property
    def value(self) -> V:
        """The message, decoded by the subscription's codec. Raises ``InvalidRequest`` if the codec fails."""
        return self._coder.decode(self.channel.encode(errors="surrogateescape"), self.data)


@public("huton")
@closes_on_interrupt
@protected_methods
class Subscription[V]:
    """The messages that ``Node.subscribe`` asks for. Enter it in an ``async with`` block, and iterate over it.

    Every message that is published after the block has started arrives exactly once, in the order of the cluster's
    writes. The subscription outlasts elections, and a ``connect`` client resumes it on another member. If a message
    would be missing, the subscription raises ``MessagesLost`` instead of skipping it.

    Entering the block can raise the errors of a linearizable read. During an outage, a subscription keeps waiting.
    """

    def __init__(
        self, backend: NodeBackend, channels: tuple[bytes, ...], patterns: tuple[bytes, ...], coder: Coder[V, Any]
    ) -> None:
        self._source = backend.new_message_source(channels, patterns)
        self._clock = backend.clock
        self._coder = coder
        self._pid = real_pid()
        # The event loop adds messages, and the consumer's own thread takes them. A cancelled wait therefore loses none.
        self._ready: deque[Publication] = deque()
        self._lock = trio.Lock()
        self._is_opening = False
        # Whether the block is active, and whether it has ended, which stops iteration.
        self.is_open = self.is_finished = False

    @property
    def in_contact(self) -> bool:
        """Whether the member that serves this subscription is in contact with its cluster; see ``Watch.in_contact``."""
        return self.is_open and self._pid == real_pid() and self._source.in_contact

    async def next(self) -> Message[V]:
        """Wait for the next message, and return it. If the call is cancelled, no message is lost.

        Raises:
            MessagesLost: more than 32 MiB of messages were unread, or the member fell too far behind its cluster. The
                subscription delivers nothing more until you enter its block again.
            Closed: the subscription or its node is closed.
        """
        await trio.lowlevel.checkpoint()
        while (message := self._take()) is None:
            await self._wait_until_ready()
        return message

    def _take(self) -> Message[V] | None:
        """Remove and return the next message that has already arrived, or return None. Any thread may call this."""
        if self._pid != real_pid():
            raise WrongProcess("this subscription belongs to the parent of this forked process: subscribe again")
        try:
            revision, _, channel, data, _, _ = self._ready.popleft()
        except IndexError:
            return None
        return Message(channel.decode(errors="surrogateescape"), data, revision, self._coder)

    async def _wait_until_ready(self) -> None:
        try:
            async with self._lock:
                while self.is_open and not self._ready:
                    self._ready += await self._source.fetch()
        except trio.Cancelled as cancelled:
            cancelled.add_note("no message arrived; the next call resumes from the same position")
            raise
        if not self.is_open:
            raise Closed("this subscription is closed, or was not opened: use it within its block")

    def _remaining(self, timeout: float | None) -> Iterator[float | None]:
        """Yield the remaining part of *timeout* for each wait. Another thread may take the message that ends a wait."""
        started = self._clock.now()
        yield timeout
        while True:
            yield None if timeout is None else max(0.0, timeout - (self._clock.now() - started) / 1e9)

    def close(self) -> None:
        """Close the subscription, and stop any iteration over it. Idempotent."""
        self._source.close()
        self._is_opening = False
        if self.is_open:
            self.is_finished, self.is_open = True, False
        self._ready.clear()

    async def __aenter__(self) -> Subscription[V]:
        self.close()
        self._is_opening = True
        try:
            await self._source.open()
            if not self._is_opening:
                raise Closed("this subscription was closed while it was opening")
        except BaseException:
            self.close()
            raise
        self.is_open, self.is_finished = True, False
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False

    def __aiter__(self) -> Subscription[V]:
        return self

    async def __anext__(self) -> Message[V]:
        try:
            return await self.next()
        except Closed:
            if not self.is_finished:
                raise
            raise StopAsyncIteration from None
