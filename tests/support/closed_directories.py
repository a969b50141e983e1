"""Write to a data directory, and close it as the process of a shared node does, without the cost of that process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

import huton
from huton.api.embedded import open_embedded
from huton.config import make_directory_config
from huton.node.closed_state import leave_closed_state, wait_until_settled
from tests.support.waiting import DEADLINE_S


def write_and_close(path: Path, write: Callable[[huton.Node], Awaitable[object]], **settings: object) -> None:
    """Run *write* on a node in this process."""
    config = make_directory_config(path, {"shared": False, "request_timeout": DEADLINE_S, **settings})

    async def run() -> None:
        async with open_embedded(config, None, finish=leave_closed_state) as node:
            await node.wait_ready()
            await write(node)
            await wait_until_settled(node._backend.core)

    trio.run(run)
