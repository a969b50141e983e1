"""How a worker shows that it is alive: it subscribes to one channel for each of its queues, whose name describes it.

These channels carry no messages. Subscriptions are not replicated and end with their connection, so they cost no
write, and need no expiry. A reader asks all members for their channels.
"""

from __future__ import annotations

import re
from typing import Final

import attrs

CHANNELS_PATTERN: Final = b"*/huton-worker *"

NAME_BYTES_MAX: Final = 100
"""With this much of a worker's name, the longest names of a bucket and a queue still fit into that of a channel."""

_FIELDS: Final = re.compile(r"([0-9]{1,17}) ([0-9]{1,18}) ([^ ]*) (.+)")
_ANY_CHANNEL: Final = re.compile(rb"/huton-worker (?:gates [0-9]{16}\Z|[0-9]{16} [0-9]+ )")


def is_worker_channel(channel: bytes) -> bool:
    """Return whether *channel* belongs to an ``Announcement`` in any bucket."""
    return _ANY_CHANNEL.search(channel) is not None


@attrs.frozen(order=True)
class Announcement:
    """The worker *name*, which started at the POSIX timestamp *started_at*, serves *queue*."""

    name: str
    started_at: float
    concurrency: int
    queue: str

    def channel(self, bucket: str) -> str:
        name = self.name.replace(" ", "_").encode(errors="replace")[:NAME_BYTES_MAX].decode(errors="ignore")
        return f"{bucket}/huton-worker {round(self.started_at * 1e6)} {self.concurrency} {name} {self.queue}"

    def limiters_channel(self, bucket: str) -> str:
        """Return a further channel, without which huton 0.8 would not use the limits of queues."""
        return f"{bucket}/huton-worker gates {round(self.started_at * 1e6)}"

    @classmethod
    def parse(cls, bucket: str, channel: bytes) -> Announcement | None:
        """Return None unless *channel* announces a worker of *bucket*."""
        text, prefix = channel.decode(errors="replace"), f"{bucket}/huton-worker "
        match = _FIELDS.fullmatch(text, len(prefix)) if text.startswith(prefix) else None
        return None if match is None else cls(match[3], int(match[1]) / 1e6, int(match[2]), match[4])
