"""Benchmark of a Django cache hit with huton's backend, diskcache's and Django's own Redis backend."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from time import perf_counter
from typing import Any, Final

from benchmarks.clusters import BenchError, redis_server

PEERS: Final = ("diskcache", "Redis")

WRITE_BEHIND: Final = "set with write_behind"

CASES: Final = (
    ("get", 100, 10_000),
    ("get", 10_000, 1_000),
    ("get", 100_000, 100),
    ("aget", 100, 10_000),
    ("set", 100, 10_000),
    (WRITE_BEHIND, 100, 10_000),
)
"""The method, the length of the values, and the number of keys."""

CHUNK_CALLS: Final = 20
"""The number of calls between two readings of the clock."""

TIMEOUT_S: Final = 3600


def measure_django_cache(directory: Path, rounds: int, seconds: float) -> dict[str, Any]:  # Any: JSON
    """Measure all ``CASES`` in *rounds* alternating rounds of *seconds* each. This configures Django for the process.

    Return, for each case, the median microseconds per call, and the median ratio of huton's time to each peer's.

    Raises:
        BenchError: a package or Redis is not installed, or a read returned a wrong value.
    """
    try:
        import diskcache  # noqa: F401  # imported by name below
        import redis  # noqa: F401
        from django.conf import settings
        from django.core.cache import caches
    except ImportError as error:
        raise BenchError(f"{error.name} is not installed: pip install --group bench") from None
    from huton.contrib.django import HutonCache, get_node

    (directory / "redis").mkdir()
    # Redis runs without persistence, as is usual for a cache.
    with redis_server(directory / "redis", "--appendonly", "no") as server:
        backends = {
            "huton": ("huton.contrib.django.HutonCache", str(directory / "huton")),
            "diskcache": ("diskcache.DjangoCache", str(directory / "diskcache")),
            "Redis": ("django.core.cache.backends.redis.RedisCache", f"redis://{server.endpoints[0]}"),
        }
        settings.configure(
            CACHES={
                name: {"BACKEND": backend, "LOCATION": location, "TIMEOUT": TIMEOUT_S}
                for name, (backend, location) in backends.items()
            }
        )
        with get_node("huton"):
            stores = {name: caches[name] for name in backends}
            params = {"TIMEOUT": TIMEOUT_S, "OPTIONS": {"write_behind": True}}
            behind = {**stores, "huton": HutonCache(str(directory / "huton"), params)}
            return {
                f"{method}, {size:,} bytes": _measure_case(
                    behind if method == WRITE_BEHIND else stores, method, size, keys, rounds=rounds, seconds=seconds
                )
                for method, size, keys in CASES
            }


def _measure_case(
    stores: Mapping[str, Any], method: str, size: int, key_count: int, *, rounds: int, seconds: float
) -> dict[str, Any]:
    # A dict, because diskcache does not pickle strings, whereas most cached objects need pickling.
    value, keys = {"text": "v" * size}, [f"{size}:{number}" for number in range(key_count)]
    for store in stores.values():
        if not store.has_key(keys[-1]):
            store.set_many(dict.fromkeys(keys, value))
        for key in keys:
            store.get(key)
    times: dict[str, list[float]] = {name: [] for name in stores}
    for number in range(rounds):
        for name in list(stores)[:: -1 if number % 2 else 1]:
            times[name].append(asyncio.run(_time_calls(stores[name], method, keys, value, seconds)))
    return {
        "us": {name: round(median(each), 1) for name, each in times.items()},
        "ratio": {
            peer: round(median(ours / theirs for ours, theirs in zip(times["huton"], times[peer], strict=True)), 2)
            for peer in PEERS
        },
    }


async def _time_calls(store: Any, method: str, keys: list[str], value: object, seconds: float) -> float:
    """Call *method* with random *keys* for *seconds*, and return the microseconds per call."""
    is_write = method in ("set", WRITE_BEHIND)
    call = store.set if is_write else getattr(store, method)
    choose, calls, elapsed = partial(Random().choices, keys, k=CHUNK_CALLS), 0, 0.0
    while elapsed < seconds:
        chunk, started_at = choose(), perf_counter()
        if is_write:
            for key in chunk:
                call(key, value)
        else:
            found = [await call(key) for key in chunk] if method == "aget" else [call(key) for key in chunk]
            if found[-1] != value:
                raise BenchError(f"reading {chunk[-1]!r} returned a wrong value")
        elapsed += perf_counter() - started_at
        calls += CHUNK_CALLS
    if method == WRITE_BEHIND:  # The round pays for its pending writes, which ``touch`` waits for.
        started_at = perf_counter()
        store.touch(keys[0])
        elapsed += perf_counter() - started_at
    return 1e6 * elapsed / calls


def format_django_cache(cases: Mapping[str, Any]) -> list[str]:
    """Return the result of ``measure_django_cache`` as the lines of a Markdown table."""
    headings = ["call", *(f"{name}, µs" for name in ("huton", *PEERS)), *(f"huton / {peer}" for peer in PEERS)]
    rows = [
        [name, *(f"{time:,.1f}" for time in case["us"].values()), *(f"{ratio:.2f}" for ratio in case["ratio"].values())]
        for name, case in cases.items()
    ]
    return [f"| {' | '.join(headings)} |", "|---" * len(headings) + "|", *(f"| {' | '.join(row)} |" for row in rows)]
