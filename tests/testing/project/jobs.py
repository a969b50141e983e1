"""The program under test: workers claim jobs so that no job runs twice."""

from __future__ import annotations

from uuid import uuid4

import huton


async def claim(bucket: huton.Bucket | huton.aio.Bucket, job: str) -> bool:
    """Try to claim *job*, and return whether this worker got it."""
    me = uuid4().bytes
    try:
        await bucket.set(job, me, only_if="absent")
    except huton.CompareFailed:
        return False
    except huton.OutcomeUnknown:
        return await bucket.get(job) == me
    return True


async def work(node: huton.Node, done: list[str]) -> None:
    for job in ("a", "b", "c"):
        if await claim(node.bucket("jobs"), job):
            done.append(job)


async def work_on_asyncio(node: huton.aio.Node, done: list[str]) -> None:
    for job in ("a", "b", "c"):
        if await claim(node.bucket("jobs"), job):
            done.append(job)


def work_in_a_thread(node: huton.sync.Node, done: list[str]) -> None:
    for job in ("a", "b", "c"):
        try:
            node.bucket("jobs").set(job, b"mine", only_if="absent")
        except huton.CompareFailed, huton.OutcomeUnknown:
            continue
        done.append(job)
