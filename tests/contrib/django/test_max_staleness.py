"""The option ``max_staleness``, on a simulated cluster."""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured

import huton
from huton.contrib.django import HutonCache
from huton.contrib.django.cache import SESSION_PREFIX
from huton.testing import SyncCluster


def new_cache(**options):
    return HutonCache("/srv/site/huton", {"OPTIONS": options})


LINEARIZABLE = {
    "default": lambda _: new_cache().get("key"),
    "miss": lambda cache: cache.get_many(["key", "missing"]),
    "session": lambda cache: cache.get(SESSION_PREFIX),
    "add": lambda cache: cache.add("key", 1, timeout=0),
    "incr": lambda cache: cache.incr("key"),
    "too stale": lambda cache: time.sleep(2) or cache.get("key"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LINEARIZABLE)
def test_only_recent_hits_need_no_leader(huton_cluster: SyncCluster, name):
    def program(_node):
        cache = new_cache(max_staleness=timedelta(seconds=5))
        cache.set_many(dict.fromkeys(["key", SESSION_PREFIX], 1))
        time.sleep(3)
        assert (cache.get("key"), asyncio.run(cache.aget("key")), cache.get_or_set("key", 2)) == (1, 1, 1)
        assert (cache.has_key("key"), cache.get_many(["key"])) == (True, {"key": 1})
        with pytest.raises((huton.NoLeader, huton.OutcomeUnknown)):
            LINEARIZABLE[name](cache)

    huton_cluster.start(program, on="n1")
    huton_cluster.sleep(2)
    huton_cluster.partition("n1", seconds=15)
    huton_cluster.finished()


@pytest.mark.parametrize("is_async", [False, True])
def test_a_new_version_gets_the_current_value(huton_cluster: SyncCluster, is_async):
    def program(_node):
        cache = new_cache(max_staleness=60)
        cache.set("key", "old")
        time.sleep(6)
        assert cache.get("key") == "old"
        assert (asyncio.run(cache.aincr_version("key")) if is_async else cache.incr_version("key")) == 2
        assert cache.get("key", version=2) == "new"

    huton_cluster.start(program, on="n1")
    huton_cluster.sleep(2)
    huton_cluster.partition("n1", seconds=5)
    huton_cluster.start(lambda _node: new_cache().set("key", "new"), on="n2")
    huton_cluster.finished()


@pytest.mark.parametrize("write_behind", [False, True])
def test_a_process_sees_its_own_writes(huton_cluster: SyncCluster, write_behind):
    def program(_node):
        cache = new_cache(max_staleness=60, write_behind=write_behind)
        reads = cache.get, lambda key: cache.get_many([key]).get(key), lambda key: asyncio.run(cache.aget(key))
        for number, read in enumerate(reads * 2):
            cache.set("key", number)
            assert read("key") == number
        cache.delete("key")
        assert [read("key") for read in reads] == [None] * 3

    huton_cluster.start(program, on="n1")
    huton_cluster.finished()


@pytest.mark.parametrize("value", [-1, True, "1", None, float("nan"), float("inf")])
def test_an_invalid_time_is_refused(value):
    with pytest.raises(ImproperlyConfigured, match="max_staleness: expected seconds"):
        _ = new_cache(max_staleness=value).options
