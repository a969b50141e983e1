"""Run scripts for which an ordinary error reply is unsafe, because the client library would then repeat the write.

For example, django-redis assumes that any error reply to its ``incr`` script means a value of the wrong type, and falls
back to GET and SET. If the error was ``-OUTCOMEUNKNOWN`` (the write may have been applied), that fallback may increment
twice. After any other error, it may overwrite concurrent increments.

Only connection errors avoid the fallback. redis-py treats both a ``-LOADING`` reply and a closed connection as
connection errors. For these scripts, the server will therefore:

- delay the reply while the outcome is unknown, and meanwhile retry the write so that it applies at most once;
- answer ``-LOADING`` if nothing was written;
- close the connection without a reply if the outcome can never be known.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from huton._runtime.backend.submit import WriteBackend
from huton._runtime.eventloop.coroutines import CallbackFuture, call_when_done
from huton._server.redis.resp import NO_REPLY, ErrorReply, Reply
from huton._server.redis.session import RedisSession
from huton.core.replica import CommandSource
from huton.core.replica.write_types import RetriedCommand
from huton.errors import NoLeader, OutcomeUnknown, Overloaded, StorageFull

HeldScript = Callable[[RedisSession, WriteBackend, Sequence[bytes], Sequence[bytes]], Awaitable[Reply]]
"""A script implementation that takes an extra argument: the backend that it must use for its write."""


async def run_held(
    script: HeldScript, session: RedisSession, keys: Sequence[bytes], arguments: Sequence[bytes]
) -> Reply:
    """Run *script*, which writes at most once, and make a failure look like a connection error to the client.

    The server replies with ``-LOADING`` or closes the connection. After an ordinary error reply, the client library
    would repeat the write non-atomically.
    """
    try:
        return await script(session, _HeldBackend(session), keys, arguments)
    except (NoLeader, Overloaded, StorageFull) as error:
        return ErrorReply(f"LOADING {error}")
    except OutcomeUnknown:
        session.server.stats.record_error("OUTCOMEUNKNOWN")
        session.closing = True
        return NO_REPLY


class _HeldBackend:
    """A backend that keeps retrying a write whose outcome is unknown, even after the request timeout has passed.

    The retries continue only while the client is connected.
    """

    def __init__(self, session: RedisSession) -> None:
        self.value_bytes_max: Final = session.backend.value_bytes_max
        self._session = session

    @property
    def data_version(self) -> int:
        return self._session.backend.data_version

    def wait_for_cluster(self) -> Awaitable[object]:
        return self._session.backend.wait_for_cluster()

    def request_version(self, version: int) -> Awaitable[object]:
        return self._session.backend.request_version(version)

    def submit(self, command: CommandSource) -> Awaitable[bytes]:
        session, held = self._session, RetriedCommand(command)
        outcome = CallbackFuture[bytes](lambda ended: call_when_done(session.backend.submit(held), ended))
        return outcome if session.transport is None else session.transport.watch_for_disconnect(outcome, held.abandon)
