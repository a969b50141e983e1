"""cachelib: the caches that were once part of werkzeug."""

from cachelib import RedisCache
from steps import DATABASE, PORT, begin, step, stored, together

begin("cachelib")
cache = RedisCache("127.0.0.1", PORT, db=DATABASE, key_prefix="shop/")

with step("cache"):
    assert cache.set("pear", {"price": 3}, timeout=60)
    assert cache.set_many({"fig": 1, "date": None}) == ["fig", "date"]
    assert cache.get_many("pear", "fig", "date", "nut") == [{"price": 3}, 1, None, None]
    assert (cache.add("nut", 5), cache.add("nut", 6), cache.get("nut")) == (True, False, 5)
    assert set(stored()) == {"shop/pear", "shop/fig", "shop/date", "shop/nut"}
    assert (cache.delete("fig"), cache.has("fig"), cache.clear(), cache.has("pear")) == (True, False, True, False)

with step("inc"):
    together(lambda: cache.inc("hits"))
    assert cache.get("hits") == 40
