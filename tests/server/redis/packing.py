"""Encode a command as a Redis client does."""

from __future__ import annotations

from huton._server.redis.resp import Command


def packed(command: Command) -> bytes:
    """Return the array of bulk strings that a client library sends."""
    return b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in command)
