"""Fill work queues through the commands of the state machine."""

from __future__ import annotations

from huton._runtime.runs.records import Call, State
from huton._runtime.runs.store import RunStore
from huton.core.kv.commands import decode_result, encode_command
from huton.core.kv.queues.commands import PutJobs, SettleJobs, Settlement, TakeJobs


async def apply(node, command):
    """Submit *command* through the trio *node*, and return its result."""
    return decode_result(await node._backend.submit(encode_command(command)))


async def add_dead_jobs(node, name, values, reason):
    """Add a dead job for each of *values* to a queue that has no ready jobs."""
    await apply(node, PutJobs(name, tuple(values)))
    while jobs := (await apply(node, TakeJobs(name, 1_000))).jobs:
        await apply(node, SettleJobs(name, tuple(Settlement(job.id, job.fence, "fail", reason) for job in jobs)))


def add_run(transaction, number, status="READY", *, bucket="tasks", **fields):
    """Store a run of a task with these *fields* of its state, and return its id. A higher *number* is newer."""
    run_id, store = f"{number:032x}", RunStore(transaction, bucket, 0)
    state = State(
        **{"name": "mail", "queue": f"{bucket}/default", "enqueued_at": 1e9 + number, "turn": 1} | fields, status=status
    )
    call = Call(
        module="",
        name=state.name,
        args=[number],
        kwargs={},
        queue_name="default",
        priority=0,
        run_after=None,
        enqueued_at=state.enqueued_at,
    )
    transaction.bucket(bucket).set(f"{run_id}/call", call.encode())
    store.save(run_id, None, state)
    return run_id
