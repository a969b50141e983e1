"""Check that every transaction and script either agrees with Redis 7.2 or changes nothing, with tiny limits.

Each random batch runs on huton first, and on Redis unless huton aborts it. Afterwards both must hold the same data.
An abort must name one of huton's limits, so that aborting for Redis' own errors fails too.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from random import Random
from typing import Final

import click

from huton.core.kv.scripts.store import digest
from huton.sim.workloads.datatypes.generator import CommandGenerator
from tests.compatibility.redis.differential import GROUPS, SCANS, Connection, Reply, Words, draw_batch, normalize
from tests.compatibility.redis.servers import open_agent, open_redis

REFUSALS: Final = {
    "work": b"too many elements at once",
    "fuel": b"too much time or memory",
    "key": b"expected a key",
    "value": b"a value of",
    "offset": b"maximum allowed size",
    "command's reply": b"a reply is limited",
    "final reply": b"the answer would be over",
    "Lua string": b"built a string of more than",
    "copy": b"COPY is limited",
    "cursor": b"invalid cursor",
    "TTL": b"invalid expire time in 'expire'",
    "missing command": b"does not support",
    "while queueing": b"previous errors",
}
"""A part of the error message of each kind of refusal. A run must reach them all."""

NEAR_LIMITS: Final = (
    *("LRANGE l1 0 -1", "HGETALL h1", "SMEMBERS s1", "ZRANGE z1 0 -1", "LPOP l1 99", "SPOP s1 999", "ZPOPMIN z1 99"),
    *("COPY l1 l2 REPLACE", "COPY h1 h2 REPLACE", "DEL l1 h1", "RENAME s1 s2", "MGET t1 t1", "PFADD p e"),
    *("SETRANGE t1 160 v", "SETRANGE none 536870912 v", "HSCAN none 77", "HSCAN none x"),
    *("EXPIRE h1 9000000000000000", "PEXPIRE h1 9223372036854775807", "EXPIRE l1 9000", "GETDEL t1"),
    *(f"SET {'k' * 8193} v", f"RENAME l1 {'k' * 25}", f"LMOVE l1 {'k' * 25} LEFT LEFT", "EXISTS" + " h1" * 500),
    *[f"{name} {'v' * size}" for name in ("SET t1", "APPEND t1", "HSET h1 f", "RPUSH l1") for size in (160, 161)],
)

CALLS: Final = (b"redis.call(%b)", b"redis.pcall(%b)", b"select(2, pcall(redis.pcall, %b))")
SCRIPTS: Final = tuple(
    b"local replies, at = {}, 1 while ARGV[at] do local last = at + ARGV[at] replies[#replies + 1] = %b "
    b"at = last + 1 end return replies" % (call % b"unpack(ARGV, at + 1, last)")
    for call in CALLS
)
"""Scripts that run the commands in their arguments. Each command is preceded by its number of words."""


def draw_commands(generator: CommandGenerator) -> list[Words]:
    """Return random commands between two writes. The servers would choose different cursors and members to pop."""
    batch = [words for words in draw_batch(generator) if words[0].upper() not in (*SCANS, b"SPOP", b"MOVE")]
    for _ in range(generator.below(3)):
        batch.insert(generator.below(len(batch) + 1), tuple(generator.choice(NEAR_LIMITS).encode().split()))
    return [(b"INCR", b"writes"), *batch, (b"INCR", b"writes")]


def execute(connection: Connection, batch: Sequence[Words], script: bytes | None, *, in_multi: bool) -> Reply:
    """Return the array of the replies to *batch*, or the error of the whole transaction or script."""
    if script is None:
        return connection.send((b"MULTI",), *batch, (b"EXEC",))[-1]
    call = b"EVALSHA", digest(script), b"0", *[word for words in batch for word in (b"%d" % len(words), *words)]
    if not in_multi:
        return connection.send(call)[0]
    reply = execute(connection, [(b"INCR", b"writes"), call], None, in_multi=True)
    return reply if reply[0] == "-" else reply[1][1]


def find_refusal(reply: Reply) -> str | None:
    """Return the kind of refusal, if *reply* says that nothing was written because of one."""
    marker, text = reply
    if marker != "-" or not (text.startswith(b"EXECABORT") or text.endswith(b"nothing was written")):
        return None
    return next((kind for kind, part in REFUSALS.items() if part in text), None)


def comparable(connection: Connection, batch: Sequence[Words], reply: Reply) -> object:
    """Return what Redis specifies of the *reply* to *batch*. Of an error, only the first word counts."""
    if reply[0] == "-":
        return reply[1].split()[0]
    return [
        comparable(connection, (), part) if part[0] == "-" else normalize(connection, words, part)
        for words, part in zip(batch, reply[1], strict=True)
    ]


def read_all(connection: Connection) -> dict[bytes, object]:
    """Return each key's type, value, and whether it has a TTL, using only reads that stay within the limits."""
    data: dict[bytes, object] = {}
    for _, key in connection.send((b"KEYS", b"*"))[0][1]:
        (_, kind), (_, ttl), *lengths = connection.send(*[(name, key) for name in b"TYPE TTL LLEN ZCARD".split()])
        indexes = [b"%d" % index for marker, length in lengths if marker == ":" for index in range(int(length))]
        reads = {
            b"string": [(b"GET", key)],
            b"hash": [(b"HSCAN", key, b"0")],
            b"set": [(b"SSCAN", key, b"0")],
            b"list": [(b"LINDEX", key, index) for index in indexes],
            b"zset": [(b"ZRANGE", key, index, index, b"WITHSCORES") for index in indexes],
        }[kind]
        parts = [normalize(connection, *read) for read in zip(reads, connection.send(*reads), strict=True)]
        data[key] = kind, ttl == b"-1", parts
    return data


def run_seed(huton: Connection, redis: Connection, seed: int, batches: int, outcomes: Counter[str]) -> Iterator[str]:
    """Run this many *batches* from *seed*, count their *outcomes*, and yield each difference."""
    generator = CommandGenerator(Random(seed).randrange, GROUPS, 12)
    for connection in (huton, redis):
        connection.send((b"HELLO", b"%d" % (2 + seed % 2)), (b"FLUSHDB",))
    for _ in range(batches):
        batch, script = draw_commands(generator), generator.choice((None, None, *SCRIPTS))
        in_multi = script is None or not generator.below(3)
        subject = f"{batch!r:.1500}\n  script: {script!r}, in MULTI: {in_multi}"
        ours = execute(huton, batch, script, in_multi=in_multi)
        refusal = find_refusal(ours)
        outcomes[refusal or "ran"] += 1
        if refusal is None:
            theirs = execute(redis, batch, script, in_multi=in_multi)
            if comparable(huton, batch, ours) != comparable(redis, batch, theirs):
                yield f"the replies differ for {subject}\n  huton: {ours!r:.1000}\n  redis: {theirs!r:.1000}"
        found, expected = read_all(huton), read_all(redis)
        if keys := [key for key in {**found, **expected} if found.get(key) != expected.get(key)]:
            yield f"the keys {keys} differ after {subject}\n  huton: {ours!r:.1000}"


@click.command()
@click.option("--first", default=0, show_default=True, help="The first seed.")
@click.option("--seeds", default=200, show_default=True, help="The number of seeds.")
@click.option("--batches", default=80, show_default=True, help="The number of transactions and scripts for each seed.")
def main(first: int, seeds: int, batches: int) -> None:
    """Print the first difference of each seed. Exit with code 1 if there is one, or if a limit was never reached."""
    failed, outcomes = 0, Counter(dict.fromkeys(["ran", *REFUSALS], 0))
    with (
        open_redis() as redis_address,
        open_agent("tests.compatibility.redis.tiny_agent") as huton_address,
        closing(Connection(redis_address)) as redis,
        closing(Connection(huton_address)) as huton,
    ):
        for connection in (huton, redis):
            connection.send(*[(b"SCRIPT", b"LOAD", script) for script in SCRIPTS])
        for seed in range(first, first + seeds):
            if difference := next(run_seed(huton, redis, seed, batches, outcomes), None):
                failed += 1
                click.echo(f"seed {seed}: {difference}")
    click.echo(", ".join(f"{outcome}: {count}" for outcome, count in outcomes.items()))
    click.echo(f"{seeds} seeds of {batches} transactions and scripts: {failed} differed")
    sys.exit(1 if failed or not all(outcomes.values()) else 0)


if __name__ == "__main__":
    main(prog_name="python -m tests.compatibility.redis.tiny_limits")
