"""One redis client from its first command to its last, over whatever carries its bytes."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Protocol

from huton.env import Clock
from huton.redis.connection import Connection
from huton.redis.pipeline import InOrder, carry_out
from huton.redis.plain import answer_plainly
from huton.redis.session import Session

__all__ = ["Line", "converse"]


class Line(Protocol):
    """What carries the bytes of one client."""

    def receive(self, hurry: bool) -> Awaitable[bytes | bytearray]:
        """Return what the client has sent: nothing if it is gone, doesn't hurry although it has to, or after ``wake``.

        Who is gone is so the next time, too.
        """
        ...

    async def send(self, pieces: Sequence[bytes]) -> None:
        """Send the client some pieces, and wait as long as it takes none. Raises if it is gone."""
        ...

    def wake(self) -> None:
        """Have ``receive`` return, if somebody waits for the client's next command."""
        ...


async def converse(session: Session, clock: Clock, line: Line, in_order: InOrder) -> bool:
    """Answer commands, and pass messages on, until one side ends it; return whether the client is still there."""
    connection = Connection(session)
    session.wake = line.wake
    while not session.closing:
        if connection.hungry and not session.messages:
            data = await line.receive(connection.hurry)
            if data:
                connection.receive(data)
            elif not session.messages:
                return False
        command = connection.alone()
        if command is None or not await answer_plainly(connection, command):
            while (run := connection.next_run(clock.now())) is not None:
                connection.reply(await carry_out(session, run, in_order))
        if connection.failure is not None:
            session.complain("no redis command", connection.failure)
        replies = connection.take()
        if session.messages:
            replies = [*replies, *session.take_messages()]
        if replies:
            await line.send(replies)
        # They may be long, and the next command may take its time.
        del replies
    return True
