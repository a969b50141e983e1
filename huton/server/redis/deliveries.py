"""Track popped elements until their reply is sent, and put back the elements that do not reach their client."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

from huton.api.backend import WriteBackend
from huton.errors import NoLeader, Overloaded, StorageFull
from huton.eventloop.coroutines import CallbackFuture, call_when_done
from huton.kv.commands import Command, encode_command
from huton.kv.values.pops import Popped, PutBack
from huton.replica.requests.writes import RetriedCommand

__all__ = ["CallLater", "Deliveries", "Delivery"]

RETRY_NS: Final = 250_000_000
"""The delay before a write that the cluster has refused for now is submitted again."""

CallLater = Callable[[int, Callable[[], object]], Callable[[], object]]
"""A function that calls a callback after a delay in nanoseconds. It returns a function that cancels the call."""


@attrs.frozen
class Delivery:
    """The elements that one command has popped from *bucket*."""

    bucket: bytes
    popped: Popped


class Deliveries:
    """Settles the pops of one server's clients in the background. A pop is settled even if its connection has ended."""

    def __init__(self, backend: WriteBackend, call_later: CallLater) -> None:
        self._backend = backend
        self._call_later = call_later

    def confirm(self, delivery: Delivery) -> None:
        """Record that the reply with the elements has been sent."""

    def put_back(self, delivery: Delivery) -> None:
        """Return the elements to their key, because the reply cannot be sent."""
        call_when_done(self._put_back(delivery), _ignore)

    async def _put_back(self, delivery: Delivery) -> None:
        for part in delivery.popped.split():
            await self._write(PutBack(delivery.bucket, part))

    async def _write(self, command: Command) -> None:
        """Execute *command* once, however long the cluster is unavailable."""
        while True:
            try:
                await self._backend.submit(RetriedCommand(encode_command(command)))
            except (NoLeader, Overloaded, StorageFull):
                await CallbackFuture[None](lambda resume: self._call_later(RETRY_NS, lambda: resume(None)))
            else:
                return


def _ignore(_outcome: object) -> None:
    """Discard the outcome of a background write. It can fail only if the node is closing or has lost its session."""
