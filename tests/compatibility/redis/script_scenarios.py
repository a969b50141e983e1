"""Seeded uses of the libraries' scripts, with the keys and arguments that the libraries pass.

A scenario yields a few steps, and runs many times on the same data. A step is a plain command, or a script's name with
its keys and arguments. Plain commands stand for the library's other writes and for the passing of time. TTLs are long,
so that no key expires during a run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Final

import attrs

__all__ = ["SCENARIOS", "Run", "Scenario", "Step"]

Word = str | bytes | int | float

NOW: Final = 1_800_000_000
"""The Unix time that clients pass to scripts."""

BACKLOG: Final = 1_000
"""The number of jobs or keys in the steps that handle a backlog."""


@attrs.frozen
class Run:
    """A call of the script with the name that ``find_scripts`` gives it."""

    script: str
    keys: Sequence[str] = ()
    arguments: Sequence[Word] = ()


Step = Run | Sequence[Word]
Steps = Iterator[Step]


@attrs.frozen
class Scenario:
    """A source of steps.

    Attributes:
        clock_tolerance: by how much the numbers may differ that a script derives from its server's clock.
        repeats: how often ``draw`` runs for each seed.
    """

    draw: Callable[[Random], Steps]
    clock_tolerance: int = 0
    repeats: int = 25


SCENARIOS: Final[dict[str, Scenario]] = {}


def scenario(**options: int) -> Callable[[Callable[[Random], Steps]], None]:
    """Return a decorator that registers a function as a scenario."""
    return lambda draw: SCENARIOS.update({draw.__name__: Scenario(draw, **options)})


def _payload(random: Random) -> bytes:
    """Return binary data like a pickle, which is short enough for a tree page or too long for one."""
    return b"\x80\x05\x00\r\n" + random.randbytes(random.choice((8, 400)))


def _timestamp(random: Random) -> float:
    return NOW + 100 * random.random()


# ------------------------------------------------------------------ Celery and kombu


@scenario(repeats=5)
def celery_chord(random: Random) -> Steps:
    group = f"celery-taskset-meta-{random.getrandbits(32)}"
    results, difference, size, seen, claim = (f"{group}.{suffix}" for suffix in "jtsdc")
    is_ordered, expires, parts = random.randrange(2), random.choice((0, 86_400)), random.randint(1, 3)
    yield "SET", group, _payload(random)
    if random.randrange(4):
        yield "SET", size, parts
    if not random.randrange(4):
        yield "INCR", difference
    # The last two parts are duplicates.
    for index in (*range(parts), 0, 0):
        token = random.choice("ab")
        arguments = (f"task-{index}", _payload(random), is_ordered, index, expires, random.choice((0, 900)), 600, token)
        yield Run(
            "celery.backends.redis:CHORD_PART_RETURN_LUA", (results, difference, size, seen, group, claim), arguments
        )
        if not random.randrange(4):
            yield "DEL", claim
        if random.randrange(2):
            yield Run("celery.backends.redis:CHORD_CLAIM_EXTEND_LUA", (claim, size), (random.choice("ab"), 900))
        if random.randrange(2):
            yield Run(
                "celery.backends.redis:CHORD_CLEANUP_LUA", (claim, results, difference, size, seen), (token, expires)
            )


@scenario(clock_tolerance=2_000)
def kombu_bindings(random: Random) -> Steps:
    number = random.randrange(4)
    exchange = f"reply-{number}"
    # Each exchange has its own deadlines, so that the clock does not decide their order.
    lifetime_ms = random.choice((-600_000, 600_000)) + 60_000 * number
    keys = (f"_kombu.binding.{exchange}", "_kombu.deadlines")
    yield Run("kombu.transport.redis:REFRESH_BINDING", keys, (f"key\x06\x16\x06\x16{exchange}", exchange, lifetime_ms))
    yield random.choice((("RPUSH", f"queue.{exchange}", _payload(random)), ("DEL", f"queue.{exchange}")))
    if random.randrange(2):
        yield Run(
            "kombu.transport.redis:SWEEP_BINDINGS", keys[1:], ("_kombu.binding.", "queue.", random.choice((1, 100)))
        )


# ------------------------------------------------------------------ locks


@scenario()
def redis_py_lock(random: Random) -> Steps:
    module, token = random.choice(("redis.lock", "redis.asyncio.lock")), random.choice("aaab")
    yield "SET", "lock", "a", "NX", *random.choice(((), ("PX", 300_000), ("PX", 300_000)))
    yield Run(f"{module}:LUA_EXTEND_SCRIPT", ["lock"], (token, random.choice((0, 200_000)), random.randrange(2)))
    yield Run(f"{module}:LUA_REACQUIRE_SCRIPT", ["lock"], (token, random.choice((0, 400_000))))
    yield Run(f"{module}:LUA_RELEASE_SCRIPT", ["lock"], (token,))


@scenario()
def python_redis_lock(random: Random) -> Steps:
    name, owner = random.choice(("mail", "report", "caf\u00e9")), random.choice("aab")
    keys = (f"lock:{name}", f"lock-signal:{name}")
    yield "SET", keys[0], "a", "NX", *random.choice(((), ("EX", 300)))
    yield Run("redis_lock:EXTEND_SCRIPT", keys, (owner, 600))
    match random.randrange(6):
        case 0 | 1:
            yield Run("redis_lock:UNLOCK_SCRIPT", keys, (owner, 200_000))
        case 2:
            yield Run("redis_lock:RESET_SCRIPT", keys, (owner, 200_000))
        case 3:
            yield Run("redis_lock:RESET_ALL_SCRIPT")
            yield "DEL", "lock-signal:mail", "lock-signal:report", "lock-signal:caf\u00e9"  # They expire after 1 s.


# ------------------------------------------------------------------ RQ


@scenario()
def rq_unique_jobs(random: Random) -> Steps:
    job, ttl, queue = f"job-{random.randrange(8)}", random.choice((-1, 500)), "rq:queue:default"
    fields = ("status", "queued", "data", _payload(random), "description", "greet('\u00c5sa')", "ended_at", "")
    match random.randrange(6):
        case 0:
            yield Run("rq.queue:script", [queue])
        case 1:
            keys = (f"rq:job:{job}", "rq:scheduled:default", "rq:queues")
            yield Run("rq.scripts:UNIQUE_SCHEDULE_SCRIPT", keys, (job, ttl, _timestamp(random), queue, *fields))
        case _:
            yield Run(
                "rq.scripts:UNIQUE_ENQUEUE_SCRIPT", (f"rq:job:{job}", queue), (job, random.choice("LRN"), ttl, *fields)
            )
            yield "SADD", f"rq:job:{job}:dependents", "other"
            yield "XADD", f"rq:results:{job}", "1-*", "type", 1


@scenario()
def rq_scheduler_lock(random: Random) -> Steps:
    keys = ["rq:scheduler-lock:default"]
    yield Run("rq.scripts:ACQUIRE_OR_REFRESH_LOCK_SCRIPT", keys, (random.choice("ab"), random.choice((100, 200))))
    yield Run("rq.scripts:RELEASE_LOCK_SCRIPT", keys, (random.choice("abc"),))


@scenario(repeats=60)
def rq_rate_limit(random: Random) -> Steps:
    allowed, waiting, config = "rq:rl:api:allowed", "rq:rl:api:rate_limited", "rq:rl:api"
    job, other, at_front = f"job-{random.randrange(4)}", f"job-{random.randrange(4)}", random.randrange(2)
    arguments = (2, _timestamp(random), "2027-01-15T08:00:00.000000Z", "rq:queue:", "rq:job:")
    yield "SADD", "rq:rl-keys", "api"
    yield "HSET", config, "concurrency", 2
    yield "HSET", f"rq:job:{job}", "origin", "default", "status", "rate_limited", "enqueue_at_front", at_front
    yield "ZADD", waiting, _timestamp(random), job
    match random.randrange(5):
        case 0:
            yield Run("rq.rate_limit:ACQUIRE_AND_ENQUEUE_SCRIPT", (allowed, waiting), arguments)
        case 1:
            yield Run("rq.rate_limit:RELEASE_AND_ENQUEUE_SCRIPT", (allowed, waiting), (*arguments, other))
        case 2 | 3:
            yield random.choice(
                (("DEL", f"rq:job:{other}"), ("HSET", f"rq:job:{other}", "status", "canceled"), ["PING"])
            )
            yield "ZADD", f"rq:executions:{other}", NOW + random.choice((-100, 50)), "execution"
            keys = (allowed, waiting, f"rq:job:{other}", f"rq:executions:{other}")
            yield Run("rq.rate_limit:RELEASE_STALE_AND_ENQUEUE_SCRIPT", keys, (*arguments, other))
        case _:
            yield "DEL", waiting, *random.choice(([], [allowed]))
            yield Run("rq.rate_limit:CLEANUP_REGISTRY_SCRIPT", (allowed, waiting, config, "rq:rl-keys"), ["api"])


@scenario(repeats=1)
def rq_backlog(_random: Random) -> Steps:
    yield "RPUSH", "rq:queue:default", *range(BACKLOG)
    yield "HSET", "rq:job:7", "status", "queued"
    yield Run("rq.queue:script", ["rq:queue:default"])


# ------------------------------------------------------------------ Dramatiq


def _dispatch(command: str, time_ms: int, queue: str, worker: str, *arguments: Word, maintain: bool = False) -> Run:
    settings = (60_000, 120_000, int(maintain), 7_992)
    return Run(
        "dramatiq:dispatch.lua", ["dramatiq"], (command, 1_000 * NOW + time_ms, queue, worker, *settings, *arguments)
    )


@scenario()
def dramatiq_broker(random: Random) -> Steps:
    # Redis keeps a small set of integers in ascending order, as huton does. Its order of other members is unspecified.
    ids = range(10, 14)
    time_ms, queue, worker = random.randrange(300_000), random.choice(("default", "default.DQ")), random.choice("abc")
    for id in random.sample(ids, 2):
        yield _dispatch("enqueue", time_ms, queue, "producer", id, _payload(random), maintain=not random.randrange(3))
    yield _dispatch("fetch", time_ms, queue, worker, random.choice((1, 2, 16)))
    for command in random.choices(("ack", "nack", "requeue", "qsize", "purge"), (5, 5, 3, 2, 1), k=2):
        yield _dispatch(command, time_ms, queue, worker, *random.sample(ids, 2 if command == "requeue" else 1))


@scenario(repeats=1)
def dramatiq_backlog(_random: Random) -> Steps:
    ids = range(1_000, 1_000 + BACKLOG)
    yield Run("dramatiq:maxstack.lua")
    yield "HSET", "dramatiq:default.msgs", *[word for id in ids for word in (id, "{}")]
    yield "RPUSH", "dramatiq:default", *ids
    yield _dispatch("fetch", 0, "default", "a", BACKLOG)
    yield _dispatch("requeue", 0, "default", "a", *ids)
    yield "ZADD", "dramatiq:default.XQ", *[word for id in ids for word in (id, id)]
    yield _dispatch("qsize", 0, "default", "a", maintain=True)


# ------------------------------------------------------------------ Huey


@scenario()
def huey_schedule(random: Random) -> Steps:
    for _ in range(random.randrange(4)):
        yield "ZADD", "huey.schedule.app", _timestamp(random), _payload(random)
    yield Run("huey.storage:SCHEDULE_POP_LUA", ["huey.schedule.app"], [_timestamp(random)])


@scenario(clock_tolerance=2_000_000)
def huey_leases(random: Random) -> Steps:
    yield from _huey_leases(random, "")


@scenario(clock_tolerance=2_000_000)
def huey_priority_leases(random: Random) -> Steps:
    yield from _huey_leases(random, ":priority")


def _huey_leases(random: Random, variant: str) -> Steps:
    keys = [f"huey.{name}.app" for name in ("redis", "wake", "lease_items", "leases", "dlq")]
    queue, _, items, leases, dead = keys
    for script, arguments in (
        (f"LEASE_RESERVE_LUA{variant}", (random.choice("abcd"), 300_000)),
        ("LEASE_TOUCH_LUA", (random.choice("abcd"), 600_000)),
        ("LEASE_SWEEP_LUA", ()),
        (f"DLQ_REQUEUE_LUA{variant}", random.choice(([0], [1], [0, random.choice("abcd")]))),
    ):
        yield "ZADD", leases, "XX", random.randrange(9), random.choice("abcd")
        yield Run(f"huey.storage:{script}", keys, arguments)
    if random.randrange(2):
        payload = _payload(random)
        yield ("ZADD", queue, random.choice(("-3", "0", "2.5")), payload) if variant else ("LPUSH", queue, payload)
    for receipt in random.sample("abcd", 2):
        yield from (("HDEL", items, receipt), ("ZREM", leases, receipt), ("ZREM", dead, receipt))


@scenario(clock_tolerance=2)
def huey_semaphore(random: Random) -> Steps:
    key = "app.lock.api"
    yield Run("huey.contrib.helpers:ACQUIRE_LUA", [key], (300, 2, random.choice("abcd")))
    yield Run("huey.contrib.helpers:RENEW_LUA", [key], [random.choice("abcd")])
    yield random.choice((("ZREM", key, random.choice("abcd")), ("ZADD", key, "XX", 1, random.choice("abcd"))))


# ------------------------------------------------------------------ channels_redis


@scenario()
def channel_layer(random: Random) -> Steps:
    channels = random.sample([f"asgispecific.{name}!" for name in "abcd"], random.randint(1, 4))
    messages, capacities = [_payload(random) for _ in channels], [random.choice((2, 100)) for _ in channels]
    yield Run("channels_redis.core:group_send_lua", channels, (*messages, *capacities, _timestamp(random), 600))
    for _ in range(random.randrange(3)):
        yield "ZADD", f"{channels[0]}$inflight", _timestamp(random), _payload(random)
    yield Run("channels_redis.core:cleanup_script", (), (channels[0], f"{channels[0]}$inflight"))
    if not random.randrange(8):
        yield "SET", "other", 1
        yield Run("channels_redis.core:delete_prefix", (), ["asgi*"])


@scenario(repeats=1)
def channel_layer_backlog(random: Random) -> Steps:
    channels = [f"asgichannel-{number}" for number in range(BACKLOG)]
    arguments = (*["message"] * BACKLOG, *[100] * BACKLOG, _timestamp(random), 600)
    yield Run("channels_redis.core:group_send_lua", channels, arguments)
    yield Run("channels_redis.core:delete_prefix", (), ["asgi*"])


# ------------------------------------------------------------------ limits


@scenario()
def fixed_window(random: Random) -> Steps:
    yield Run("limits:incr_expire.lua", [f"LIMITS:LIMITER/{random.choice('abc')}"], (3_600, random.choice((1, 1, 5))))
    if not random.randrange(6):
        yield Run("limits:clear_keys.lua", [random.choice(("LIMITS:*", "LIMITS:LIMITER/a*"))])


@scenario(repeats=1)
def moving_window(random: Random) -> Steps:
    now, limit = float(NOW), random.choice((1, 5, 100))
    for _ in range(25):
        now += random.expovariate(0.02)
        amount = random.choice((1, 1, 2, 70))
        yield Run("limits:acquire_moving_window.lua", ["LIMITS:LIMITER/a"], (now, limit, 100, amount))
        yield Run("limits:moving_window.lua", ["LIMITS:LIMITER/a"], (now - 100, limit))


@scenario(clock_tolerance=2_000)
def sliding_window(random: Random) -> Steps:
    keys = ("LIMITS:{LIMITER/a}/-1", "LIMITS:{LIMITER/a}")
    # No count of up to 10 times these shares of the hour is close to an integer, so the clock decides no comparison.
    yield random.choice((("PEXPIRE", keys[1], 1_332_000), ("PEXPIRE", keys[1], 2_988_000), ("DEL", *keys), ["PING"]))
    for _ in range(2):
        yield random.choice(
            (
                Run("limits:acquire_sliding_window.lua", keys, (10, 3_600, random.choice((1, 4, 11)))),
                Run("limits:sliding_window.lua", keys, [3_600]),
            )
        )
