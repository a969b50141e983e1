"""cashews: a cache for asyncio, with locks and limits."""

import asyncio

from cashews import RateLimitError, cache
from steps import URL, begin, logged, step, stored

begin("cashews")


async def main() -> None:
    cache.setup(URL)

    with step("cache"):
        await cache.set("pear", {"price": 3}, expire=60)
        assert (await cache.get("pear"), await cache.get("plum", default="none")) == ({"price": 3}, "none")
        assert [key for key in stored() if "pear" in key]
        await cache.delete("pear")
        assert await cache.get("pear") is None

    with step("cache(ttl=…)"):
        calls = []

        @cache(ttl="1h", key="square:{number}")
        async def square(number: int) -> int:
            calls.append(number)
            return number**2

        assert [await square(7), await square(7), calls] == [49, 49, [7]]

    with step("incr"):
        await asyncio.gather(*(cache.incr("hits") for _ in range(40)))
        assert await cache.get("hits") == 40

    with step("lock"):
        inside = []

        async def turn() -> None:
            async with cache.lock("turn", expire=60):
                inside.append(1)
                assert len(inside) == 1, "two tasks hold the lock at once"
                await asyncio.sleep(0.01)
                inside.clear()

        await asyncio.gather(*(turn() for _ in range(4)))
        assert not [key for key in stored() if "turn" in key], "the lock was not released"

    with step("rate_limit"):

        @cache.rate_limit(limit=3, period="1h", key="limited")
        async def limited() -> str:
            return "in"

        results = [await limited_or_not(limited) for _ in range(6)]
        assert results == [True] * 3 + [False] * 3, results

    with step("slice_rate_limit"):

        @cache.slice_rate_limit(limit=3, period="1h", key="sliced")
        async def sliced() -> str:
            return "in"

        results = [await limited_or_not(sliced) for _ in range(6)]
        assert results == [True] * 3 + [False] * 3, results

    with step("set_many"), logged("cashews"):
        await cache.set_many({"nut": 1, "date": 2}, expire=60)
        assert await cache.get_many("nut", "date") == (1, 2)
    with step("clear"):
        await cache.clear()
        assert stored() == {}
    await cache.close()


async def limited_or_not(function: object) -> bool:
    try:
        await function()
    except RateLimitError:
        return False
    return True


asyncio.run(main())
