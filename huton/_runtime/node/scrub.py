"""Scrub the on-disk state in the background, to detect bit rot in data that is rarely read."""

from __future__ import annotations

from typing import Final, NoReturn

from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.ticker import sleep_aligned
from huton._runtime.node.disk import DiskDriver

PAUSE_NS: Final = 8_000_000_000
"""The pause between two scrub steps."""

PAGES_PER_STEP: Final = 128
"""The number of database pages checked in one scrub step, which is a few milliseconds of work.

With the pauses between steps, scrubbing 1 GB takes a few hours.
"""

PAUSES_BETWEEN_SCRUBS: Final = 4
"""The pause between two complete scrubs (corruption checks of the database), as a multiple of ``PAUSE_NS``.

Without this pause, scrubbing a small database over and over would be 20 % of an idle leader's work.
"""


async def scrub(clock: Clock, disk: DiskDriver) -> NoReturn:
    """Check the state for corruption until cancelled.

    Raises:
        StorageError: the state is corrupt.
    """
    start: bytes | None = b""
    while True:
        await sleep_aligned(clock, PAUSE_NS * (PAUSES_BETWEEN_SCRUBS if start is None else 1))
        start = await disk.verify_pages(start or b"", PAGES_PER_STEP)
