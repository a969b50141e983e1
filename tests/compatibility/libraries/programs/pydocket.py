"""pydocket: a task queue made of a consumer group, a sorted set, scripts and pub/sub."""

import asyncio
from datetime import UTC, datetime, timedelta

from docket import ConcurrencyLimit, Docket, Retry, Worker
from steps import PATIENT_URL, begin, step

begin("pydocket")
TWICE, ONE_AT_A_TIME = Retry(attempts=2), ConcurrencyLimit(max_concurrent=1)
ran: list[int] = []


async def double(number: int, retry: Retry = TWICE) -> int:
    if number == 0 and retry.attempt == 1:
        raise ValueError("the first attempt fails")
    ran.append(number)
    return 2 * number


async def alone(number: int, limit: ConcurrencyLimit = ONE_AT_A_TIME) -> None:
    ran.append(number)
    await asyncio.sleep(0.05)
    ran.append(number)


async def work(docket: Docket, **options: timedelta) -> None:
    ran.clear()
    async with Worker(docket, **options) as worker:
        await worker.run_until_finished()


async def main() -> None:
    async with Docket(url=PATIENT_URL) as docket:
        with step("add, cancel and snapshot"):
            runs = [await docket.add(double, key=f"job {number}")(number) for number in range(3)]
            runs.append(await docket.add(double, when=datetime.now(UTC) + timedelta(seconds=0.3))(3))
            await docket.add(double, key="job 1")(7)
            await docket.cancel((await docket.add(double)(8)).key)
            assert (await docket.snapshot()).total_tasks == 4
        with step("delays, retries and results"):
            await work(docket)
            assert sorted(ran) == [0, 1, 2, 3], ran
            assert [await run.get_result() for run in runs] == [0, 2, 4, 6]
        with step("concurrency limits"):
            await docket.add_many([docket.call(alone)(number) for number in range(3)])
            await work(docket)
            assert (sorted(ran[::2]), ran[::2]) == ([0, 1, 2], ran[1::2]), ran
        with step("redelivery"):
            await docket.add(double)(5)
            async with docket.redis() as client:
                assert await client.xreadgroup(docket.worker_group_name, "dead", {docket.stream_key: ">"})
            await work(docket, redelivery_timeout=timedelta(seconds=1))
            assert 5 in ran
        with step("strike and clear"):
            await docket.strike(double, "number", "==", 1)
            await docket.add_many([docket.call(double)(number) for number in range(3)])
            assert await docket.clear() == 2


asyncio.run(main())
