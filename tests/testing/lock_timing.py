"""Helpers for the tests of when locks and permits pass to the next holder."""

from __future__ import annotations

import trio

TTL = 3


async def reach(held: list[str], count: int) -> None:
    """Wait until *count* programs have acquired the lock."""
    while len(held) < count:  # virtual time
        await trio.sleep(0.01)
