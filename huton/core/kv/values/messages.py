"""PUBLISH and SPUBLISH.

A message changes no record: it is a change event, which each member delivers as it applies the log.
"""

from __future__ import annotations

from typing import Final

from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, V9_KEY_BYTES_MAX
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import NO_KEYS, Words, command
from huton.core.kv.redis.refusals import Unsupported
from huton.core.kv.redis.replies import Reply
from huton.core.kv.work import BYTES_PER_UNIT

PUBLISH: Final = b"PUBLISH"
SPUBLISH: Final = b"SPUBLISH"
PUBLISH_COMMANDS: Final = (PUBLISH, SPUBLISH)

CHANNEL_BYTES_MAX: Final = V9_KEY_BYTES_MAX
"""The maximum length of a channel's name, and of a pattern."""

MESSAGES_NAMESPACE: Final = b"messages".ljust(BUCKET_NAME_BYTES_MAX + 1)
"""The namespace of the change events that carry messages. It is too long to be a bucket's name."""

SHARD_MESSAGES_NAMESPACE: Final = b"shard messages".ljust(BUCKET_NAME_BYTES_MAX + 1)
"""The namespace for Redis' shard channels. They are separate from other channels, and no pattern matches them."""

SHARD_CHANNELS_SINCE: Final = 11


@command("pubsub", PUBLISH, 3, "Send a message to a channel", ("pubsub", "fast"), NO_KEYS)
@command(
    "pubsub", SPUBLISH, 3, "Send a message to a shard channel", ("pubsub", "fast"), NO_KEYS, since=SHARD_CHANNELS_SINCE
)
def publish(call: CallContext, words: Words) -> Reply:
    """``PUBLISH channel message``: reply with 0. The Redis server replaces that with a count of the receivers."""
    name, channel, message = words
    namespace = SHARD_MESSAGES_NAMESPACE if name.upper() == SPUBLISH else MESSAGES_NAMESPACE
    if len(channel) > CHANNEL_BYTES_MAX:
        raise Unsupported(f"expected a channel of at most {CHANNEL_BYTES_MAX} bytes, got {len(channel)}")
    call.environment.meter.spend(1 + len(message) // BYTES_PER_UNIT)
    context = call.environment.context
    # An empty message is recorded as None, because empty bytes mean that the buffer has omitted the message.
    context.changes.record(context.revision, "message", namespace, channel, new=message or None, old=None)
    return 0
