"""Write to a data directory, and close it as the process of a shared node does, without the cost of that process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

import huton
from huton._api.embedded import open_embedded
from huton._runtime.node.closed_state import leave_closed_state, wait_until_settled
from huton.config import make_directory_config
from tests.support.waiting import DEADLINE_S, wait_until


def write_and_close(path: Path, write: Callable[[huton.Node], Awaitable[object]], **settings: object) -> None:
    """Run *write* on a node in this process."""
    config = make_directory_config(path, {"shared": False, "request_timeout": DEADLINE_S, **settings})

    async def run(action: Callable[[huton.Node], Awaitable[object]]) -> bool:
        """Return whether the log stayed unchanged while the node stopped."""
        async with open_embedded(config, None, finish=leave_closed_state) as node:
            await node.wait_ready()
            await action(node)
            await wait_until_settled(node._backend.core)
            log = node._backend.core.driver.replica.raft.log
            last_index = log.last_index
        return log.last_index == last_index

    # After a stall, a stopping node may append an entry to record the time. It then leaves no closed state.
    if not trio.run(run, write):
        wait_until(lambda: trio.run(run, huton.Node.wait_ready), "a stop without a new log entry")
