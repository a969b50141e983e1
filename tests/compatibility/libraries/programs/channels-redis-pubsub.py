"""channels_redis: the pub/sub channel layer, with two layers in place of two worker processes."""

import asyncio

from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.asyncio import Redis
from steps import DEADLINE_S, PATIENT_URL, URL, begin, step, wait_for_value

MESSAGES = [{"type": "chat.message", "number": number} for number in range(40)]

begin("channels-redis")


async def main() -> None:
    layers = [RedisPubSubChannelLayer(hosts=[URL]) for _ in range(2)]
    channels = [await layer.new_channel() for layer in layers]

    async def receive(index: int) -> list[dict]:
        return [await asyncio.wait_for(layers[index].receive(channels[index]), DEADLINE_S) for _ in MESSAGES]

    async def wait_for_subscribers(name: str, count: int) -> None:
        """The layer does not wait for the reply to SUBSCRIBE, so an immediate message can precede the subscription."""
        # After a member has died, PUBSUB waits for longer than redis-py's default timeout. The layer never sends it.
        async with Redis.from_url(PATIENT_URL) as client:
            await wait_for_value(lambda: client.pubsub_numsub(name), [(name.encode(), count)])

    with step("send"):
        await wait_for_subscribers(channels[1], 1)
        for message in MESSAGES:
            await layers[0].send(channels[1], message)
        assert await receive(1) == MESSAGES

    with step("group_send"):
        for layer, channel in zip(layers, channels, strict=True):
            await layer.group_add("chat", channel)
        await wait_for_subscribers("asgi__group__chat", 2)
        for message in MESSAGES:
            await layers[0].group_send("chat", message)
        assert await receive(0) == await receive(1) == MESSAGES

    for layer in layers:
        await layer.flush()


asyncio.run(main())
