"""requests-cache: cached HTTP responses."""

import os

import requests_cache
from requests_cache.backends.redis import RedisDict
from steps import DATABASE, PORT, begin, step, stored

begin("requests-cache")
page = os.environ["STORED"]

with step("RedisDict"):
    backend = requests_cache.BaseCache()
    backend.responses = RedisDict("http", host="127.0.0.1", port=PORT, db=DATABASE, ttl_offset=0)
    with requests_cache.CachedSession(backend=backend, expire_after=60) as session:
        first = session.get(page)
        # The page lists the stored keys, so caching the first response has changed its content.
        assert (session.get(page).from_cache, session.get(page).text) == (True, first.text)
        assert len(stored()) == 1
        backend.clear()
        assert not session.get(page).from_cache

with step("RedisCache"):
    backend = requests_cache.RedisCache(host="127.0.0.1", port=PORT, db=DATABASE)
    with requests_cache.CachedSession(backend=backend, expire_after=60) as session:
        assert [session.get(page).from_cache for _ in range(2)] == [False, True]
        backend.clear()
