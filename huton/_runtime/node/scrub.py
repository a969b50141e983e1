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

CATCH_UP_DELAY_NS: Final = 2_000_000_000
CATCH_UP_PAUSE_NS: Final = 10_000_000
CATCH_UP_STEPS: Final = 64
"""If the start has not checked the state, the first steps follow after this delay, with these short pauses.

A short script never pays for them. They cover 32 MiB, and complete the filter of keys if the state is no larger.
"""


async def scrub(clock: Clock, disk: DiskDriver, is_unchecked: bool = False) -> NoReturn:
    """Check the state for corruption until cancelled.

    Raises:
        StorageError: the state is corrupt.
    """
    start: bytes | None = b""
    for step in range(CATCH_UP_STEPS if is_unchecked else 0):
        if start is None:
            break
        await clock.sleep_until(clock.now() + (CATCH_UP_PAUSE_NS if step else CATCH_UP_DELAY_NS))
        start = await disk.verify_pages(start, PAGES_PER_STEP)
    while True:
        await sleep_aligned(clock, PAUSE_NS * (PAUSES_BETWEEN_SCRUBS if start is None else 1))
        start = await disk.verify_pages(start or b"", PAGES_PER_STEP)
