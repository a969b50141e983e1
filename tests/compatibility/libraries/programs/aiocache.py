"""aiocache: a cache for asyncio, with locks."""

import asyncio

from aiocache import Cache, cached
from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock
from aiocache.serializers import JsonSerializer
from steps import DATABASE, PORT, begin, step, stored

begin("aiocache")


async def main() -> None:
    options = {"endpoint": "127.0.0.1", "port": PORT, "db": DATABASE, "serializer": JsonSerializer()}
    cache = Cache(Cache.REDIS, **options)

    with step("cache"):
        assert await cache.set("pear", {"price": 3}, ttl=60)
        assert (await cache.get("pear"), await cache.get("plum", "none")) == ({"price": 3}, "none")
        assert await cache.multi_get(["pear", "plum"]) == [{"price": 3}, None]
        assert await cache.add("fig", 1)
        assert (await cache.expire("fig", 60), await cache.delete("pear"), await cache.exists("pear")) == (1, 1, False)
        assert stored() == {"fig": "1"}

    with step("increment"):
        await asyncio.gather(*(cache.increment("hits") for _ in range(40)))
        assert await cache.get("hits") == 40

    with step("cached"):
        calls = []

        @cached(cache=Cache.REDIS, ttl=60, **options)
        async def square(number: int) -> int:
            calls.append(number)
            return number**2

        assert [await square(7), await square(7), calls] == [49, 49, [7]]

    with step("RedLock"):
        inside = []

        async def turn() -> None:
            async with RedLock(cache, "turn", lease=60):
                if await cache.get("turns") is None:
                    inside.append(1)
                    await cache.set("turns", 1)

        await asyncio.gather(*(turn() for _ in range(4)))
        assert inside == [1]
        assert not [key for key in stored() if "lock" in key], "the lock was not released"

    with step("OptimisticLock"):
        await cache.set("price", 3)
        async with OptimisticLock(cache, "price") as lock:
            await lock.cas(4)
        assert await cache.get("price") == 4
        try:
            async with OptimisticLock(cache, "price") as lock:
                await cache.set("price", 5)
                await lock.cas(6)
        except OptimisticLockError:
            pass
        assert await cache.get("price") == 5

    with step("multi_set"):
        await cache.multi_set([("nut", 1), ("date", 2)], ttl=60)
        assert await cache.multi_get(["nut", "date"]) == [1, 2]
    with step("clear"):
        assert await cache.clear()
        assert stored() == {}
    await cache.close()


asyncio.run(main())
