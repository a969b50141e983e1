"""The option ``fail_open``, on a simulated cluster."""

from __future__ import annotations

import asyncio
import time

import pytest
from django.core.exceptions import ImproperlyConfigured

import huton
from huton.contrib.django import HutonCache
from huton.contrib.django.cache import SESSION_PREFIX
from huton.testing import SyncCluster

SESSION = f"{SESSION_PREFIX}secret"


def new_cache(fail_open=True):
    return HutonCache("/srv/site/huton", {"OPTIONS": {"fail_open": fail_open}})


def run_with_outage(cluster, program, seconds):
    cluster.start(program, on="n1")
    cluster.sleep(2)
    cluster.partition("n1", seconds=seconds)
    cluster.finished()


@pytest.mark.parametrize(
    "first_call",
    [lambda cache: cache.get("key"), lambda cache: asyncio.run(cache.aget("key")), lambda cache: cache.set("other", 1)],
    ids=["get", "aget", "set"],
)
def test_only_the_first_call_of_an_outage_waits_and_the_cache_returns(huton_cluster: SyncCluster, caplog, first_call):
    def program(_node):
        cache = new_cache()
        cache.set("key", "cached")
        time.sleep(3)
        assert first_call(cache) is None

        began, cache = time.monotonic(), new_cache()
        cache.set("key", "skipped")
        assert (cache.get("key", 0), cache.has_key("key"), cache.get_many(iter(["key"]))) == (0, False, {})
        assert (cache.get_or_set("key", lambda: 1), cache.set_many({"a": 1, "b": 2})) == (1, ["a", "b"])
        assert (asyncio.run(cache.aget("key", 2)), asyncio.run(cache.aget_or_set("key", 3))) == (2, 3)
        assert time.monotonic() - began < 0.1

        time.sleep(6)
        assert cache.get("key") == "cached"

    run_with_outage(huton_cluster, program, 8)
    assert caplog.text.count("the cache is bypassed") == caplog.text.count("in use again") == 1


def test_sessions_deletions_and_atomic_writes_never_fail_open(huton_cluster: SyncCluster):
    def program(_node):
        cache = new_cache()
        cache.set("key", 1)
        time.sleep(3)
        assert cache.get("key") is None
        for call in (
            lambda: cache.get(SESSION),
            lambda: asyncio.run(cache.aget(SESSION)),
            lambda: cache.set(SESSION, {}),
            lambda: cache.delete("key"),
            lambda: cache.add("lock", 1),
            lambda: new_cache(fail_open=False).get("key"),
        ):
            with pytest.raises(huton.NoLeader):
                call()

    run_with_outage(huton_cluster, program, 60)


def test_the_option_must_be_a_flag():
    with pytest.raises(ImproperlyConfigured, match="fail_open: expected True or False"):
        new_cache(fail_open="yes").get("key")
