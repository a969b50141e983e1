"""Run APScheduler in three workers. Only the elected leader runs the jobs, so each job runs once.

python examples/apscheduler_once.py a 127.0.0.1:7420 &
python examples/apscheduler_once.py b 127.0.0.1:7430 &
python examples/apscheduler_once.py c 127.0.0.1:7440
"""

import asyncio
import sys

import huton
from apscheduler.schedulers.asyncio import AsyncIOScheduler  # type: ignore[import-untyped]  # no type stubs


async def main(name: str, bind: str) -> None:
    scheduler = AsyncIOScheduler()
    scheduler.add_job(lambda: print(f"{name} cleans up", flush=True), "interval", seconds=1)
    scheduler.start(paused=True)
    async with huton.aio.open(
        f"data/{name}", name=name, bind=bind, autopilot=True, expect=3, peers="127.0.0.1:7420", shared=False
    ) as node:
        async for term in node.lead("scheduler"):
            async with term:
                scheduler.resume()
                try:
                    await asyncio.Event().wait()
                finally:
                    scheduler.pause()


asyncio.run(main(*sys.argv[1:]))
