"""The commands that pop from lists and sorted sets, such as LPOP and BLPOP, outside MULTI.

A blocking pop joins the node's queue for its keys (``huton._runtime.backend.waiting.waiters``). Whenever it has a turn,
it submits the command's function in ``huton.core.kv.values.pops``, which does not wait. Meanwhile the connection reads
from its socket, so that it notices a client that hangs up. A blocking pop has a receipt (``huton.core.kv.receipts``),
unless the server pops at most once. On a broker, every pop has one.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from huton._runtime.backend.submit import require_version, submit
from huton._runtime.backend.waiting.waiters import Waiter
from huton._runtime.eventloop.coroutines import call_when_done
from huton._server.redis.blocked import BlockedClient
from huton._server.redis.calls import make_call, submit_call
from huton._server.redis.command_spec import COMMANDS, BlockingCommand, CommandSpec, WriteCommand
from huton._server.redis.deliveries import Delivery, slow_after_ns
from huton._server.redis.resp import Command, Reply
from huton._server.redis.session import RedisSession
from huton.core.kv.commands import decode_result, encode_command
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.redis.replies import NULL_ARRAY, decode_reply
from huton.core.kv.results import CallResult
from huton.core.kv.values.pops import BLOCKING_POPS, PLAIN_POPS, parse_blocking_pop
from huton.core.replica import Overtaken
from huton.core.replica.write_types import RetriedCommand
from huton.errors import NoLeader


async def plain_pop(session: RedisSession, command: Command) -> Reply:
    """Handle a pop that does not wait."""
    if not session.server.is_broker:
        return await submit_call(session, command)
    session.confirm_earlier_pops()
    call = _make_pop(session, command)
    reply: Reply = decode_reply((await submit(session.backend, call, CallResult)).reply)
    if (delivery := Delivery.of(call, reply)) is not None:
        session.unsent_pops.append(delivery)
    return reply


def _make_pop(session: RedisSession, command: Command) -> Call:
    call = make_call(session, command)
    return call if session.server.pops_at_most_once else session.server.deliveries.add_receipt(call)


async def blocking_pop(session: RedisSession, command: Command) -> Reply:
    """Handle a blocking pop: reply with the first element that arrives, or with a null on timeout."""
    pop = parse_blocking_pop(command)
    session.confirm_earlier_pops()
    await require_version(session.backend, TABLE[command[0].upper()].since)
    waiter = Waiter(session.server.backend, session.bucket, pop.keys, pop.kind)
    return await BlockedClient(session, waiter).run(_pop_in_turn(session, waiter, command), pop.timeout_ns)


async def _pop_in_turn(session: RedisSession, waiter: Waiter, command: Command) -> Reply:
    undo_if_slow = True
    while await waiter.wait_for_turn():
        is_last = waiter.is_expired
        attempt = _Attempt(session, waiter, command, undo_if_slow=undo_if_slow)
        try:
            reply = await attempt.run()
        except Overtaken:
            continue
        if reply is not None:
            return reply
        if attempt.was_undone:
            undo_if_slow = False  # A node on which every pop is slow must still deliver.
        elif is_last:
            break
    return NULL_ARRAY


class _Attempt:
    """One write that tries to pop. If the client stops waiting first, the write's elements are put back.

    With *undo_if_slow*, they are also put back if the write was slow. Their receipt could otherwise expire before its
    confirmation, and they would be delivered twice.

    Attributes:
        was_undone: whether the elements were put back for that reason.
    """

    def __init__(self, session: RedisSession, waiter: Waiter, command: Command, *, undo_if_slow: bool) -> None:
        self.was_undone = False
        self._undo_if_slow = undo_if_slow
        self._session = session
        self._waiter = waiter
        self._call = _make_pop(session, command)
        self._outcome: Reply | Exception = None
        self._is_done = self._is_abandoned = False

    async def run(self) -> Reply:
        """Return the reply to the command, or None if it popped nothing or the waiter was closed.

        Raises:
            RequestError: the command failed, or the node lost contact with its cluster. No element stays popped.
        """
        waiter = self._waiter
        call_when_done(self._submit(), self._on_done)
        try:
            while not self._is_done and not waiter.is_closed:
                await waiter.sleep()
                if not (waiter.in_contact or self._is_done):
                    raise NoLeader("this node lost contact with its cluster during a pop; the pop will be undone")
        finally:
            self._is_abandoned = True
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome

    async def _submit(self) -> Reply:
        session, call = self._session, self._call
        slow_at = session.server.clock.now() + slow_after_ns()
        # An unknown outcome could hide a popped element, so the write is retried until its outcome is known.
        result = decode_result(await session.backend.submit(RetriedCommand(partial(encode_command, call))))
        assert isinstance(result, CallResult)
        reply: Reply = decode_reply(result.reply)
        delivery = Delivery.of(call, reply)
        if delivery is None:
            return None
        if self._is_abandoned or self._waiter.is_closed:
            session.server.deliveries.put_back(delivery)
            return None
        if self._undo_if_slow and delivery.receipt is not None and session.server.clock.now() > slow_at:
            await session.server.deliveries.return_receipt(delivery.receipt)
            self.was_undone = True
            return None
        session.unsent_pops.append(delivery)
        return reply

    def _on_done(self, outcome: Any) -> None:
        self._outcome, self._is_done = outcome, True
        self._waiter.wake()


def _register() -> None:
    for name in (*PLAIN_POPS, *BLOCKING_POPS):
        row, action = TABLE[name], WriteCommand(plain_pop) if name in PLAIN_POPS else BlockingCommand(blocking_pop)
        # MULTI runs the table's function instead of these handlers.
        COMMANDS[name] = CommandSpec(row.group, action, row.arity, row.summary, row.flags, row.keys, False)


_register()
