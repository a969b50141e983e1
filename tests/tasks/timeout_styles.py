"""The ways in which a workflow can put a timeout around a wait."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import trio


async def with_timeout(seconds, wait):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await wait()
    return None


async def with_wait_for(seconds, wait):
    with suppress(TimeoutError):
        return await asyncio.wait_for(wait(), seconds)
    return None


async def with_wait(seconds, wait):
    await asyncio.wait([task := asyncio.ensure_future(wait())], timeout=seconds)
    return None if task.cancel() else task.result()


async def with_fail_after(seconds, wait):
    with suppress(trio.TooSlowError), trio.fail_after(seconds):
        return await wait()
    return None
