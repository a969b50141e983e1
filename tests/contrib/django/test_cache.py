"""The cache backend's behavior beyond Django's own test suite, which ``nox -s django -- suite`` runs."""

from __future__ import annotations

import asyncio
import math
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar

import pytest
from asgiref.sync import async_to_sync
from django.contrib.sessions.backends import cache as cache_engine
from django.core.cache import CacheKeyWarning, caches
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

import huton
from huton.contrib.django import HutonCache, aget_node, encoding, get_node
from huton.core.kv import limits
from huton.core.kv.buckets import SetSizeLimit
from huton.core.kv.commands import COMMAND_SINCE
from huton.core.raft.types import DATA_VERSION
from tests.support.agents import free_addresses
from tests.support.full_store import SMALL_QUOTA, fill
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")]

BACKEND = "huton.contrib.django.HutonCache"
EMBEDDED = {"shared": False, "max_value_bytes": 1 << 20, "request_timeout": DEADLINE_S}
LARGE = bytes(range(251)) * 4200
SESSION_ENGINES = ("django.contrib.sessions.backends.cache", "huton.contrib.django.sessions")


class ThroughAsync:
    """Offers a cache's async methods under the names of its blocking ones."""

    def __init__(self, cache: HutonCache) -> None:
        self._cache = cache

    def __getattr__(self, name: str) -> Any:
        return lambda *args, **kwargs: asyncio.run(getattr(self._cache, f"a{name}")(*args, **kwargs))


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("cache")


@pytest.fixture
def site(directory: Path) -> Iterator[None]:
    """Configure the cache "default", and "small" with a low size limit, on one embedded node."""
    base = {"BACKEND": BACKEND, "LOCATION": directory}
    small = {**EMBEDDED, "bucket": "small", "size_limit": 20_000}
    with override_settings(CACHES={"default": {**base, "OPTIONS": EMBEDDED}, "small": {**base, "OPTIONS": small}}):
        yield
        for name in get_node().buckets():
            get_node().bucket(name).clear()


@pytest.fixture(params=["sync", "async"])
def api(request: pytest.FixtureRequest) -> Any:
    return (lambda cache: cache) if request.param == "sync" else ThroughAsync


@pytest.fixture
def cache(site: None, api: Any) -> Any:
    return api(caches["default"])


def ttl_of(key: str) -> float | None:
    return get_node().bucket("django").ttl(f":1:{key}")


def test_the_package_can_be_imported_without_django() -> None:
    program = "import sys, huton.contrib.django; assert not {'django', 'asgiref'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_backend_knows_the_real_limits() -> None:
    """It cannot import them, because they are not in the public API."""
    assert encoding.KEY_BYTES_MAX <= limits.KEY_BYTES_MAX
    assert encoding.BATCH_KEYS_MAX <= limits.KEYS_MAX
    assert 0.99 * limits.TTL_NS_MAX < encoding.TTL_S_MAX * 10**9 <= limits.TTL_NS_MAX


def test_any_key_is_stored_and_distinct(cache: Any) -> None:
    keys = ["k" * 397, "k" * 398, "k" * 5000 + "a", "k" * 5000 + "b", "清" * 200, "\ud800", "a b\0", "", 7, (1, 2)]
    for number, key in enumerate(keys):
        cache.set(key, number)

    assert [cache.get(key) for key in keys] == list(range(len(keys)))
    assert cache.get_many([*keys, "7"]) == {key: number for number, key in enumerate(keys)} | {"7": 8}


@pytest.mark.parametrize("key", ["a b", "a\n", "a\x7f", "k" * 248])
def test_keys_that_memcached_refuses_cause_a_warning(cache: Any, key: str) -> None:
    with pytest.warns(CacheKeyWarning):
        cache.get(key)


def test_values_keep_their_type(cache: Any) -> None:
    values = [0, -1, True, 2**63 - 1, 2**63, -(2**63) - 1, 10**5000, 1.0, "1", b"1", b"", None]
    cache.set_many(dict(enumerate(values)))

    found = [cache.get(number, "missing") for number in range(len(values))]

    assert [(type(value), value) for value in found] == [(type(value), value) for value in values]


@pytest.mark.parametrize(
    ("timeout", "expected"), [(None, math.inf), (math.inf, math.inf), (10**400, math.inf), (timedelta(hours=1), 3600)]
)
def test_timeouts_become_ttls(cache: Any, timeout: Any, expected: float) -> None:
    cache.set("set", 1, timeout)
    cache.add("add", 1, timeout)
    cache.set_many({"many": 1}, timeout)
    cache.set("touch", 1)

    assert (cache.touch("touch", timeout), cache.touch("touch", timeout)) == (True, True)
    assert not cache.touch("missing", timeout)
    assert [ttl_of(key) for key in ("set", "add", "many", "touch")] == [pytest.approx(expected, abs=DEADLINE_S)] * 4


@pytest.mark.parametrize("timeout", [0, -1])
def test_a_timeout_in_the_past_removes_the_old_value(cache: Any, timeout: int) -> None:
    cache.set_many(dict.fromkeys(("set", "many", "touch", "add"), "old"))

    cache.set("set", "new", timeout)
    cache.set_many({"many": "new"}, timeout)

    assert cache.touch("touch", timeout)
    assert (cache.add("add", "new", timeout), cache.add("absent", "new", timeout)) == (False, True)
    assert cache.get_many(["set", "many", "touch", "add", "absent"]) == {"add": "old"}


@pytest.mark.parametrize("timeout", ["soon", math.nan, []])
def test_an_invalid_timeout_is_named(cache: Any, timeout: Any) -> None:
    with pytest.raises(TypeError, match="timeout: expected seconds"):
        cache.set_many({"key": 1}, timeout)


@pytest.mark.parametrize(
    ("value", "delta"), [(1, 2), (2**63 - 1, 1), (2**63, -1), (1, 10**30), (0.5, 1), (1, 0.5), (Decimal("0.1"), 1)]
)
def test_incr_adds_any_numbers_and_keeps_the_timeout(cache: Any, value: Any, delta: Any) -> None:
    cache.set("n", value, 1000)

    assert (cache.incr("n", delta), cache.get("n")) == (value + delta, value + delta)
    assert ttl_of("n") == pytest.approx(1000, abs=DEADLINE_S)


@pytest.mark.parametrize("delta", [1, 0.5])
def test_incr_refuses_missing_keys_and_text(cache: Any, delta: float) -> None:
    cache.set("text", "1")

    with pytest.raises(ValueError, match="Key 'missing' not found"):
        cache.incr("missing", delta)
    with pytest.raises(TypeError):
        cache.incr("text", delta)

    assert cache.get_many(["missing", "text"]) == {"text": "1"}


def test_the_cache_works_inside_a_transaction(cache: Any) -> None:
    with get_node().transaction():
        cache.set("n", 1)

        assert (cache.incr("n"), cache.incr("n", 0.5), cache.get("n")) == (2, 2.5, 2.5)
        assert (cache.get_many(["n"]), cache.delete("n")) == ({"n": 2.5}, True)


def test_add_and_incr_are_atomic(site: None, api: Any) -> None:
    def work(_: int) -> tuple[bool, int, float]:
        cache = api(caches["default"])
        cache.add("float", 0.0)
        return cache.add("int", 0), cache.incr("int"), cache.incr("float")

    with ThreadPoolExecutor(4) as pool:
        added, integers, floats = zip(*pool.map(work, range(20)), strict=True)

    assert (sum(added), sorted(integers), sorted(floats)) == (1, list(range(1, 21)), list(range(1, 21)))


@pytest.mark.slow
def test_batches_may_exceed_the_limits_of_one_request(cache: Any) -> None:
    """More than 10,000 keys, more than 16 MiB in a write, and more than 64 MiB in a read."""
    for data in (dict.fromkeys(range(10_001), 1), dict.fromkeys(range(68), b"x" * 1_000_000)):
        assert cache.set_many(data) == []
        assert cache.get_many(iter(data)) == data
        cache.delete_many(iter(data))
        assert get_node().bucket("django").count() == 0


@pytest.mark.slow
def test_every_method_handles_a_value_in_parts(cache: Any) -> None:
    cache.set("set", LARGE, None)
    assert [cache.add("add", LARGE, 5000), cache.add("add", LARGE * 2), cache.add("add", 1)] == [True, False, False]
    assert not cache.add("add", 1, 0)
    assert cache.set_many({"many": LARGE, "small": 1}) == []
    assert cache.get_or_set("default", LARGE) == cache.get_or_set("default", 1) == cache.get("set") == LARGE
    assert cache.get_many(["add", "many", "small", "missing"]) == {"add": LARGE, "many": LARGE, "small": 1}
    assert (ttl_of("set"), ttl_of("add")) == (math.inf, pytest.approx(5000, abs=600))
    assert (cache.touch("set", 5000), cache.touch("add", None), cache.has_key("set")) == (True, True, True)
    assert (ttl_of("add"), ttl_of("set")) == (math.inf, pytest.approx(5000, abs=600))
    with pytest.raises(TypeError, match="expected a number"):
        cache.incr("set")
    assert cache.get("set", version=cache.incr_version("set")) == LARGE


@pytest.mark.slow
@pytest.mark.parametrize(
    "call", [("set", "k", 1), ("set", "k", 1, 0), ("touch", "k", 0), ("delete", "k"), ("delete_many", "k"), ("clear",)]
)
def test_no_part_outlives_its_value(cache: Any, call: tuple[Any, ...]) -> None:
    cache.set("k", [LARGE])
    cache.set("k", LARGE)
    getattr(cache, call[0])(*call[1:])
    assert get_node().bucket("django").usage().size < 200


@pytest.mark.parametrize("size", [1 << 20, 20_000])
def test_a_value_that_is_too_large_is_skipped(site: None, api: Any, size: int, caplog) -> None:
    cache, large, before = api(caches["small"]), b"x" * size, caches["small"].skipped_writes()
    cache.set_many({"b": "old", "d": "old"})

    cache.set("d", large)
    assert cache.set_many({"a": 1, "b": large, "c": 3}) == ["b"]
    assert cache.get_or_set("e", lambda: large) == large
    with pytest.raises((huton.InvalidRequest, huton.ValueTooLarge)):
        cache.add("f", large)

    assert cache.get_many("abcdef") == {"a": 1, "c": 3}
    assert caches["small"].skipped_writes() - before == caplog.text.count("cannot store the value of") == 3


def test_a_full_store_skips_only_cached_values(tmp_path: Path, api: Any) -> None:
    backend = HutonCache(tmp_path, {"OPTIONS": EMBEDDED | SMALL_QUOTA})
    cache = api(backend)
    cache.set_many(dict.fromkeys("abn", 1))
    fill(backend.options.nodes.get())

    cache.set("a", 2)
    assert cache.set_many({"b": 2, "c": 2}) == ["b", "c"]
    assert cache.get_or_set("d", 2) == 2
    for write, key in [(cache.add, "e"), (cache.incr, "n"), (cache.set, cache_engine.KEY_PREFIX + "123")]:
        with pytest.raises(huton.StorageFull):
            write(key, 2)

    assert (cache.get_many("abcden"), backend.skipped_writes()) == ({"n": 1}, 4)


class SessionStore(cache_engine.SessionStore):
    """Makes this module a session engine with a prefix of its own."""

    cache_key_prefix = "login"


@pytest.mark.parametrize("engine", [*SESSION_ENGINES, __name__])
def test_a_session_that_is_too_large_raises_and_keeps_its_data(site: None, api: Any, engine: str) -> None:
    with override_settings(SESSION_ENGINE=engine):
        session = import_module(engine).SessionStore()
        session["user"] = "ada"
        session.create()
        session["cart"] = bytes(1 << 20)
        with pytest.raises(huton.InvalidRequest):
            api(session).save()
        assert session.load() == {"user": "ada"}


@pytest.mark.parametrize("data", [b"", b"text", b"\x80\x05cremoved_module\nClass\n."])
def test_a_value_that_does_not_decode_is_a_miss(cache: Any, data: bytes) -> None:
    get_node().bucket("django").set(":1:key", data)

    assert (cache.get("key", "miss"), cache.get_many(["key"])) == ("miss", {})
    assert (cache.get_or_set("key", "new"), cache.get("key")) == ("new", "new")


@pytest.mark.parametrize("engine", SESSION_ENGINES)
def test_sessions_survive_eviction_and_clear(site: None, api: Any, engine: str) -> None:
    cache, store = api(caches["small"]), import_module(engine).SessionStore
    with override_settings(SESSION_CACHE_ALIAS="small"):
        session = store()
        session["user"] = "ada"
        api(session).create()

        for number in range(30):
            cache.set(number, b"x" * 1000)
        assert (cache.has_key(0), cache.has_key(29)) == (False, True)
        cache.clear()

        assert not cache.has_key(29)
        assert api(store(session.session_key)).load() == {"user": "ada"}
        assert api(store("unknown key")).load() == {}


def test_requests_share_one_node(site: None) -> None:
    """Django creates a backend for each thread, and closes it after each request."""
    caches["default"].set("key", 1)
    caches.close_all()

    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lambda: (get_node(), caches["default"].get("key"))).result() == (get_node("small"), 1)


class Spy:
    """A key or value that records the threads in which it is created, pickled, formatted or added to."""

    threads: ClassVar[set[threading.Thread]] = set()

    def __init__(self) -> None:
        self.threads.add(threading.current_thread())

    def __reduce__(self) -> tuple[object, ...]:
        return type(Spy()), ()

    def __str__(self) -> str:
        return type(Spy()).__name__

    def __add__(self, other: int) -> Spy:
        return Spy()


@pytest.mark.parametrize(
    ("key", "params"),
    [("k", {}), (Spy(), {}), ("k", {"KEY_PREFIX": Spy()}), ("k", {"KEY_FUNCTION": lambda *parts: f"{Spy()}{parts}"})],
)
def test_async_calls_run_the_sites_code_in_the_synchronous_thread(site: None, directory: Path, key, params) -> None:
    cache, value = HutonCache(directory, {"OPTIONS": EMBEDDED, **params}), Spy()

    async def work() -> None:
        for write in (cache.aget_or_set, cache.aset, cache.aadd):
            await write(key, value)
        await cache.aset_many(await cache.aget_many([key]))
        for call in (cache.aget, cache.ahas_key, cache.adecr, cache.atouch, cache.aincr_version, cache.adelete):
            await call(key)
        await cache.adelete_many([key])

    Spy.threads.clear()
    async_to_sync(work)()
    assert Spy.threads == {threading.current_thread()}


def test_aget_of_builtin_values_and_the_async_node_need_no_thread(site: None, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> list[object]:
        async with (await aget_node()).lock("job", ttl=DEADLINE_S):
            return [await caches["default"].aget(key) for key in "abc"]

    caches["default"].set_many({"a": 1, "b": {"rows": [1.5, b""]}})
    monkeypatch.delattr("asgiref.sync.SyncToAsync.__call__")
    assert asyncio.run(work()) == [1, {"rows": [1.5, b""]}, None]


def test_get_node_refuses_another_backend() -> None:
    with (
        override_settings(CACHES={"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}),
        pytest.raises(ImproperlyConfigured, match="got DummyCache"),
    ):
        get_node()


@pytest.mark.slow
def test_a_cluster_is_reached_by_its_addresses_and_an_outage_raises(tmp_path: Path, api: Any) -> None:
    """Only huton's session engine reports the outage. Django's treats it as a missing session."""
    [address] = free_addresses(1)
    options = {"token": "secret", "request_timeout": 0.2}
    with override_settings(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": str(address), "OPTIONS": options}}):
        cache = api(caches["default"])
        with pytest.raises(huton.NoLeader):
            cache.get("key")

        with huton.sync.open(
            tmp_path, shared=False, bind=address, client_token="secret", request_timeout=DEADLINE_S
        ) as node:

            def counts() -> bool:
                cache.set("key", 41)
                return (cache.incr("key"), node.bucket("django").get(":1:key")) == (42, b"42")

            wait_until(counts, ignoring=(huton.NoLeader, huton.OutcomeUnknown))

        djangos, ours = (api(import_module(engine).SessionStore("some session")) for engine in SESSION_ENGINES)
        assert djangos.load() == {}
        with pytest.raises(huton.NoLeader):
            ours.load()


@pytest.mark.slow
def test_a_member_keeps_running_without_a_quorum(tmp_path: Path) -> None:
    """Otherwise the members of a new cluster might never run at the same time."""
    ours, theirs = free_addresses(2)
    member = {"shared": False, "expect": 2, "peers": [str(ours), str(theirs)]}
    options = {**member, "name": "a", "bind": str(ours), "request_timeout": 0.3}
    cache = HutonCache(tmp_path / "a", {"OPTIONS": options})

    with pytest.raises(huton.NoLeader):
        cache.set("key", 1)

    with huton.sync.open(tmp_path / "b", name="b", bind=theirs, timeout=DEADLINE_S, **member):
        cache.options.nodes.get().wait_ready(timeout=DEADLINE_S)
        wait_until(lambda: cache.get("key") is None, ignoring=huton.NoLeader)


def test_the_cache_works_without_a_limit_until_all_members_are_upgraded(
    tmp_path: Path, api: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache = HutonCache(tmp_path, {"OPTIONS": EMBEDDED})
    bucket = cache.options.nodes.get().bucket("django")
    with monkeypatch.context() as patch:
        patch.setitem(COMMAND_SINCE, SetSizeLimit, DATA_VERSION + 1)
        api(cache).set("key", 1)
        api(cache).set("key", 2)
        assert (cache.get("key"), bucket.usage().size_limit) == (2, None)
    assert caplog.text.count("no size limit until all members are upgraded") == 1

    api(cache).set("key", 3)

    assert bucket.usage().size_limit == 256 << 20
