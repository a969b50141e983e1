"""Django's built-in Redis cache, and sessions stored in it."""

import django
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from steps import URL, begin, step, stored, together

begin("django")
settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}})
django.setup()

with step("cache"):
    cache.set("pear", {"price": 3})
    assert (cache.get("pear"), cache.get("plum", "none")) == ({"price": 3}, "none")
    assert (cache.add("fig", 1), cache.add("fig", 2), cache.get("fig")) == (True, False, 1)
    assert cache.get_many(["pear", "plum", "fig"]) == {"pear": {"price": 3}, "fig": 1}
    assert (cache.touch("fig", 60), cache.delete("pear"), "pear" in cache) == (True, True, False)
    assert set(stored()) == {":1:fig"}

with step("incr"):
    cache.set("hits", 0)
    together(lambda: cache.incr("hits"))
    assert cache.get("hits") == 40

with step("sessions"):
    session = SessionStore()
    session["name"] = "ada"
    session.save()
    assert SessionStore(session.session_key)["name"] == "ada"
    session.flush()
    assert "name" not in SessionStore(session.session_key)

with step("set_many"):
    cache.set_many({"nut": 1, "date": 2}, timeout=60)
    assert cache.get_many(["nut", "date"]) == {"nut": 1, "date": 2}
with step("clear"):
    cache.clear()
    assert stored() == {}
