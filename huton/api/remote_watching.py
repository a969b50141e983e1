"""Watches of a bucket whose node runs elsewhere."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

import msgspec
import trio

from huton.api.changes import Batch
from huton.api.claims import PASSING
from huton.api.guests import Place, place_after
from huton.api.watching import Watch
from huton.loop.owner import Closed

if TYPE_CHECKING:
    from huton.api.feed import Feed
    from huton.api.port import WatchPort
    from huton.api.remote_port import RemotePort

__all__ = ["RemoteWatch"]

RETRY_S: Final = 0.1

_batches: Final = msgspec.msgpack.Decoder(list[Batch[bytes]])


class RemoteWatch(Watch):
    """A watch that asks a node for the next batches, and another one for those after the last that it has got."""

    def __init__(self, port: RemotePort, bucket: bytes, prefix: bytes, since: int, previous: bool) -> None:
        # Both have what a watch needs of them.
        super().__init__(cast("WatchPort", port), bucket, prefix, since, previous)
        self._feed = cast("Feed", _FeedElsewhere(port, bucket, prefix, since, previous=previous))


class _FeedElsewhere:
    """What ``Feed`` is for a node in this process; its own watcher, too."""

    def __init__(self, port: RemotePort, bucket: bytes, prefix: bytes, since: int, *, previous: bool) -> None:
        self._port = port
        self._guard = port.client.guard
        self._watched = bucket, prefix, previous
        self._place: Place = (since, 0)
        self._name = port.new_name()
        self._batches: deque[Batch[bytes]] = deque()
        self._waiting = trio.CancelScope()
        self._is_open = False

    @property
    def watcher(self) -> _FeedElsewhere:
        return self

    @property
    def has_more(self) -> bool:
        return bool(self._batches)

    async def open(self) -> None:
        await self._ask(0)
        self._is_open = True

    def take(self) -> Batch[bytes] | None:
        return self._batches.popleft() if self._batches else None

    async def woken(self) -> None:
        """Return once there may be something to take; a member that is gone is no reason to end."""
        with trio.CancelScope() as self._waiting:
            while self._is_open and not self._batches:
                try:
                    await self._ask(self._port.patience_ns)
                except PASSING:
                    await trio.sleep(RETRY_S)

    async def _ask(self, wait_ns: int) -> None:
        """Get the next batches, if there are any in this time. If this is cancelled, the next call gets them."""
        answer = await self._port.call("changes", self._name, *self._watched, self._place, wait_ns)
        for batch in _batches.decode(answer):
            self._batches.append(batch)
            self._place = place_after(self._place, batch)

    def close(self) -> None:
        self._guard.check_process()  # In a forked one it is its parent's.
        self._is_open = False
        self._waiting.cancel()
        with suppress(Closed):  # So is all that it had open.
            self._port.leave(self._name)
