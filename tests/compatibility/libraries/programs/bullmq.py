"""BullMQ for Python: a job queue made of large Lua scripts, whose arguments are MessagePack."""

import asyncio
from typing import Any

from bullmq import FlowProducer, Job, Queue, Worker
from steps import DEADLINE_S, PATIENT_URL, begin, step, wait_for_value

begin("bullmq")
OPTIONS = {"connection": PATIENT_URL}
ran: list[str] = []


async def process(job: Job, _token: str) -> Any:
    ran.append(job.name)
    if job.name in ("flaky", "broken") and ran.count(job.name) == 1:
        raise ValueError("the first attempt fails")
    await job.updateProgress(50)
    await job.log("halfway")
    return list((await job.getChildrenValues()).values()) if job.name == "parent" else job.data


async def main() -> None:
    queue, flows = Queue("mail", OPTIONS), FlowProducer(PATIENT_URL, OPTIONS)
    with step("add"):
        kinds = {"low": {"priority": 9}, "high": {"priority": 1}, "late": {"delay": 200}, "flaky": {"attempts": 2}}
        await queue.addBulk([{"name": name, "data": {}, "opts": options} for name, options in kinds.items()])
        first, second = [await queue.add("broken", {}, {"deduplication": {"id": "one"}}) for _ in range(2)]
        assert first.id == second.id
    worker = Worker("mail", process, {**OPTIONS, "lockDuration": DEADLINE_S * 1000})
    with step("priorities, delays and retries"):
        await wait_for_value(queue.getCompletedCount, 4)
        assert sorted(ran) == ["broken", "flaky", "flaky", "high", "late", "low"], ran
        assert ran.index("high") < ran.index("low")
    with step("retryJobs"):
        await queue.retryJobs()
        await wait_for_value(first.getState, "completed")
        assert (await queue.getJobLogs(first.id))["logs"] == ["halfway"]
    with step("flows"):
        child = {"name": "child", "queueName": "mail", "data": {"n": 1}}
        parent = (await flows.add({**child, "name": "parent", "children": [child]}))["job"]
        await wait_for_value(queue.getCompletedCount, 7)
        assert (await queue.getJob(parent.id)).returnvalue == [{"n": 1}]
    with step("get_workers"):
        assert await queue.get_workers()
    await worker.close(force=True)
    with step("clean and obliterate"):
        assert len(await queue.clean(0, 2, "completed")) == 2
        await queue.obliterate()
        assert not any((await queue.getJobCounts()).values())
    await flows.close()
    await queue.close()


asyncio.run(main())
