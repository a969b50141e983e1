"""FastStream: subscribers on channels, lists, streams and consumer groups."""

import asyncio

from faststream.redis import ListSub, RedisBroker, StreamSub
from steps import DEADLINE_S, PATIENT_URL, begin, step, wait_for_value

begin("faststream")
broker = RedisBroker(PATIENT_URL, logger=None)
received: asyncio.Queue[int] = asyncio.Queue()


@broker.subscriber("channel")
@broker.subscriber(list="list")
@broker.subscriber(stream=StreamSub("stream", last_id="0"))
@broker.subscriber(stream=StreamSub("group", group="workers", consumer="first"))
@broker.subscriber(stream=StreamSub("group", group="workers", consumer="second"))
@broker.subscriber(stream=StreamSub("orphans", group="workers", consumer="heir", min_idle_time=100))
async def double(number: int) -> int:
    received.put_nowait(number)
    return 2 * number


@broker.subscriber(list=ListSub("batches", batch=True))
async def add(numbers: list[int]) -> None:
    received.put_nowait(sum(numbers))


async def expect(*numbers: int) -> None:
    assert sorted([await asyncio.wait_for(received.get(), DEADLINE_S) for _ in numbers]) == list(numbers)


async def main() -> None:
    client = await broker.connect()
    await broker.start()
    with step("lists"):
        await broker.publish(1, list="list")
        await broker.publish_batch(2, 3, list="batches")
        await expect(1, 5)
    with step("channels"):
        await wait_for_value(lambda: client.pubsub_numsub("channel"), [(b"channel", 1)])
        await broker.publish(1, "channel")
        await expect(1)
    with step("streams and request"):
        assert await (await broker.request(4, stream="stream", timeout=DEADLINE_S)).decode() == 8
        await expect(4)
    with step("consumer groups"):
        for number in range(6):
            await broker.publish(number, stream="group", maxlen=100)
        await expect(*range(6))
        await wait_for_value(lambda: client.xpending_range("group", "workers", "-", "+", 1), [])
    with step("min_idle_time takes over from a dead consumer"):
        async with client.pipeline() as transaction:
            await broker.publish(7, stream="orphans", pipeline=transaction)
            await transaction.xreadgroup("workers", "dead", {"orphans": ">"}).execute()
        await expect(7)
    await broker.stop()


asyncio.run(main())
