"""The option ``fail_open``, on a simulated cluster."""

from __future__ import annotations

import asyncio
import sys
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest
from django.contrib.sessions.backends import cached_db, db
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

import huton
from huton.contrib.django import HutonCache, outages
from huton.contrib.django.cache import SESSION_PREFIX
from huton.contrib.django.locations import Location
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
        before = cache.skipped_writes()
        cache.set("key", "skipped")
        assert (cache.get("key", 0), cache.has_key("key"), cache.get_many(iter(["key"]))) == (0, False, {})
        assert (cache.get_or_set("key", lambda: 1), cache.set_many({"a": 1, "b": 2})) == (1, ["a", "b"])
        assert (asyncio.run(cache.aget("key", 2)), asyncio.run(cache.aget_or_set("key", 3))) == (2, 3)
        assert cache.skipped_writes() - before == 5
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
            lambda: cache.set("key", 1, 0),
            lambda: cache.add("lock", 1),
            lambda: new_cache(fail_open=False).get("key"),
        ):
            with pytest.raises(huton.NoLeader):
                call()

    run_with_outage(huton_cluster, program, 60)


def test_skipped_writes_are_counted_while_the_node_cannot_open(monkeypatch):
    def fail(_):
        raise huton.NoLeader("no member answers")

    monkeypatch.setattr(Location, "open", fail)
    monkeypatch.setattr(outages, "_probe", lambda _: None)
    cache = HutonCache("unreachable:7420", {"OPTIONS": {"fail_open": True}})

    cache.set_many({"a": 1, "b": 2})

    assert cache.skipped_writes() == 2


@pytest.fixture
def rows(monkeypatch):
    """Replaces the table of Django's database session engines."""
    table = {}

    def read(store):
        data = table.get(store.session_key)
        return data and SimpleNamespace(session_data=data, expire_date=None)

    def save(store, _must_create):
        table[store.session_key] = store.encode(store._session)

    monkeypatch.setattr(db.SessionStore, "_get_session_from_db", read)
    monkeypatch.setattr(db.SessionStore, "save", save)
    monkeypatch.setattr(db.SessionStore, "delete", lambda _, key: table.pop(key))
    return table


@pytest.mark.parametrize("fail_open", [False, True])
@pytest.mark.parametrize("prefix", [cached_db.KEY_PREFIX, "mine."])
def test_an_outage_undoes_no_update_or_logout_of_cached_db(huton_cluster, monkeypatch, rows, prefix, fail_open):
    store = type("SessionStore", (cached_db.SessionStore,), {"cache_key_prefix": prefix})
    monkeypatch.setitem(sys.modules, "my_engine", SimpleNamespace(SessionStore=store))

    def session(key):
        opened = store(key)
        opened._cache = new_cache(fail_open)
        return opened

    def save(key, **values):
        opened = session(key)
        opened.update(values)
        opened.save()

    def program(_node):
        save("shopping", cart=1)
        save("departing", user="ada")
        for key in rows:  # Version 0.8.0 has left these copies.
            assert new_cache().add(prefix + key, session(key).load())
        time.sleep(3)
        save("shopping", cart=2)
        with suppress(*() if fail_open else (huton.NoLeader,)):
            session("departing").flush()

        time.sleep(15)
        cache = new_cache(fail_open)
        assert cache.add("quorum", True)
        assert asyncio.run(cache.aget(f"{prefix}departing")) is None
        assert f"{prefix}departing" not in cache
        assert (session("shopping").load(), session("departing").load()) == ({"cart": 2}, {})
        assert cache.skipped_writes() == 0

    with override_settings(SESSION_ENGINE="my_engine"):
        run_with_outage(huton_cluster, program, 15)


def test_the_option_must_be_a_flag():
    with pytest.raises(ImproperlyConfigured, match="fail_open: expected True or False"):
        new_cache(fail_open="yes").get("key")
