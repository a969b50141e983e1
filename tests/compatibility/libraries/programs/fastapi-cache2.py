"""fastapi-cache2: cached FastAPI routes."""

from itertools import count

from fastapi import FastAPI
from fastapi.testclient import TestClient
from fastapi_cache import FastAPICache
from fastapi_cache.backends.redis import RedisBackend
from fastapi_cache.decorator import cache
from redis import asyncio as aioredis
from steps import URL, begin, logged, step, stored

begin("fastapi-cache2")
app = FastAPI()
numbers = count(1)


@app.get("/")
@cache(expire=60)
async def page() -> int:
    return next(numbers)


@app.delete("/")
async def forget() -> None:
    await FastAPICache.clear()


def check() -> None:
    backend = RedisBackend(aioredis.from_url(URL))
    FastAPICache.reset()
    FastAPICache.init(backend, prefix="pages")
    with logged("fastapi_cache"), TestClient(app) as browser:
        answers = [browser.get("/").json() for _ in range(3)]
        assert len(set(answers)) == 1, f"the route was computed each time: {answers}"
        assert any("pages" in key for key in stored())
        browser.delete("/")
        assert browser.get("/").json() not in answers, "the cache was not cleared"


with step("cache"):
    check()
