"""arq: an asyncio job queue made of a sorted set, keys with a TTL and transactions."""

import asyncio
from typing import Any

from arq import Retry, Worker, create_pool
from arq.connections import RedisSettings
from steps import DATABASE, DEADLINE_S, PORT, begin, step

begin("arq")
settings = RedisSettings(host="127.0.0.1", port=PORT, database=DATABASE)
ran: list[int] = []


async def double(context: dict[str, Any], number: int) -> int:
    if number == 0 and context["job_try"] == 1:
        raise Retry(defer=0.05)
    ran.append(number)
    return 2 * number


async def work() -> None:
    worker = Worker([double], redis_settings=settings, burst=True, poll_delay=0.02, handle_signals=False)
    await worker.main()
    await worker.pool.aclose()


async def main() -> None:
    pool = await create_pool(settings)
    with step("enqueue_job"):
        jobs = [await pool.enqueue_job("double", number, _job_id=f"job {number}") for number in range(20)]
        assert None not in jobs
        assert await pool.enqueue_job("double", 1, _job_id="job 1") is None, "a job with a duplicate id was added"
        assert len(await pool.queued_jobs()) == 20
    with step("two workers run each job once"):
        await asyncio.gather(work(), work())
        assert sorted(ran) == list(range(20))
    with step("result"):
        assert [await job.result(timeout=DEADLINE_S) for job in jobs] == list(range(0, 40, 2))
        assert await pool.queued_jobs() == []
    await pool.aclose()


asyncio.run(main())
