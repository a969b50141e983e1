"""Elect a leader among three workers. If it crashes or is partitioned, another worker takes over.

python examples/leader.py a 127.0.0.1:7420 &
python examples/leader.py b 127.0.0.1:7430 &
python examples/leader.py c 127.0.0.1:7440
"""

import asyncio
import sys

import huton


async def main(name: str, bind: str) -> None:
    async with huton.aio.open(
        f"data/{name}", name=name, bind=bind, autopilot=True, expect=3, peers="127.0.0.1:7420", shared=False
    ) as node:
        async for term in node.lead("workers"):
            async with term:
                print(f"{name} leads", flush=True)
                while True:
                    await node.bucket("turns").increment(name, holding=term)
                    await asyncio.sleep(1)
            print(f"{name} leads no more", flush=True)


asyncio.run(main(*sys.argv[1:]))
