"""channels_redis: the core channel layer, with two layers in place of two worker processes."""

import asyncio

from channels.exceptions import ChannelFull
from channels_redis.core import RedisChannelLayer
from steps import DEADLINE_S, URL, begin, step

MESSAGES = [{"type": "chat.message", "number": number} for number in range(20)]

begin("channels-redis")


async def main() -> None:
    # The layer waits 5 s for a message, which is also the default timeout of redis-py 8.
    hosts = [{"address": URL, "socket_timeout": DEADLINE_S}]
    layers = [RedisChannelLayer(hosts=hosts, capacity=len(MESSAGES)) for _ in range(2)]
    channels = [await layer.new_channel() for layer in layers]

    async def receive(index: int) -> list[dict]:
        return [await asyncio.wait_for(layers[index].receive(channels[index]), DEADLINE_S) for _ in MESSAGES]

    with step("send"):
        receiving = asyncio.create_task(receive(1))
        for message in MESSAGES:
            await layers[0].send(channels[1], message)
        assert await receiving == MESSAGES

    with step("group_send"):
        for layer, channel in zip(layers, channels, strict=True):
            await layer.group_add("chat", channel)
        for message in MESSAGES:
            await layers[0].group_send("chat", message)
        assert await receive(0) == await receive(1) == MESSAGES

    with step("capacity"):
        for message in MESSAGES:
            await layers[0].send("full", message)
        try:
            await layers[0].send("full", MESSAGES[0])
            raise AssertionError("the channel accepted more than its capacity")
        except ChannelFull:
            pass

    with step("flush"):
        assert await layers[0].connection(0).dbsize() > 0
        for layer in layers:
            await layer.flush()
        assert await layers[0].connection(0).dbsize() == 0


asyncio.run(main())
