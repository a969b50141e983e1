"""Makes the opening of a node outlast any timeout."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio

from huton._api.bridge.lifecycle import NodeRunner


@contextmanager
def endless_opening() -> Iterator[None]:
    """During the block, the nodes of ``huton.sync`` and ``huton.aio`` start, but never reach their callers."""
    original = NodeRunner.open

    async def open_and_wait(runner: NodeRunner) -> None:
        await original(runner)
        await trio.sleep_forever()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(NodeRunner, "open", open_and_wait)
        yield
