"""Unmodified Redis-backed libraries on a three-agent cluster whose leader is killed during each test.

Each test uses its own bucket and connects to a follower. Keys that should expire are written before the kill.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from datetime import timedelta

import flask
import pytest
import redis
import requests_cache
from cachelib import RedisCache
from django.core.cache import CacheHandler
from flask_caching import Cache
from flask_session import Session
from requests_cache.backends.redis import RedisDict

from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def children(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Agent]]:
    children = make_agents("abc", tmp_path_factory.mktemp("cluster"))
    with stop_on_exit(children):
        yield children


@pytest.fixture
def leader(children: list[Agent]) -> Agent:
    """Start all agents that are not running, and return the leader."""
    for child in children:
        if not child.running:
            child.start()
    for child in children:
        child.wait_ready()
    return wait_until(lambda: [child for child in children if child.client.status()["role"] == "leader"])[0]


@pytest.fixture
def follower(children: list[Agent], leader: Agent) -> Agent:
    return next(child for child in children if child is not leader)


def url(child: Agent, bucket: int) -> str:
    return f"redis://{child.resp}/{bucket}?socket_timeout={DEADLINE_S}"


@pytest.mark.slow
def test_cachelib(leader: Agent, follower: Agent) -> None:
    """Every method of cachelib's RedisCache works."""
    cache = RedisCache(follower.resp.host, follower.resp.port, db=1, key_prefix="shop/", socket_timeout=DEADLINE_S)
    assert cache.set("pear", {"price": 3})
    assert cache.set("plum", "ripe")
    assert cache.get("plum") == "ripe"
    assert cache.set("plum", "ripe", timeout=1)
    leader.kill()

    assert cache.set_many({"fig": 1, "date": None}) == ["fig", "date"]
    assert cache.get_many("pear", "fig", "date", "nut") == [{"price": 3}, 1, None, None]
    assert cache.get_dict("pear", "nut") == {"pear": {"price": 3}, "nut": None}
    assert (cache.add("nut", 5), cache.add("nut", 6), cache.get("nut")) == (True, False, 5)
    assert (cache.inc("sold", 3), cache.dec("sold")) == (3, 2)
    assert (cache.has("fig"), cache.delete("fig"), cache.delete("fig"), cache.has("fig")) == (True, True, False, False)
    assert (cache.delete_many("date", "fig"), cache.unlink("nut")) == (["date", "fig"], ["nut"])
    wait_until(lambda: not cache.has("plum"))
    assert (cache.clear(), cache.has("pear")) == (True, False)


@pytest.mark.slow
def test_flask_caching(leader: Agent, follower: Agent) -> None:
    """Views and functions stay cached across the failover, until they expire or are deleted."""
    app = flask.Flask(__name__)
    cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url(follower, 2)})
    counter = itertools.count(1)

    @app.get("/page")
    @cache.cached(timeout=3600)
    def page() -> str:
        return f"page {next(counter)}"

    @app.get("/news")
    @cache.cached(timeout=1)
    def news() -> str:
        return f"news {next(counter)}"

    @cache.memoize()
    def square(number: int) -> tuple[int, int]:
        return number**2, next(counter)

    browser = app.test_client()
    assert [browser.get(path).text for path in ("/page", "/news")] == ["page 1", "news 2"]
    assert square(7) == (49, 3)
    leader.kill()

    assert (browser.get("/page").text, square(7), square(8)) == ("page 1", (49, 3), (64, 4))
    cache.delete_memoized(square, 7)
    assert (square(7), square(8)) == ((49, 5), (64, 4))
    wait_until(lambda: browser.get("/news").text != "news 2")
    assert cache.clear()
    assert browser.get("/page").text != "page 1"


@pytest.mark.slow
def test_flask_session(leader: Agent, follower: Agent) -> None:
    """A user stays logged in across the failover, until the session expires."""
    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(url(follower, 3)))
    # Otherwise every request would extend the session.
    app.config.update(SESSION_REFRESH_EACH_REQUEST=False)
    Session(app)

    @app.post("/<name>")
    def log_in(name: str) -> str:
        flask.session["name"] = name
        return name

    @app.get("/")
    def who() -> str:
        return str(flask.session.get("name"))

    @app.delete("/")
    def log_out() -> str:
        flask.session.clear()
        return ""

    ada, alan = app.test_client(), app.test_client()
    ada.post("/ada")
    alan.post("/alan")
    assert (ada.get("/").text, alan.get("/").text) == ("ada", "alan")
    app.permanent_session_lifetime = timedelta(seconds=1)
    alan.post("/alan")
    leader.kill()

    assert ada.get("/").text == "ada"
    wait_until(lambda: alan.get("/").text == "None")
    ada.delete("/")
    assert ada.get("/").text == "None"


@pytest.mark.slow
def test_requests_cache(leader: Agent, follower: Agent) -> None:
    """Responses are stored in huton. Redirects stay in memory, because the library uses a Redis hash for them."""
    backend = requests_cache.BaseCache()
    backend.responses = RedisDict(
        "http", host=follower.resp.host, port=follower.resp.port, db=4, ttl_offset=0, socket_timeout=DEADLINE_S
    )
    page, news = (f"http://{follower.http}/v1/buckets/pages/keys/{name}" for name in ("page", "news"))
    for name in (b"page", b"news"):
        follower.client.set("pages", name, b"text")
    with requests_cache.CachedSession(backend=backend, expire_after=3600) as session:
        assert [session.get(page).from_cache for _ in range(2)] == [False, True]
        session.get(news, expire_after=1)
        leader.kill()

        assert (session.get(page).from_cache, session.get(page).content) == (True, b"text")
        wait_until(lambda: len(backend.responses) == 1)
        assert not session.get(news).from_cache
        assert {response.url for response in backend.filter()} == {page, news}
        backend.delete(urls=[page])
        assert (backend.contains(url=page), backend.contains(url=news)) == (False, True)
        backend.clear()
        assert len(backend.responses) == 0


@pytest.mark.slow
def test_django(leader: Agent, follower: Agent) -> None:
    """All methods of Django's RedisCache work."""
    settings = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url(follower, 5)}
    cache = CacheHandler({"default": settings})["default"]
    cache.set("pear", {"price": 3})
    cache.set("plum", "ripe", timeout=None)
    assert cache.get("plum") == "ripe"
    assert cache.touch("plum", timeout=1)
    leader.kill()

    for timeout in (3600, None):
        assert cache.set_many({"kiwi": 1, "lime": 2}, timeout=timeout) == []
    assert cache.get_many(["pear", "kiwi", "lime", "date"]) == {"pear": {"price": 3}, "kiwi": 1, "lime": 2}

    assert (cache.add("fig", 1), cache.add("fig", 2), cache.get("fig")) == (True, False, 1)
    assert (cache.get_or_set("nut", lambda: 5), cache.get_or_set("nut", 6)) == (5, 5)
    assert (cache.incr("fig", 4), cache.decr("fig")) == (5, 4)
    with pytest.raises(ValueError, match="not found"):
        cache.incr("date")
    assert (cache.touch("fig", timeout=None), cache.touch("date")) == (True, False)
    assert (cache.incr_version("fig"), cache.get("fig"), cache.get("fig", version=2)) == (2, None, 4)
    assert (cache.decr_version("fig", version=2), cache.has_key("fig"), "date" in cache) == (1, True, False)
    assert (cache.delete("fig"), cache.delete("fig")) == (True, False)
    cache.delete_many(["nut", "fig"])
    assert cache.get("nut", "none") == "none"
    wait_until(lambda: "plum" not in cache)
    assert (cache.clear(), cache.get("pear")) == (True, None)
