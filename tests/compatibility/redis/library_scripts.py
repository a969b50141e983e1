"""Run every Lua script of the installed libraries on an agent and on Redis 7.2, and compare the replies and the data.

The run fails unless the scenarios reach every script, and every ``redis.call`` in it. Seeds alternate between RESP2 and
RESP3, and between EVAL, EVALSHA and EVAL inside MULTI. Inside MULTI, huton interprets even its built-in scripts.
"""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from itertools import count, pairwise
from random import Random
from typing import Any, Final

import click

from tests.compatibility.redis.differential import READ_ALL, Connection, Reply, Words, execute, normalize
from tests.compatibility.redis.installed_scripts import find_scripts
from tests.compatibility.redis.script_scenarios import SCENARIOS, Run, Scenario, Step
from tests.compatibility.redis.servers import open_agent, open_redis
from tests.support.waiting import wait_until

PACKAGES: Final = ("celery", "kombu", "redis", "rq", "dramatiq", "huey", "channels_redis", "redis_lock", "limits")

READERS: Final = {**READ_ALL, b"stream": (b"XRANGE", b"-", b"+")}

TTL_TOLERANCE_MS: Final = 2_000

STEP_S_MAX: Final = 0.5
"""The servers run each step one after the other. If a step takes longer than this, their times and TTLs may differ."""

CLOCK_NUMBER_MIN: Final = 100_000
"""Smaller numbers are never a time or a TTL in milliseconds, so they must be equal."""

CALL: Final = re.compile(rb"\bredis\.p?call(?=\()")

TRACER: Final = (
    b"local function reach(call, place) redis.call('SELECT', 2) redis.call('SADD', 'reached', place) "
    b"redis.call('SELECT', 1) return call end "
)
"""Defines the function with which a traced script, which runs in database 1, records its calls in database 2."""


class Server:
    """Runs steps through *connection*. *scripts* maps each name to a script's text."""

    def __init__(self, connection: Connection, scripts: Mapping[str, bytes]) -> None:
        self.connection = connection
        self._scripts = scripts

    def run(self, step: Step, form: str) -> Reply:
        """Return the reply to *step*. *form* is "EVAL", "EVALSHA" or "MULTI"."""
        if not isinstance(step, Run):
            return self.connection.send(_encode(step))[0]
        name, script = "EVAL", self._scripts[step.script]
        if form == "EVALSHA":
            name, [(_, script)] = form, self.connection.send((b"SCRIPT", b"LOAD", script))
        words = _encode((name, script, len(step.keys), *step.keys, *step.arguments))
        return execute(self.connection, [words], in_multi=form == "MULTI")[-1]

    def dump(self) -> dict[bytes, tuple[bytes, object, int]]:
        """Return the type, the value and the TTL in milliseconds of each key."""
        send = self.connection.send
        keys = sorted(key for _, key in send((b"KEYS", b"*"))[0][1])
        ttls = [int(ttl) for _, ttl in send(*[(b"PTTL", key) for key in keys])]
        kinds = [kind for _, kind in send(*[(b"TYPE", key) for key in keys])]
        reads = [(READERS[kind][0], key, *READERS[kind][1:]) for key, kind in zip(keys, kinds, strict=True)]
        values = [_value(self.connection, read, reply) for read, reply in zip(reads, send(*reads), strict=True)]
        return dict(zip(keys, zip(kinds, values, ttls, strict=True), strict=True))


def _encode(words: Sequence[object]) -> Words:
    return tuple(word if isinstance(word, bytes) else str(word).encode() for word in words)


def _value(connection: Connection, read: Words, reply: Reply) -> object:
    if read[0] != b"ZRANGE":
        return normalize(connection, read, reply)
    # Sort by member, because the order of scores that come from the clock may differ.
    items = [item for marker, content in reply[1] for item in (content if marker == "*" else [(marker, content)])]
    # Compare scores as numbers. Redis prints a few of them with more digits than needed.
    return sorted(zip(items[::2], [(marker, float(score)) for marker, score in items[1::2]], strict=True))


def agree(found: Any, expected: Any, clock_tolerance: int) -> bool:
    """Return whether two replies or values are equal, apart from small differences between times."""
    if found == expected or not clock_tolerance or type(found) is not type(expected):
        return found == expected
    if isinstance(found, list | tuple):
        pairs = zip(found, expected, strict=False)
        return len(found) == len(expected) and all(agree(*pair, clock_tolerance) for pair in pairs)
    with suppress(ValueError):
        return float(expected) >= CLOCK_NUMBER_MIN and abs(float(found) - float(expected)) <= clock_tolerance
    return False


def first_difference(servers: Sequence[Server], scenario: Scenario, seed: int) -> str | None:
    """Run *scenario*, and run it again if a stall could have caused its difference."""

    def run() -> list[str | None]:
        times: list[float] = []
        difference = next(differences(*servers, scenario, seed, times), None)
        has_stalled = any(end - start > STEP_S_MAX for start, end in pairwise([*times, time.monotonic()]))
        return [] if difference and has_stalled else [difference]

    return wait_until(run, f"a run of seed {seed} without a difference, or without a stall")[0]


def differences(
    huton: Server, redis: Server, traced: Server, scenario: Scenario, seed: int, times: list[float]
) -> Iterator[str]:
    """Run *scenario* on all servers, and describe each difference between *huton* and *redis*.

    The start of each step is appended to *times*.
    """
    random, form = Random(seed), ("EVAL", "EVALSHA", "MULTI")[seed % 3]
    for server in (huton, redis, traced):
        server.connection.send((b"HELLO", b"%d" % (2 + seed % 2)), (b"FLUSHDB",))
    for step in (step for _ in range(scenario.repeats) for step in scenario.draw(random)):
        times.append(time.monotonic())
        traced.run(step, "EVAL")
        (found, our_data), (expected, their_data) = (
            (server.run(step, form), server.dump() if isinstance(step, Run) else {}) for server in (huton, redis)
        )
        label = f"{form}, {step!r:.300}"
        # The libraries expect no errors, so an error on both servers is a mistake in the scenario.
        if expected[0] == "-" or not agree(found, expected, scenario.clock_tolerance):
            yield f"{label}\n  huton: {found!r:.300}\n  redis: {expected!r:.300}"
        for key in sorted(our_data.keys() | their_data.keys()):
            ours, theirs = (data.get(key, (b"none", None, -2)) for data in (our_data, their_data))
            has_same_ttl = (ours[2] < 0) == (theirs[2] < 0) and abs(ours[2] - theirs[2]) <= TTL_TOLERANCE_MS
            if not (has_same_ttl and agree(ours[:2], theirs[:2], scenario.clock_tolerance)):
                yield f"{label}\n  {key!r} in huton: {ours!r:.300}\n  {key!r} in redis: {theirs!r:.300}"


def trace(name: str, script: bytes) -> tuple[bytes, list[str]]:
    """Return a version of *script* that records which calls it reaches, and the names of its start and its calls."""
    places, numbers = [name], count(1)

    def replace(call: re.Match[bytes]) -> bytes:
        line = 1 + script.count(b"\n", 0, call.start())
        places.append(f"{name}, call {next(numbers)} at line {line}")
        return b"reach(%b, '%b')" % (call[0], places[-1].encode())

    return TRACER + b"reach(nil, '%b'); " % name.encode() + CALL.sub(replace, script), places


@click.command()
@click.option("--first", default=0, show_default=True, help="The first seed.")
@click.option("--seeds", default=6, show_default=True, help="The number of seeds for each scenario.")
@click.argument("names", nargs=-1, type=click.Choice(list(SCENARIOS)))
def main(first: int, seeds: int, names: Sequence[str]) -> None:
    """Compare the libraries' scripts on huton and Redis 7.2. Exit with code 1 if they differ, or if one did not run.

    NAMES selects scenarios, and turns off the check that every script has run.
    """
    found = [script for package in PACKAGES for script in find_scripts(package)]
    scripts = dict(found)
    assert len(scripts) == len(found), "two scripts have the same name"
    traces = {name: trace(name, script) for name, script in found}
    failed = 0
    with (
        open_redis() as redis_address,
        open_agent() as huton_address,
        closing(Connection(huton_address)) as to_huton,
        closing(Connection(redis_address)) as to_redis,
        closing(Connection(redis_address)) as to_traced,
    ):
        to_traced.send((b"SELECT", b"1"))
        traced = Server(to_traced, {name: script for name, (script, _) in traces.items()})
        servers = Server(to_huton, scripts), Server(to_redis, scripts), traced
        for name in names or SCENARIOS:
            for seed in range(first, first + seeds):
                if difference := first_difference(servers, SCENARIOS[name], seed):
                    failed += 1
                    click.echo(f"{name}, seed {seed}, RESP{2 + seed % 2}, {difference}")
        _, (_, members) = to_traced.send((b"SELECT", b"2"), (b"SMEMBERS", b"reached"))
    reached = {member.decode() for _, member in members}
    places = [place for _, script_places in traces.values() for place in script_places]
    missed = [place for place in places if place not in reached and not names]
    for place in missed:
        click.echo(f"never ran: {place}")
    click.echo(
        f"{len(scripts)} scripts with {len(places) - len(scripts)} calls, {seeds * len(names or SCENARIOS)} runs: "
        f"{failed} differed, {len(missed)} scripts or calls never ran"
    )
    sys.exit(1 if failed or missed else 0)


if __name__ == "__main__":
    main(prog_name="python -m tests.compatibility.redis.library_scripts")
