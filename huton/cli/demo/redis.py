"""A minimal Redis client for the demo, which sends one command per connection."""

from __future__ import annotations

import socket
from typing import Final

from huton.config import Address
from huton.errors import RemoteError

TIMEOUT_S: Final = 15.0
"""Seconds to wait for a reply."""


def run_redis_command(address: Address, *args: bytes) -> bytes | None:
    """Send one command and return its reply: a string or integer as bytes, or None for a missing value.

    Raises:
        RemoteError: the reply is an error or has another type.
        OSError: the connection failed.
    """
    with socket.create_connection((address.host, address.port), TIMEOUT_S) as connection:
        connection.sendall(b"".join([b"*%d\r\n" % len(args), *(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)]))
        with connection.makefile("rb") as reply:
            line = reply.readline().removesuffix(b"\r\n")
            match line[:1]:
                case b"+" | b":":
                    return line[1:]
                case b"$":
                    length = int(line[1:])
                    return None if length < 0 else reply.read(length)
    raise RemoteError(f"unexpected reply to {args[0]!r} from the Redis port {address}: {line!r}")
