"""taskiq-redis: brokers on a consumer group and on a list, results and schedules."""

import asyncio

from redis.asyncio import Redis
from steps import DEADLINE_S, PATIENT_URL, begin, step, wait_for_value
from taskiq import AsyncBroker, AsyncTaskiqTask
from taskiq.api import run_receiver_task
from taskiq_redis import ListQueueBroker, ListRedisScheduleSource, RedisAsyncResultBackend, RedisStreamBroker

begin("taskiq-redis")
client = Redis.from_url(PATIENT_URL)


async def double(number: int) -> int:
    return 2 * number


async def enqueue(broker: AsyncBroker) -> list[AsyncTaskiqTask[int]]:
    task = broker.with_result_backend(RedisAsyncResultBackend(PATIENT_URL)).register_task(double, "double")
    await broker.startup()
    return [await task.kiq(number) for number in range(5)]


async def count_pending() -> int:
    return (await client.xpending("stream", "taskiq"))["pending"]


async def work(broker: AsyncBroker, tasks: list[AsyncTaskiqTask[int]]) -> None:
    worker = asyncio.create_task(run_receiver_task(broker))
    assert [(await task.wait_result(timeout=DEADLINE_S)).return_value for task in tasks] == [0, 2, 4, 6, 8]
    await wait_for_value(count_pending, 0)
    worker.cancel()


async def main() -> None:
    with step("RedisStreamBroker takes over from a dead consumer"):
        broker = RedisStreamBroker(PATIENT_URL, queue_name="stream", idle_timeout=0, maxlen=100)
        tasks = await enqueue(broker)
        assert await client.xreadgroup("taskiq", "dead", {"stream": ">"}, count=1)
        await work(broker, tasks)
    with step("ListQueueBroker"):
        broker = ListQueueBroker(PATIENT_URL, queue_name="list")
        await work(broker, await enqueue(broker))
    with step("schedules"):
        source = ListRedisScheduleSource(PATIENT_URL)
        schedule = await broker.find_task("double").schedule_by_cron(source, "* * * * *", 1)
        assert [each.args for each in await source.get_schedules()] == [[1]]
        await schedule.unschedule()
        assert await source.get_schedules() == []


asyncio.run(main())
