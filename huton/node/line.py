"""The socket under a connection to a peer, as the tasks and the passes that serve it share it."""

from __future__ import annotations

from typing import Final

import trio

from huton.loop.passes import Gong, Passes
from huton.loop.wire import Wire
from huton.peers import Connection, HandOver

__all__ = ["FLUSH_S", "Line"]

FLUSH_S: Final = 5.0
"""How long the last words on a connection may take."""


class Line:
    """One socket.

    Attributes:
        unsent: struck when there is something to be sent that the socket doesn't take at once, or it is to be closed.
        wire: while nothing waits for the socket; None otherwise.
        rest: what the socket has not taken, which comes before all that the connection has.
        writes: whether it stands, so that something can be sent.
        closing: whether it is to be closed once everything is sent.
        given: why it is somebody else's now, if it is.
        scope: ends it.
        taken: set once it is over, or ``stream`` belongs to whoever has asked for it.
    """

    def __init__(self, passes: Passes) -> None:
        self.unsent = Gong(passes)
        self.wire: Wire | None = None
        self.rest: bytes | memoryview = b""
        self.writes = False
        self.closing = False
        self.given: HandOver | None = None
        self.scope = trio.CancelScope()
        self.taken = trio.Event()
        self.stream: trio.abc.Stream | None = None

    def flush(self, connection: Connection) -> None:
        """Send what *connection* has: at once, as far as the socket takes it."""
        if self.wire is not None:
            self.rest = self.wire.send_now(connection.take())
            if not self.rest:
                return
            self.wire = None
        self.unsent.ring()

    def close(self) -> None:
        """Send what is left, and close it."""
        if self.writes:
            self.closing = True
            self.scope.deadline = trio.current_time() + FLUSH_S  # noqa: TID251  # what trio's scopes go by
            self.unsent.ring()
        else:
            self.scope.cancel()
