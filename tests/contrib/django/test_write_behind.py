"""The option ``write_behind``: which calls wait for a pending ``set``, and what happens if it fails."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import request_finished
from django.test import override_settings

import huton
from huton._runtime.backend import write_behind
from huton._runtime.backend.write_behind import PENDING_MAX, WriteBehind
from huton.contrib.django import HutonCache, get_node
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.real_time

OPTIONS = {"shared": False, "write_behind": True, "size_limit": 100_000, "request_timeout": DEADLINE_S}


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("cache")


@pytest.fixture
def cache(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[HutonCache]:
    """A cache whose background writes start only while a caller waits for them."""
    is_awaited, put, wait = threading.Event(), write_behind.put, WriteBehind.wait_for_sets

    async def delayed_put(*args: Any) -> int:
        await until(is_awaited.is_set)
        return await put(*args)

    async def wait_for_sets(*args: Any) -> None:
        is_awaited.set()
        await wait(*args)
        is_awaited.clear()

    monkeypatch.setattr(write_behind, "put", delayed_put)
    monkeypatch.setattr(WriteBehind, "wait_for_sets", wait_for_sets)
    entry = {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": directory, "OPTIONS": OPTIONS}
    with override_settings(CACHES={"default": entry}):
        yield caches["default"]
        caches["default"].clear()


def stored(key: str) -> bytes | None:
    return get_node().bucket("django").get_local(f":1:{key}")


WAITING_CALLS = {
    "get": lambda cache: cache.get("k") == 2,
    "aget": lambda cache: asyncio.run(cache.aget("k")) == 2,
    "get_many": lambda cache: cache.get_many(["k"]) == {"k": 2},
    "has_key": lambda cache: cache.has_key("k"),
    "add": lambda cache: not cache.add("k", 3),
    "incr": lambda cache: cache.incr("k", 0) == 2,
    "delete": lambda cache: not cache.delete("other"),
    "session": lambda cache: not cache.set("django.contrib.sessions.cacheabc", {}),
    "queue": lambda _: get_node().queue("q").put(b""),
    "asyncio": lambda _: asyncio.run(huton.aio.Node.from_sync(get_node()).publish("c", b"")),
    "end of request": lambda _: request_finished.send(None),
}


@pytest.mark.parametrize("name", WAITING_CALLS)
def test_calls_that_wait(cache: HutonCache, name: str) -> None:
    cache.set("k", 1, 500)
    cache.set("k", 2, 6000)
    assert cache.get("other") is stored("k") is None
    assert WAITING_CALLS[name](cache)
    assert stored("k") == b"2"
    assert 500 < get_node().bucket("django").ttl(":1:k") <= 6000


def test_a_lock_is_released_after_the_writes_of_its_block(cache: HutonCache) -> None:
    with get_node().lock("l", ttl=600):
        cache.set("k", 1)
    assert stored("k") == b"1"


def test_the_pending_writes_are_bounded(cache: HutonCache) -> None:
    for number in range(PENDING_MAX):
        cache.set(str(number), number, 600 + number % 3)
    assert stored("0") is None
    cache.set("last", 0)
    assert stored("0") == b"0"


def test_a_value_that_does_not_fit_affects_no_other(cache: HutonCache, caplog: pytest.LogCaptureFixture) -> None:
    cache.set("large", 0)
    before = cache.skipped_writes()
    for key, value in (("a", 1), ("large", bytes(200_000)), ("b", 2)):
        cache.set(key, value)
    assert cache.get_many(["a", "large", "b"]) == {"a": 1, "b": 2}
    assert cache.skipped_writes() == before + 1
    assert "cannot store the value of 'large'" in caplog.text


def test_an_outage_is_counted(cache: HutonCache, monkeypatch: pytest.MonkeyPatch) -> None:
    before = cache.skipped_writes()
    cache.set("k", 1)
    with monkeypatch.context() as patch:
        patch.setattr(get_node()._inner._backend.core.driver, "refusal", "the node is being repaired")
        assert cache.skipped_writes() == before + 1


def test_the_option_is_a_flag(directory: Path) -> None:
    with pytest.raises(ImproperlyConfigured, match="write_behind: expected True or False"):
        HutonCache(directory, {"OPTIONS": {"write_behind": "no"}}).get("k")


EXITING = """
import multiprocessing, sys, trio
from django.conf import settings
from huton._runtime.backend import write_behind
from huton.contrib.django import HutonCache

async def slow_put(*args, put=write_behind.put):
    await trio.sleep(0.2)
    await put(*args)

write_behind.put, write_behind.CLOSE_TIMEOUT_S = slow_put, int(sys.argv[2])
settings.configure()
cache = HutonCache(sys.argv[1], {"OPTIONS": {"write_behind": True, "request_timeout": int(sys.argv[2])}})
cache.set("a", 1)
child = multiprocessing.get_context("fork").Process(target=lambda: [cache.set("b", n) for n in range(3)])
child.start()
child.join()
cache.set("c", 3)
"""


@pytest.mark.slow
def test_an_exiting_process_waits(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node:
        subprocess.run([sys.executable, "-c", EXITING, tmp_path, str(DEADLINE_S)], check=True, timeout=DEADLINE_S)
        assert list(node.bucket("django").values()) == [b"1", b"2", b"3"]
