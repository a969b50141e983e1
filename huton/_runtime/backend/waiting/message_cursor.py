"""Read the messages of one subscription from a replica in this process."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from huton._runtime.backend.interface import MessagePosition
from huton._runtime.backend.submit import WatchBackend, linearizable_state, require_version
from huton.core.kv.redis.command_table import CALLS_SINCE
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.channels import Publication
from huton.core.replica.subscribers import Subscriber
from huton.core.replica.watchers import Watchers
from huton.errors import MessagesLost

BATCH_MESSAGES: int = 1_000
BATCH_BYTES: Final = 1 << 20
"""``MessageCursor.read`` stops after ``BATCH_MESSAGES`` messages, or once their data exceeds ``BATCH_BYTES``."""

LOST_MESSAGE: Final = (
    "the subscription has missed messages, because its consumer or its member fell too far behind: "
    "read the current state, and subscribe again"
)


class MessageBackend(WatchBackend, Protocol):
    """The access to a replica that a ``MessageCursor`` needs."""

    @property
    def change_history(self) -> ChangeHistory: ...


class MessageCursor:
    """Implements the backend's ``MessageSource``. The RPC server also uses it, on behalf of a remote client.

    Args:
        channels, patterns: the subscriptions, already validated.

    Attributes:
        position: the position at which the subscription started, or that ``fetch`` has reached. Set by ``open``.
    """

    def __init__(self, backend: MessageBackend, channels: Sequence[bytes], patterns: Sequence[bytes]) -> None:
        self.position: MessagePosition = (0, 0)
        self._backend = backend
        self._channels = channels
        self._patterns = patterns
        # Saved by ``open``, because ``backend.watchers`` is unavailable once the node is closed.
        self._watchers: Watchers
        self._subscriber: Subscriber | None = None

    @property
    def in_contact(self) -> bool:
        return self._subscriber is not None and self._watchers.in_contact

    async def open(self, resume_at: MessagePosition | None = None) -> None:
        """Subscribe, once this node has applied all writes committed before this call.

        Args:
            resume_at: continue an earlier subscription from this position, instead of starting with new messages.

        Raises:
            NoLeader, Overloaded: the read can't be served.
            NotUpgraded: a member runs an older version.
        """
        await linearizable_state(self._backend)
        await require_version(self._backend, CALLS_SINCE)
        self.close()
        self._watchers = self._backend.watchers
        subscriber = self._subscriber = Subscriber(self._watchers)
        for channel in self._channels:
            subscriber.subscribe(channel, is_pattern=False)
        for pattern in self._patterns:
            subscriber.subscribe(pattern, is_pattern=True)
        self.position = resume_at or (self._watchers.revision + 1, 0)
        if resume_at is not None:
            subscriber.replay(self._backend.change_history, resume_at[0])

    def read(self, position: MessagePosition) -> tuple[list[Publication], MessagePosition]:
        """Return the next messages from *position* on, which may be none, and the position after them.

        The cursor discards only the messages before *position*, so a client can repeat a request whose reply it lost.

        Raises:
            MessagesLost: the next message may be missing.
        """
        subscriber = self._subscriber
        if subscriber is None:
            return [], position
        self._backend.watchers.catch_up()
        while subscriber.queue and subscriber.queue[0][:2] < position:
            subscriber.pop()
        if subscriber.is_lost:
            raise MessagesLost(LOST_MESSAGE)
        messages: list[Publication] = []
        size = 0
        for message in subscriber.queue:
            messages.append(message)
            size += len(message.data)
            if len(messages) >= BATCH_MESSAGES or size > BATCH_BYTES:
                break
        if not messages:
            # An idle subscription keeps up with the log, so that another member's history still has its position.
            return [], (self._watchers.revision + 1, 0)
        return messages, (messages[-1].revision, messages[-1].ordinal + 1)

    async def wait(self) -> None:
        """Wait until ``read`` may have another result, or until the cursor is closed."""
        if self._subscriber is not None:
            await self._backend.wait_for_wakeup(self._subscriber.watcher)

    async def fetch(self) -> Sequence[Publication]:
        messages, self.position = self.read(self.position)
        if not messages:
            await self.wait()
        return messages

    def close(self) -> None:
        subscriber, self._subscriber = self._subscriber, None
        if subscriber is not None:
            subscriber.close()
