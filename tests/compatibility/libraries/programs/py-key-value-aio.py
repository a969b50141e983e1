"""py-key-value-aio: one interface to many stores; FastMCP keeps its state in it."""

import asyncio

from key_value.aio.stores.redis import RedisStore
from steps import URL, begin, step, stored

begin("py-key-value-aio")


async def main() -> None:
    store = RedisStore(url=URL)
    with step("put, get, delete"):
        await store.put("pear", {"price": 3}, collection="fruit", ttl=60)
        assert (await store.get("pear", collection="fruit"), await store.get("pear")) == ({"price": 3}, None)
        value, ttl = await store.ttl("pear", collection="fruit")
        assert value == {"price": 3}
        assert 0 < ttl <= 60
        assert len(stored()) == 1
        assert await store.delete("pear", collection="fruit")
        assert stored() == {}
    with step("put_many"):
        await store.put_many(["nut", "date"], [{"n": 1}, {"n": 2}], collection="fruit", ttl=60)
        assert await store.get_many(["nut", "date"], collection="fruit") == [{"n": 1}, {"n": 2}]


asyncio.run(main())
