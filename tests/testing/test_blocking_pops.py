"""Blocking pops in simulated programs."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

import huton
from huton.testing import Cluster, simulate

JOBS = 8


@pytest.mark.slow
@simulate(seeds=1, faults="")
async def test_cancelled_pops_lose_no_element(cluster: Cluster) -> None:
    """Each worker cancels its pops after growing delays, so some are cancelled while they are being committed."""

    async def worker(node: huton.Node) -> list[int]:
        jobs, taken = node.bucket("work", codec="json").as_deque("jobs"), []
        await jobs.extend(range(JOBS))
        for step in range(20):
            with trio.move_on_after(0.0001 * 1.5**step), suppress(IndexError):
                taken.append(await jobs.popleft(timeout=1))
        with suppress(IndexError):
            while True:
                taken.append(await jobs.popleft(timeout=2))
        return taken

    results = await cluster.start(worker).wait(60)

    assert sorted(job for taken in results.values() for job in taken) == sorted([*range(JOBS)] * 3)
