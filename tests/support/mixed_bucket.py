"""A bucket with every type of value, for the tests of everything that must handle collections beside strings."""

from __future__ import annotations

from typing import Any

__all__ = ["MIXED", "dump", "fill"]

MIXED = [
    (b"a", "string", None),
    (b"hash", "hash", 4),
    (b"list", "list", 4),
    (b"m", "string", None),
    (b"set", "set", 4),
    (b"stream", "stream", 2),
    (b"stream:empty", "stream", 0),
    (b"zset", "zset", 4),
]
"""The key, type and length of each entry that ``fill`` creates."""


def fill(client: Any) -> None:
    """Create the keys of ``MIXED`` with the Redis *client*. The hash and the stream have a TTL."""
    members = [b"", b"\xff\x00", b"=1+1", 'grüße, "\r\n'.encode()]
    client.mset({"a": "1", "m": "2"})
    client.hset("hash", mapping=dict(zip(members, reversed(members), strict=True)))
    client.rpush("list", *members)
    client.sadd("set", *members)
    client.zadd("zset", dict(zip(members, ["-inf", 0.1, 3, 1e300], strict=True)))
    for id in ("1-0", "1-1", "5-0"):
        client.xadd("stream", {"name": "ä", b"\xff": b"\xfe"}, id=id)
    client.xdel("stream", "5-0")
    client.xadd("stream:empty", {"a": "b"}, id="7-7", maxlen=0, approximate=False)
    client.expire("hash", 1_000)
    client.expire("stream", 1_000)


def dump(client: Any) -> dict[bytes, object]:
    """Return the type and the whole value of each key, and whether the key has a TTL."""
    readers = {
        b"string": client.get,
        b"hash": client.hgetall,
        b"list": lambda key: client.lrange(key, 0, -1),
        b"set": client.smembers,
        b"zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        b"stream": client.xrange,
    }
    return {key: (type := client.type(key), readers[type](key), client.ttl(key) > 0) for key in client.scan_iter()}
