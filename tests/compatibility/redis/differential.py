"""Send seeded random commands on collections, bits and channels to an agent and to Redis 7.2, and compare the replies.

Replies must have the same RESP types and the same bytes, including the text of errors. Only an order that Redis leaves
unspecified, the choice of random elements, and the differences that docs/reference/redis.md lists are allowed.
"""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from random import Random
from typing import Any, Final

import click

from huton.config import Address
from huton.sim.workloads.datatypes.generator import KEYS, UNIX_TIME_NS, CommandGenerator
from huton.sim.workloads.datatypes.invalid import REFUSED_COMMANDS
from tests.compatibility.redis.servers import open_agent, open_redis
from tests.support.waiting import DEADLINE_S

Words = tuple[bytes, ...]

Reply = tuple[str, Any]
"""A RESP type marker, with the reply's bytes or with its list of replies."""

GROUPS: Final = ("hash", "list", "set", "zset", "zset", "bitmap")
STREAM_GROUPS: Final = ("stream", "consumer", "consumer", "consumer")

KEY_COMMANDS: Final = ("DEL", "EXISTS", "TYPE", "RENAME", "RENAMENX", "SETNX", "GET", "MGET", "APPEND")
"""Commands on keys and strings that are mixed in. They do not depend on the time."""

ODD_WORDS: Final = (
    *(b"0", b"1", b"2", b"-1", b"-0", b"+1", b"01", b" 1", b"1 ", b"0.1", b"1e-7", b"1e30", b"1e400", b"1e-400"),
    *(b"nan", b"Infinity", b"(", b"(1", b"[", b"-", b"+", b"4294967296", b"9223372036854775807"),
    *(b"9223372036854775808", b"-9223372036854775808", b"LIMIT", b"COUNT", b"WITHSCORES", b"REV", b"BYSCORE", b"NX"),
)

CHANNEL_COMMANDS: Final = (
    *(b"SSUBSCRIBE #", b"SSUBSCRIBE # b", b"SUNSUBSCRIBE #", b"SUNSUBSCRIBE a b", b"SPUBLISH # 1", b"SPUBLISH # 2"),
    *(b"SUBSCRIBE #", b"UNSUBSCRIBE a b", b"PSUBSCRIBE *", b"PUNSUBSCRIBE", b"PUBLISH # 3", b"SPUBLISH #"),
    *(b"PUBSUB SHARDNUMSUB # b", b"PUBSUB SHARDCHANNELS #*", b"PUBSUB NUMSUB #", b"PUBSUB CHANNELS #*"),
)

UNORDERED: Final = (b"HKEYS", b"HVALS", b"SMEMBERS", b"SDIFF", b"SINTER", b"SUNION")
RANDOM: Final = (b"HRANDFIELD", b"SRANDMEMBER", b"ZRANDMEMBER", b"SPOP")
SCANS: Final = (b"HSCAN", b"SSCAN", b"ZSCAN")

READ_ALL: Final = {
    b"none": (b"EXISTS",),
    b"string": (b"GET",),
    b"hash": (b"HGETALL",),
    b"list": (b"LRANGE", b"0", b"-1"),
    b"set": (b"SMEMBERS",),
    b"zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    b"stream": (b"XRANGE", b"-", b"+"),
}
"""For each type, the command that reads a whole value, without its key."""


class Connection:
    """A client that keeps the RESP type of each reply."""

    def __init__(self, address: Address) -> None:
        self._socket = socket.create_connection((address.host, address.port), timeout=DEADLINE_S)
        self._file = self._socket.makefile("rb")

    def close(self) -> None:
        self._file.close()
        self._socket.close()

    def send(self, *commands: Words) -> list[Reply]:
        """Send *commands* as one pipeline, and return their replies."""
        self._socket.sendall(b"".join(map(_encode, commands)))
        return [self._read() for _ in commands]

    def read_frames(self, words: Words) -> list[Reply]:
        """Send one command, and return all replies and push messages that it causes."""
        frames = self.send(words, (b"PING", b"end"))
        while frames[-1] not in (("$", b"end"), ("*", [("$", b"pong"), ("$", b"end")])):
            frames.append(self._read())
        return frames

    def _read(self) -> Reply:
        line = self._file.readline()
        if not line:
            raise ConnectionError("the server closed the connection")
        marker, text = chr(line[0]), line[1:-2]
        if marker in "*~%>" and text != b"-1":
            return marker, [self._read() for _ in range(int(text) * (2 if marker == "%" else 1))]
        if marker in "$=" and text != b"-1":
            return marker, self._file.read(int(text) + 2)[:-2]
        return marker, None if marker in "*$" else text


def _encode(words: Words) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def draw_batch(generator: CommandGenerator) -> list[Words]:
    """Return the commands of one pipeline or transaction. A scan or SPOP ends it, because more commands must follow."""
    batch: list[Words] = []
    for _ in range(1 + generator.below(8)):
        words = generator.command("" if generator.below(30) else generator.choice(KEY_COMMANDS))
        if words[0].upper() == b"HINCRBYFLOAT":
            # huton adds fractions in decimal, so keep to a field whose sums are also exact in binary.
            words = (*words[:2], b"fraction", *words[3:])
        elif not generator.below(5):
            words = _damage(generator, words)
        if words[0].upper() == b"LSET" and words[2:3] and words[2].lstrip(b"-").isdigit() and len(words[2]) > 9:
            continue  # For a short list, Redis 7.2 wrongly truncates the index to 32 bits.
        if words[0].upper() == b"BITFIELD" and b"-9223372036854775808" in words:
            continue  # Redis' own check overflows, so SET saturates at the wrong end.
        if words[0][:1] in b"xX" and not (words := _repeatable(generator, words)):
            continue
        batch.append(words)
        if words[0].upper() in (*SCANS, b"SPOP"):
            break
    return batch


def _repeatable(generator: CommandGenerator, words: Words) -> Words:
    """Return a form of a command on streams that depends neither on the clock nor on approximate trimming, or ()."""
    upper = [word.upper() for word in words]
    is_claim = upper[0].endswith(b"CLAIM")
    if (is_claim or upper[3:4] == [b"IDLE"]) and words[4:] and words[4].isdigit() and 0 < int(words[4]) < 3_600_000:
        return ()
    if b" 1" in words or (is_claim and b"4294967296" in words):
        return ()  # Redis skips spaces before an id, and XAUTOCLAIM allocates memory for its whole count.
    if upper[0] == b"XREADGROUP" and not generator.below(8):
        words = (words[0], b"BLOCK", b"1", *words[1:])
    replacements = {b"*": b"%d-*" % (UNIX_TIME_NS // 10**6), b"~": b"="}
    return tuple(replacements.get(word, word) for word in words)


def _damage(generator: CommandGenerator, words: Words) -> Words:
    """Replace, insert or remove one word, unless that could lead to a documented difference."""
    name = words[0].upper()
    # huton has no empty keys. Lexical ranges are defined only for equal scores.
    if b"" in words or (name == b"ZADD" and words[1] == b"lex"):
        return words
    position = 1 + generator.below(len(words))
    if name == b"SCAN" or (name in SCANS and position <= 2):
        return words  # Each server has its own cursors.
    inserted, removed = generator.choice(((1, 1), (1, 1), (1, 0), (0, 1)))
    return (*words[:position], *[generator.choice(ODD_WORDS)] * inserted, *words[position + removed :])


def execute(connection: Connection, batch: Sequence[Words], *, in_multi: bool) -> list[Reply]:
    """Return one reply for each command of *batch*. If EXEC fails, return the replies to all commands and to EXEC."""
    if not in_multi:
        return connection.send(*batch)
    _, *replies = connection.send((b"MULTI",), *batch, (b"EXEC",))
    return replies[-1][1] if isinstance(replies[-1][1], list) else replies


def normalize(connection: Connection, words: Words, reply: Reply) -> object:
    """Return the part of *reply* that Redis specifies. A scan is continued to its end."""
    name = words[0].upper()
    marker, content = reply = _without_negative_zero(reply) if name.startswith(b"Z") and name not in SCANS else reply
    if name in RANDOM and marker not in "-+":
        is_distinct = name != b"SRANDMEMBER" or not isinstance(content, list) or words[2].startswith(b"-")
        return _shape(reply), is_distinct or len(set(content))
    if marker == "-":
        return marker, content.rstrip()  # Redis ends "unknown command" with a space.
    if not isinstance(content, list):
        return reply
    if name in SCANS:
        cursor, (_, found) = content
        while cursor != ("$", b"0"):
            [(_, [cursor, (_, more)])] = connection.send((*words[:2], cursor[1], *words[3:]))
            found += more
        if name == b"ZSCAN":
            # Redis formats these scores in two ways, depending on the encoding.
            return sorted({(member, marker, float(score)) for member, (marker, score) in _pairs(found)})
        return sorted(set(found if name == b"SSCAN" else _pairs(found)))
    if name in (b"XINFO", b"XPENDING"):
        return _with_rough_times(reply, is_unix=name == b"XINFO")
    if name == b"HGETALL":
        return marker, sorted(_pairs(content))
    return (marker, sorted(content)) if name in UNORDERED else reply


def _with_rough_times(reply: Reply, *, is_unix: bool) -> Reply:
    """Reduce each time in *reply* to whether it is minutes or days ago, and drop the sizes of Redis' radix tree."""
    marker, content = reply
    if not isinstance(content, list):
        return reply
    parts = [_with_rough_times(part, is_unix=is_unix) for part in content]
    is_pending_entry = [kind for kind, _ in parts[-2:]] == [":", ":"]
    for at, (kind, text) in enumerate(parts):
        field = parts[at - 1][1]
        if kind != ":" or text == b"-1":
            continue
        if field in (b"radix-tree-keys", b"radix-tree-nodes"):
            parts[at] = kind, None
        elif (
            at == len(parts) - 2 if is_pending_entry else field in (b"idle", b"inactive", b"seen-time", b"active-time")
        ):
            age_ms = time.time() * 1000 - int(text) if is_unix and field not in (b"idle", b"inactive") else int(text)
            parts[at] = kind, (abs(age_ms) > 1_800_000, age_ms > 86_400_000)
    return marker, parts


def _without_negative_zero(reply: Reply) -> Reply:
    """huton stores the score -0 as 0. Whether Redis does depends on the encoding."""
    marker, content = reply
    if isinstance(content, list):
        return marker, [_without_negative_zero(part) for part in content]
    return marker, b"0" if content == b"-0" else content


def _pairs(replies: Sequence[Reply]) -> list[tuple[Reply, Reply]]:
    return list(zip(replies[::2], replies[1::2], strict=True))


def _shape(reply: Reply) -> object:
    marker, content = reply
    return marker, [_shape(part) for part in content] if isinstance(content, list) else content is None


def _members(reply: Reply) -> list[bytes]:
    """Return the members in a reply to SPOP."""
    marker, content = reply
    if isinstance(content, list):
        return [member for _, member in content]
    return [content] if marker == "$" and content is not None else []


def compare(huton: Connection, redis: Connection, batch: Sequence[Words], *, in_multi: bool = False) -> Iterator[str]:
    """Run *batch* on both servers, and yield a description of each difference."""
    ours, theirs = (execute(connection, batch, in_multi=in_multi) for connection in (huton, redis))
    for words, our_reply, their_reply in zip([*batch, (b"EXEC",)], ours, theirs, strict=False):
        found, expected = normalize(huton, words, our_reply), normalize(redis, words, their_reply)
        if found != expected:
            yield f"{b' '.join(words)!r:.600}\n{_contrast(repr(found), repr(expected))}"
        elif words[0].upper() == b"SPOP" and (popped := _members(our_reply)):
            # Make Redis pop the members that huton chose.
            _, removed = redis.send((b"SADD", words[1], *_members(their_reply)), (b"SREM", words[1], *popped))
            if removed != (":", b"%d" % len(popped)):
                yield f"{b' '.join(words)!r} returned {popped!r}, which are not distinct members"


def _contrast(found: str, expected: str) -> str:
    """Return two lines that show where two long texts start to differ."""
    same = next((at for at, (one, other) in enumerate(zip(found, expected, strict=False)) if one != other), 0)
    start = max(same - 80, 0)
    return f"  huton: {found[start:]:.200}\n  redis: {expected[start:]:.200}"


def compare_channels(huton: Connection, redis: Connection, generator: CommandGenerator) -> Iterator[str]:
    """Compare random commands on channels, and the messages that the client sends to itself in RESP3."""
    for _ in range(40):
        words = tuple(generator.choice(CHANNEL_COMMANDS).replace(b"#", generator.choice((b"a", b"b"))).split())
        found, expected = huton.read_frames(words), redis.read_frames(words)
        if words[0] == b"PUBSUB" and found[0][0] == expected[0][0] == "-":
            continue  # Both refuse it from a RESP2 subscriber, but Redis also names the subcommand.
        if found != expected:
            yield f"{b' '.join(words)!r}\n{_contrast(repr(found), repr(expected))}"


def _exceeds_limit(words: Words) -> bool:
    """Return whether the generator drew a key or a bucket name that huton refuses. ``tiny_limits`` tests refusals."""
    return words[0] == b"MOVE" or REFUSED_COMMANDS[0][1] in words


def run_seed(huton: Connection, redis: Connection, seed: int, commands: int) -> Iterator[str]:
    """Run about this many *commands* from *seed*, then compare the stored values. Yield each difference."""
    # Seeds alternate between the protocols. Collections of 300 elements have several pages, and other Redis encodings.
    below, elements = Random(seed).randrange, (6, 20, 300)[seed % 3]
    generator, streams = CommandGenerator(below, GROUPS, elements), CommandGenerator(below, STREAM_GROUPS, elements)
    for connection in (huton, redis):
        connection.send((b"RESET",), (b"HELLO", b"%d" % (2 + seed % 2)), (b"FLUSHDB",))
    yield from compare(huton, redis, streams.new_stream(b"x1"))
    while commands > 0:
        if not below(30):
            yield from compare(huton, redis, streams.new_stream(streams.key_of(KEYS["stream"])))
        batch = [words for words in draw_batch(generator if below(3) else streams) if not _exceeds_limit(words)]
        in_multi = not generator.below(3)
        commands -= len(batch)
        for difference in compare(huton, redis, batch, in_multi=in_multi):
            yield f"{'in MULTI: ' * in_multi}{difference}"
    for key in dict.fromkeys([b"lex", *(key for keys in KEYS.values() for key in keys)]):
        name, *arguments = READ_ALL[redis.send((b"TYPE", key))[0][1]]
        yield from compare(huton, redis, [(b"TYPE", key), (name, key, *arguments), (b"XINFO", b"STREAM", key, b"FULL")])
    yield from compare_channels(huton, redis, generator)


@click.command()
@click.option("--first", default=0, show_default=True, help="The first seed.")
@click.option("--seeds", default=300, show_default=True, help="The number of seeds.")
@click.option("--commands", default=500, show_default=True, help="The number of commands for each seed.")
def main(first: int, seeds: int, commands: int) -> None:
    """Compare huton with Redis 7.2, and print the first difference of each seed. Exit with code 1 if there is one."""
    failed = 0
    with (
        open_redis() as redis_address,
        open_agent() as huton_address,
        closing(Connection(redis_address)) as redis,
        closing(Connection(huton_address)) as huton,
    ):
        for seed in range(first, first + seeds):
            if difference := next(run_seed(huton, redis, seed, commands), None):
                failed += 1
                click.echo(f"seed {seed}, RESP{2 + seed % 2}: {difference}")
    click.echo(f"{seeds} seeds of {commands} commands: {failed} differed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main(prog_name="python -m tests.compatibility.redis.differential")
