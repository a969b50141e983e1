"""Keep redis-py waiting while a node makes progress on a large request, or waits for a count of subscribers.

By default, redis-py 8 resends a command after 5 s of silence, which applies a write twice. A RESP3 push message
restarts that timeout. Other clients may mistake such a message for a reply, and get none.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from huton._runtime.eventloop.env import Clock
from huton._server.redis.client_io import StreamTransport
from huton._server.redis.session import RedisSession

KEEP_ALIVE: Final = b">2\r\n+MIGRATED\r\n:0\r\n"
"""The notification that server maintenance has ended.

Any bytes restart the timeout of the blocking client. The timeout of ``redis.asyncio`` covers the whole reply, and only
a maintenance notification restarts it. This one leaves the client's configured timeout in force.
"""

INTERVAL_NS: int = 2_000_000_000
"""The time between keep-alives. A client with a shorter timeout still times out."""


class KeepAlives:
    """Sends keep-alives to the waiting clients of one server."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._due = clock.now()
        self._clients: dict[RedisSession, None] = {}

    @contextmanager
    def serving(self, session: RedisSession, transport: StreamTransport) -> Iterator[None]:
        """Include a client during the block."""
        self._clients[session] = None
        session.keep_alive = partial(_send_keep_alive, session, transport)
        try:
            yield
        finally:
            del self._clients[session]
            session.keep_alive = lambda: None  # The session and its transport would form a reference cycle.

    def send_if_due(self) -> None:
        """Send a round of keep-alives, at most once per interval. Call this method when long work makes progress."""
        now = self._clock.now()
        if now >= self._due:
            self._due = now + INTERVAL_NS
            for session in self._clients:
                session.keep_alive()


@contextmanager
def keeping_alive(session: RedisSession) -> Iterator[None]:
    """Send keep-alives to one client during the block, which must have a time limit of its own."""
    if not _accepts_keep_alives(session):
        yield
        return
    is_waiting = True

    def send() -> None:
        if is_waiting:
            session.keep_alive()
            session.server.call_later(INTERVAL_NS, send)

    session.server.call_later(INTERVAL_NS, send)
    try:
        yield
    finally:
        is_waiting = False


def _send_keep_alive(session: RedisSession, transport: StreamTransport) -> None:
    if _accepts_keep_alives(session):
        transport.send_keep_alive(KEEP_ALIVE)


def _accepts_keep_alives(session: RedisSession) -> bool:
    if session.protocol != 3 or session.subscriptions is not None or session.closing:
        return False
    major = re.match(r"[0-9]{1,4}", session.library["lib-ver"])
    return session.library["lib-name"].startswith("redis-py") and major is not None and int(major[0]) >= 8
