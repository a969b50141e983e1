"""The Redis commands of publish and subscribe. The effect of PUBLISH is in ``huton.core.kv.values.messages``."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from huton._runtime.backend.submit import linearizable_state, require_version
from huton._runtime.backend.subscriber_counts import ReceiverEstimate, count_subscribers
from huton._server.redis.calls import submit_call
from huton._server.redis.command_spec import CommandGroup, CommandKind, LocalCommand, WriteCommand, alone
from huton._server.redis.commands.connection import unknown_subcommand
from huton._server.redis.keep_alive import keeping_alive
from huton._server.redis.resp import Command, EncodedReply, ErrorReply, Reply
from huton._server.redis.session import RedisSession
from huton._server.redis.subscriptions import Subscriptions, push_frame
from huton.core.access.policy import Role
from huton.core.kv.redis.command_table import CALLS_SINCE, TABLE
from huton.core.kv.redis.patterns import compile_pattern
from huton.core.kv.values.messages import CHANNEL_BYTES_MAX, PUBLISH, PUBLISH_COMMANDS, SHARD_CHANNELS_SINCE, SPUBLISH
from huton.core.wire.subscriber_count import CensusKind
from huton.errors import InvalidRequest, NoLeader, Overloaded

PUBSUB: Final = CommandGroup("pubsub")
FLAGS: Final = ("pubsub", "noscript", "loading", "stale")

CHANNELS_MAX: Final = 100_000
"""The maximum number of channels, and of shard channels, that one connection subscribes to."""

PATTERNS_MAX: Final = 1_000
"""The maximum number of patterns that one connection subscribes to. The node tests each message against each one."""

SUBSCRIBED_MODE_COMMANDS: Final = frozenset(
    b"SUBSCRIBE PSUBSCRIBE SSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE PING QUIT RESET".split()
)
"""The commands that a subscribed RESP2 client may send. It could not tell other replies from messages."""

SENTINEL_CHANNELS: Final = frozenset(
    b"+switch-master switch-master +sentinel +slave +slave-reconf-done [-+]sdown [-+]odown".split()
)
"""The channels and patterns to which Sentinel clients subscribe. A credential that is limited to buckets may do so."""


def refuse_while_subscribed(command: Command) -> ErrorReply | None:
    """Return the error for a valid *command* that a subscribed RESP2 client may not send, or None if it may."""
    if command[0].upper() in SUBSCRIBED_MODE_COMMANDS:
        return None
    return ErrorReply(
        f"ERR Can't execute '{command[0].lower().decode()}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / "
        "RESET are allowed in this context"
    )


@PUBSUB.register(b"SUBSCRIBE", alone, -2, "Receive the messages of channels", FLAGS, in_transaction=False)
@PUBSUB.register(b"PSUBSCRIBE", alone, -2, "Receive the messages of matching channels", FLAGS, in_transaction=False)
@PUBSUB.register(b"SSUBSCRIBE", alone, -2, "Receive the messages of shard channels", FLAGS, in_transaction=False)
async def subscribe(session: RedisSession, command: Command) -> Reply:
    """Handle ``[S]SUBSCRIBE channel ...`` and ``PSUBSCRIBE pattern ...``, with one confirmation for each name."""
    kind, names = command[0].lower(), command[1:]
    is_pattern, is_sharded = kind == b"psubscribe", kind == b"ssubscribe"
    _check_limits(session, names, is_pattern=is_pattern, is_sharded=is_sharded)
    for name in names if session.permissions.name else ():
        if is_sharded or name not in SENTINEL_CHANNELS:
            session.permissions.check_subscription(name, is_pattern=is_pattern)
    try:
        # Otherwise a member that lags would deliver messages from before the subscription.
        await linearizable_state(session.backend)
    except NoLeader, Overloaded:
        # Clients assume that SUBSCRIBE has succeeded, and subscribe again only after they reconnect.
        session.closing = True
        raise
    await require_version(session.backend, SHARD_CHANNELS_SINCE if is_sharded else CALLS_SINCE)
    if session.closing:
        raise NoLeader("the connection is closing")
    subscriptions = session.subscriptions = session.subscriptions or Subscriptions(session, session.server.backend)
    pieces: list[bytes] = []
    for name in names:
        subscriptions.subscriber.subscribe(name, is_pattern=is_pattern, is_sharded=is_sharded)
        pieces += push_frame((kind, name, subscriptions.count(is_sharded=is_sharded)), session.protocol)
    return EncodedReply(b"".join(pieces))


def _check_limits(session: RedisSession, names: Command, *, is_pattern: bool, is_sharded: bool) -> None:
    noun, limit = ("pattern", PATTERNS_MAX) if is_pattern else ("channel", CHANNELS_MAX)
    longest = max(map(len, names))
    if longest > CHANNEL_BYTES_MAX:
        raise InvalidRequest(f"expected a {noun} of at most {CHANNEL_BYTES_MAX} bytes, got {longest}")
    current = _subscribed_names(session, is_pattern=is_pattern, is_sharded=is_sharded)
    if len(current) + len({name for name in names if name not in current}) > limit:
        raise InvalidRequest(f"a connection can subscribe to at most {limit} {noun}s")


def _subscribed_names(session: RedisSession, *, is_pattern: bool, is_sharded: bool) -> dict[bytes, None]:
    if session.subscriptions is None:
        return {}
    return session.subscriptions.subscriber.names(is_pattern=is_pattern, is_sharded=is_sharded)


@PUBSUB.register(b"UNSUBSCRIBE", LocalCommand, -1, "Stop receiving the messages of channels", FLAGS)
@PUBSUB.register(b"PUNSUBSCRIBE", LocalCommand, -1, "Stop receiving the messages of patterns", FLAGS)
@PUBSUB.register(b"SUNSUBSCRIBE", LocalCommand, -1, "Stop receiving the messages of shard channels", FLAGS)
def unsubscribe(session: RedisSession, command: Command) -> Reply:
    """Handle ``[S]UNSUBSCRIBE [channel ...]`` and ``PUNSUBSCRIBE [pattern ...]``. No name means all of that kind."""
    kind, subscriptions = command[0].lower(), session.subscriptions
    is_pattern, is_sharded = kind == b"punsubscribe", kind == b"sunsubscribe"
    names: list[bytes | None] = [
        *(command[1:] or _subscribed_names(session, is_pattern=is_pattern, is_sharded=is_sharded))
    ]
    pieces: list[bytes] = []
    for name in names or [None]:
        if subscriptions is not None and name is not None:
            subscriptions.subscriber.unsubscribe(name, is_pattern=is_pattern, is_sharded=is_sharded)
        count = 0 if subscriptions is None else subscriptions.count(is_sharded=is_sharded)
        pieces += push_frame((kind, name, count), session.protocol)
    if subscriptions is not None and not subscriptions.count(is_sharded=False) + subscriptions.count(is_sharded=True):
        session.unsubscribe_all()
    return EncodedReply(b"".join(pieces))


@PUBSUB.register(PUBLISH, WriteCommand, 3, TABLE[PUBLISH].summary, TABLE[PUBLISH].flags, in_transaction=False)
@PUBSUB.register(SPUBLISH, WriteCommand, 3, TABLE[SPUBLISH].summary, TABLE[SPUBLISH].flags, in_transaction=False)
async def publish(session: RedisSession, command: Command) -> Reply:
    """Handle ``[S]PUBLISH channel message`` outside a transaction, which submits the call itself."""
    estimate = _start_estimate(session, command)
    await submit_call(session, command)
    return await estimate.result()


def _start_estimate(session: RedisSession, command: Command) -> ReceiverEstimate:
    return ReceiverEstimate(session.server.backend, command[1], is_sharded=command[0].upper() == SPUBLISH)


@PUBSUB.register(b"PUBSUB", alone, -2, "Describe the subscriptions in the cluster", FLAGS)
async def pubsub(session: RedisSession, command: Command) -> Reply:
    """Handle ``PUBSUB [SHARD]CHANNELS [pattern]``, ``PUBSUB [SHARD]NUMSUB [channel ...]`` and ``PUBSUB NUMPAT``."""
    with keeping_alive(session):  # After a member has failed, the count takes longer than redis-py waits.
        return await _describe_subscriptions(session, command)


async def _describe_subscriptions(session: RedisSession, command: Command) -> Reply:
    backend, subcommand, arguments = session.server.backend, command[1].upper(), command[2:]
    if subcommand in (b"CHANNELS", b"SHARDCHANNELS") and len(arguments) <= 1:
        kind = CensusKind.CHANNELS if subcommand == b"CHANNELS" else CensusKind.SHARD_CHANNELS
        channels = await count_subscribers(backend, kind, arguments)
        glob = compile_pattern(arguments[0] if arguments else b"*")  # A very long pattern is applied only here.
        return [channel for channel in _readable(session, channels) if glob.matches(channel)]
    if subcommand in (b"NUMSUB", b"SHARDNUMSUB"):
        kind = CensusKind.SUBSCRIBERS if subcommand == b"NUMSUB" else CensusKind.SHARD_SUBSCRIBERS
        counts = await count_subscribers(backend, kind, _readable(session, arguments))
        return [item for channel in arguments for item in (channel, counts.get(channel, 0))]
    if subcommand == b"NUMPAT" and not arguments:
        return len(_readable(session, await count_subscribers(backend, CensusKind.PATTERNS)))
    return unknown_subcommand(command, "CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS and SHARDNUMSUB")


def _readable(session: RedisSession, names: Iterable[bytes]) -> list[bytes]:
    """Return those *names* that the client's credential allows it to read."""
    return [name for name in names if session.permissions.allows_name(Role.READ, name)]


async def count_before_exec(
    session: RedisSession, queued: list[tuple[CommandKind | LocalCommand, Command]]
) -> dict[int, ReceiverEstimate]:
    """Replace each PUBSUB in *queued* with its reply, and return an estimate for the position of each PUBLISH.

    Raises:
        RequestError: PUBSUB has failed, so the transaction must not run.
    """
    for at, (_, command) in enumerate(queued):
        if command[0].upper() == b"PUBSUB":
            queued[at] = LocalCommand(partial(_reply_with, await pubsub(session, command))), command
    messages = {at: command for at, (_, command) in enumerate(queued) if command[0].upper() in PUBLISH_COMMANDS}
    return {at: _start_estimate(session, command) for at, command in messages.items()}


def _reply_with(reply: Reply, _session: RedisSession, _command: Command) -> Reply:
    return reply


async def add_receiver_counts(reply: Reply, estimates: dict[int, ReceiverEstimate]) -> Reply:
    """Return the *reply* to EXEC, with the result of its estimate for each PUBLISH that has succeeded."""
    if isinstance(reply, list):
        for at, estimate in estimates.items():
            if not isinstance(reply[at], ErrorReply):
                reply[at] = await estimate.result()
    return reply
