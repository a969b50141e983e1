"""Fill work queues through the commands of the state machine."""

from __future__ import annotations

from huton.kv.commands import decode_result, encode_command
from huton.kv.queues.commands import PutJobs, SettleJobs, Settlement, TakeJobs


async def apply(node, command):
    """Submit *command* through the trio *node*, and return its result."""
    return decode_result(await node._backend.submit(encode_command(command)))


async def add_dead_jobs(node, name, values, reason):
    """Add a dead job for each of *values* to a queue that has no ready jobs."""
    await apply(node, PutJobs(name, tuple(values)))
    while jobs := (await apply(node, TakeJobs(name, 1_000))).jobs:
        await apply(node, SettleJobs(name, tuple(Settlement(job.id, job.fence, "fail", reason) for job in jobs)))
