"""django-redis: a cache with counters, patterns and locks."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

import django
import redis
from django.conf import settings
from django.core.cache import cache
from steps import URL, begin, step, stored, together

begin("django-redis")
settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}})
django.setup()


@contextmanager
def evaluated() -> Iterator[None]:
    """Raise the first error of a Lua script. The library would fall back to GET and SET, which loses increments."""
    errors: list[Exception] = []
    act = redis.Redis.eval

    def watched(self: redis.Redis, *arguments: object) -> object:
        try:
            return act(self, *arguments)
        except redis.ResponseError as error:
            errors.append(error)
            raise

    with mock.patch.object(redis.Redis, "eval", watched):
        yield
    if errors:
        raise errors[0]


with step("cache"):
    cache.set("pear", {"price": 3}, timeout=60)
    assert (cache.get("pear"), cache.get("plum", "none")) == ({"price": 3}, "none")
    assert 0 < cache.ttl("pear") <= 60
    assert (cache.set("fig", 1, nx=True), cache.set("fig", 2, nx=True), cache.get("fig")) == (True, False, 1)
    assert cache.get_many(["pear", "fig"]) == {"pear": {"price": 3}, "fig": 1}
    assert (sorted(cache.iter_keys("*")), cache.delete("pear")) == (["fig", "pear"], 1)
    assert set(stored()) == {":1:fig"}
    assert cache.delete_many(cache.iter_keys("f*")) == 1

with step("incr"), evaluated():
    cache.set("hits", 0, timeout=None)
    together(lambda: cache.incr("hits"))
    together(lambda: cache.incr("new", ignore_key_check=True))
    assert cache.get_many(["hits", "new"]) == {"hits": 40, "new": 40}

with step("lock"):
    cache.set("count", 0)

    def count() -> None:
        """Increment with a read and a write, which loses updates unless the lock is exclusive."""
        with cache.lock("turn", timeout=60, sleep=0.001):
            cache.set("count", cache.get("count") + 1)

    together(count)
    assert cache.get("count") == 40
    assert not any("turn" in key for key in stored()), "the lock was not released"

with step("set_many"):
    cache.set_many({"nut": 1, "date": 2})
    assert cache.get_many(["nut", "date"]) == {"nut": 1, "date": 2}
with step("delete_pattern"):
    cache.set("fig", 1)
    assert cache.delete_pattern("f*") == 1
    assert "fig" not in cache
with step("clear"):
    cache.clear()
    assert stored() == {}
