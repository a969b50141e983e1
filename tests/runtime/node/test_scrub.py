"""The schedule of the background scrub."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from huton._runtime.node.scrub import PAUSE_NS, PAUSES_BETWEEN_SCRUBS, scrub


def test_scrub_continues_after_each_pause_and_rests_after_the_last_page() -> None:
    following, looks = [b"m", None, b"m"], []
    clock = SimpleNamespace(at=0, now=lambda: clock.at)

    async def sleep_until(at):
        clock.at = at

    async def verify_pages(start, pages):
        looks.append((clock.at // PAUSE_NS, start))
        return following.pop(0)

    clock.sleep_until = sleep_until
    with pytest.raises(IndexError):
        scrub(clock, SimpleNamespace(verify_pages=verify_pages)).send(None)

    assert looks == [(1, b""), (2, b"m"), (2 + PAUSES_BETWEEN_SCRUBS, b""), (3 + PAUSES_BETWEEN_SCRUBS, b"m")]
