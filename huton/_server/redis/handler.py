"""The connection handler: serve one Redis client over any transport."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from huton._runtime.eventloop.env import Clock
from huton._server.redis.command_spec import BlockingCommand
from huton._server.redis.commands.slowlog import record_if_slow
from huton._server.redis.commands.transactions import TURN_COMMANDS
from huton._server.redis.connection import CommandRun, RedisConnection
from huton._server.redis.deliveries import slow_after_ns
from huton._server.redis.fast_path import FastPath
from huton._server.redis.pipeline import OrderedRunner, execute_run
from huton._server.redis.resp import OK, Reply
from huton._server.redis.session import RedisSession
from huton._server.redis.transport import RedisTransport


async def handle_connection(
    session: RedisSession, clock: Clock, transport: RedisTransport, in_order: OrderedRunner
) -> bool:
    """Serve commands and push messages until either side closes. Return whether the client is still connected."""
    connection = RedisConnection(session)
    fast_path = FastPath(connection, transport)
    session.wake, session.transport = transport.wake, transport
    session.server.sessions[session.client_id] = session
    try:
        return await _command_loop(connection, fast_path, clock, transport, in_order)
    finally:
        session.server.sessions.pop(session.client_id, None)
        fast_path.close()
        session.put_back_unsent()
        session.unwatch()
        session.unsubscribe_all()
        session.transport = None


async def _command_loop(
    connection: RedisConnection, fast_path: FastPath, clock: Clock, transport: RedisTransport, in_order: OrderedRunner
) -> bool:
    session = connection.session
    queued_before = 0
    while not session.closing:
        if connection.needs_input and not session.messages:
            data = await transport.receive(connection.has_read_deadline)
            if not data and not session.messages:
                return False
            if data and (fast_path_done := fast_path.receive(bytes(data))) is not None:
                await fast_path_done
        while (run := connection.next_run(clock.now())) is not None:
            if isinstance(run[0][0], BlockingCommand) and (earlier := connection.pop_output()):
                await _send_with_pops(session, transport, earlier)
                del earlier
                if session.closing:
                    return False
            await _finish_run(connection, run, await execute_run(session, run, in_order))
            if session.unsent_pops and isinstance(run[0][0], BlockingCommand):
                break  # Send the reply now. Its receipt could expire during the rest of the pipeline.
        if connection.protocol_error is not None:
            session.warn("Redis protocol error", connection.protocol_error)
        replies = connection.pop_output()
        if session.messages:
            replies = [*replies, *session.pop_messages()]
        if session.unsent_pops:
            await _send_with_pops(session, transport, replies)
        elif replies:
            await transport.send(replies)
        # Free the replies, which may be large, before waiting for the next command.
        del replies
        queued = 0 if session.queue is None else len(session.queue)
        if queued // TURN_COMMANDS > queued_before // TURN_COMMANDS:
            await session.server.runner.pause()
        queued_before = queued
    return True


async def _finish_run(connection: RedisConnection, run: CommandRun, replies: Sequence[Reply]) -> None:
    """Queue the *replies* to *run*. Encoding an array can take long, so other clients get turns meanwhile."""
    if not isinstance(run[0][0], BlockingCommand):
        record_if_slow(connection.session, run[0][1], len(replies))
    encoded = None
    for reply in replies:
        if reply is not OK and reply is not None and not isinstance(reply, (bytes, int, str)):
            encoded = await connection.session.server.runner.run(partial(connection.encode_replies, replies))
            break
    connection.queue_replies(replies, encoded)


async def _send_with_pops(session: RedisSession, transport: RedisTransport, replies: Sequence[bytes]) -> None:
    """Send *replies*, which may contain popped elements. A write to a client that has gone would seem to succeed."""
    if session.unsent_pops and transport.has_hung_up():
        session.closing = True
        return
    server, cancel_timer = session.server, None
    if session.unsent_pops and not server.is_broker:
        cancel_timer = server.call_later(slow_after_ns(), session.drop_unsent_receipts)
    try:
        await transport.send(replies)
    finally:
        if cancel_timer is not None:
            cancel_timer()
    session.confirm_sent()
