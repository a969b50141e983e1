"""Compare everyday reads on a shared directory with diskcache and Redis, and cache hits on a cluster member."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from itertools import count, cycle
from pathlib import Path
from random import Random
from statistics import median
from time import perf_counter
from typing import Any, Final, NamedTuple

import attrs

import huton.sync
from benchmarks.clusters import BenchError, embedded_member_cluster, redis_server, stop_shared_node

KEYS: Final = tuple(b"k%05d" % number for number in range(10_000))
VALUE: Final = bytes(100)
TTL_S: Final = 3600
STALENESS_S: Final = 1

# Any, throughout this module: the peers' objects, and JSON.

Call = Callable[[], object]


class Case(NamedTuple):
    """Two calls to compare. *preparations* run before each of those calls, and are not timed.

    Each call makes *repeats* operations, and the result is the time of one.
    """

    name: str
    ours: Call
    peer: Call
    preparations: tuple[Call, Call] = (lambda: None, lambda: None)
    repeats: int = 1


def measure_reads(directory: Path, rounds: int, seconds: float) -> dict[str, Any]:
    """Measure each case in *rounds* alternating rounds of *seconds* each. This configures Django for the process.

    Raises:
        BenchError: a package or Redis is not installed.
    """
    for module in ("diskcache", "django", "redis"):
        if find_spec(module) is None:
            raise BenchError(f"{module} is not installed: pip install --group bench")
    with ExitStack() as stack:
        stack.callback(stop_shared_node, directory / "huton")
        node = stack.enter_context(huton.sync.open(directory / "huton"))
        return {
            case.name: measure_case(case, rounds, seconds)
            for group in (_key_cases, _collection_cases, _cache_cases)
            for case in group(stack, node, directory)
        }


def _key_cases(stack: ExitStack, node: huton.sync.Node, directory: Path) -> Iterator[Case]:
    import diskcache

    bucket, key = node.bucket("keys"), cycle(Random(1).sample(KEYS, len(KEYS))).__next__
    bucket.set_many(dict.fromkeys(KEYS, VALUE), ttl=TTL_S)
    node.bucket("lasting").set_many(dict.fromkeys(KEYS, VALUE))
    cache = stack.enter_context(diskcache.Cache(directory / "diskcache"))
    with cache.transact():
        for each in KEYS:
            cache.set(each, VALUE, TTL_S)
    for each in KEYS:  # The reader catches up with the node.
        bucket.get(each)

    def transact(name: str) -> object:
        return node.transact(lambda transaction: list(map(transaction.bucket(name).get, KEYS[:100])))

    def write_five(size: int) -> None:
        node.bucket("pages").set_many({key(): bytes(size) for _ in range(5)})

    yield Case("`len` / diskcache", partial(len, bucket), partial(len, cache))
    yield Case("`ttl` / diskcache's `get`", lambda: bucket.ttl(key()), lambda: cache.get(key()))
    yield Case("`get_entry` / diskcache's `get`", lambda: bucket.get_entry(key()), lambda: cache.get(key()))
    yield Case(
        "`get_many` of 10 / diskcache",
        lambda: bucket.get_many([key() for _ in range(10)]),
        lambda: [cache.get(key()) for _ in range(10)],
    )
    yield Case("a transaction's 100 reads with a TTL / without", lambda: transact("keys"), lambda: transact("lasting"))
    get, writes = partial(bucket.get, KEYS[0]), (partial(write_five, 10_000), partial(write_five, 100))
    yield Case("`get` after 50 KB of writes / after 500 bytes", get, get, writes)


def _collection_cases(stack: ExitStack, node: huton.sync.Node, directory: Path) -> Iterator[Case]:
    import redis

    (directory / "redis").mkdir()
    server = stack.enter_context(redis_server(directory / "redis", "--appendonly", "no"))
    client: Any = stack.enter_context(redis.Redis.from_url(f"redis://{server.endpoints[0]}"))
    fields, scores = dict.fromkeys(KEYS[:1000], VALUE), dict(zip(KEYS[:1000], count()))
    bucket, field = node.bucket("collections"), cycle(fields).__next__
    mapping, members, ranking = bucket.as_dict("dict"), bucket.as_set("set"), bucket.as_ranking("ranking")
    mapping.update(fields)
    members.update(fields)
    ranking.update(scores)
    client.pipeline().hset("dict", mapping=fields).sadd("set", *fields).zadd("ranking", scores).execute()
    yield Case("a field of a dict / Redis", lambda: mapping[field()], lambda: client.hget("dict", field()))
    yield Case("a member of a set / Redis", lambda: field() in members, lambda: client.sismember("set", field()))
    top_ten = partial(client.zrevrange, "ranking", 0, 9, withscores=True)
    yield Case("the top 10 of a ranking / Redis", partial(ranking.top, 10), top_ten)


def _cache_cases(stack: ExitStack, node: huton.sync.Node, directory: Path) -> Iterator[Case]:
    from django.conf import settings

    settings.configure()
    from diskcache import Cache
    from diskcache.djangocache import DjangoCache

    from huton.contrib.django import HutonCache

    items = {str(number): VALUE for number in range(10)}

    def django_cache(path: Path, **options: object) -> HutonCache:
        cache = HutonCache(str(path), {"OPTIONS": options})
        stack.enter_context(cache.options.nodes.get())
        cache.set_many(items, TTL_S)
        return cache

    def memoized(owner: huton.sync.Node, staleness_s: float = 0) -> Callable[[int], int]:
        return owner.bucket("results", codec="json").memoize(ttl=TTL_S, max_staleness=staleness_s)(_square)

    single, peer = django_cache(directory / "huton"), DjangoCache(str(directory / "django"), {})
    peer.set_many(items, TTL_S)
    yield Case("Django's `get_many` / diskcache", partial(single.get_many, items), partial(peer.get_many, items))
    square, number = memoized(node), count().__next__
    peer_square = stack.enter_context(Cache(directory / "results")).memoize(expire=TTL_S)(_square)
    hit = partial(square, 1)
    yield Case("a `memoize` hit / diskcache", hit, partial(peer_square, 1))
    yield Case("a `memoize` miss / diskcache", lambda: square(number()), lambda: peer_square(number()))

    (directory / "cluster").mkdir()
    config = attrs.evolve(stack.enter_context(embedded_member_cluster(directory / "cluster"))[0], shared=True)
    stack.callback(stop_shared_node, config.data_dir)
    member = stack.enter_context(huton.sync.open_node(config))
    member.wait_ready()
    yield Case("a `memoize` hit on a member / on a single node", partial(memoized(member), 1), hit)
    yield Case("the same with `max_staleness`", partial(memoized(member, STALENESS_S), 1), hit)
    local = django_cache(config.data_dir, max_staleness=STALENESS_S)
    yield Case("the same for Django's `get`", partial(local.get, "1"), partial(single.get, "1"))


def _square(number: int) -> int:
    return number * number


def measure_case(case: Case, rounds: int, seconds: float) -> dict[str, float]:
    """Return the median times of *case* in µs, and the median of their ratios."""
    times = [
        (_time_us(case.ours, case.preparations[0], seconds), _time_us(case.peer, case.preparations[1], seconds))
        for _ in range(rounds + 1)
    ][1:]  # The first round only warms the caches.
    return {
        "us": round(median(ours for ours, _ in times) / case.repeats, 1),
        "peer_us": round(median(peer for _, peer in times) / case.repeats, 1),
        "ratio": round(median(ours / peer for ours, peer in times), 2),
    }


def _time_us(call: Call, prepare: Call, seconds: float) -> float:
    calls, elapsed, end = 0, 0.0, perf_counter() + seconds
    while not calls or perf_counter() < end:
        prepare()
        started_at = perf_counter()
        call()
        elapsed += perf_counter() - started_at
        calls += 1
    return 1e6 * elapsed / calls


def format_reads(cases: Mapping[str, Any]) -> list[str]:
    """Return the results of ``measure_case``, by name, as the lines of a Markdown table."""
    rows = [
        f"| {name} | {row['us']:,.1f} | {row['peer_us']:,.1f} | {row['ratio']:.2f} |" for name, row in cases.items()
    ]
    return ["| call / peer | µs | peer, µs | ratio |", "|---|---|---|---|", *rows]
