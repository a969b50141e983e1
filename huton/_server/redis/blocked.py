"""Run a command that blocks its connection: apply its timeout, and notice a hang-up or ``CLIENT UNBLOCK``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from huton._runtime.backend.waiting.waiters import Waiter
from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine
from huton._server.redis.resp import NO_REPLY, ErrorReply, Reply
from huton._server.redis.session import RedisSession


class Wait(Protocol):
    """The methods that end a command's wait; see ``huton._runtime.backend.waiting.waiters.Waiter``."""

    def expire(self) -> None: ...

    def close(self) -> None: ...


class BlockedClient:
    """The client of *session*, while one of its commands is in *wait*."""

    def __init__(self, session: RedisSession, wait: Wait) -> None:
        self.bucket = session.bucket
        self._session = session
        self._wait = wait
        self._reply: Reply = None
        self._resume: Callable[[bytes | Exception], None] | None = None
        # The reply that replaces the command's own, if the command was interrupted.
        self._interruption: Reply = None

    @property
    def is_waiting(self) -> bool:
        """Whether to report the client as blocked. A pop can still fail with WRONGTYPE until it has read its keys."""
        return not isinstance(self._wait, Waiter) or self._wait.has_read

    async def run(self, work: Awaitable[Reply], timeout_ns: int) -> Reply:
        """Return the reply of *work*, and close the wait. The wait expires after *timeout_ns*, unless that is 0."""
        session, server = self._session, self._session.server
        coroutine = Coroutine(work, self._finish, self._finish)

        def start(resume: Callable[[bytes | Exception], None]) -> None:
            self._resume = resume
            coroutine.resume()

        if isinstance(self._wait, Waiter):
            self._wait.is_idle = True  # ``start`` runs later, in a task. No later client may overtake this one.
        outcome = CallbackFuture[bytes](start)
        cancel_timer = server.call_later(timeout_ns, self._wait.expire) if timeout_ns else None
        server.blocked[session.client_id] = self
        try:
            await (
                outcome if session.transport is None else session.transport.watch_for_disconnect(outcome, self._hang_up)
            )
        finally:
            del server.blocked[session.client_id]
            if cancel_timer is not None:
                cancel_timer()
            coroutine.stop()
            self._wait.close()
        if self._interruption is None:
            return self._reply
        session.put_back_unsent()
        return self._interruption

    def unblock(self, *, error: bool) -> None:
        """Handle ``CLIENT UNBLOCK``: end the command with an *error*, or as if its timeout had passed."""
        if error:
            self._interrupt(ErrorReply("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
        else:
            self._wait.expire()

    def _hang_up(self) -> None:
        self._session.closing = True
        self._interrupt(NO_REPLY)

    def _interrupt(self, reply: Reply) -> None:
        self._interruption = reply
        self._wait.close()
        self._finish(None)

    def _finish(self, outcome: Reply | Exception) -> None:
        resume, self._resume = self._resume, None
        if resume is None:
            return
        if isinstance(outcome, Exception):
            resume(outcome)
        else:
            self._reply = outcome
            resume(b"")
